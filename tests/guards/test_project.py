"""The declarations of the package agree with the code: dependencies, pinned versions, and its own version."""

from __future__ import annotations

import re
import tomllib
from importlib.metadata import packages_distributions
from typing import Any

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from tests.guards.sources import all_modules, imports, tracked
from tests.support.paths import ROOT
from tocsin import __version__
from tocsin.library_versions import LIBRARIES, requirement_of

PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
CLIENT = tomllib.loads((ROOT / "client/pyproject.toml").read_text())["project"]
# tzdata is read as files. kombu imports packaging, and httpcore sniffio, without declaring it.
NOT_IMPORTED = {"tzdata", "packaging", "sniffio"}

# Versions that public Celery projects had pinned in 2026, as far as tocsin depends on the package.
# Their pins of psycopg and pydantic are left out, because those versions have no wheels for Python 3.15.
PINS = {
    "Saleor": "anyio==4.10.0 celery==5.6.3 tzdata==2025.2",
    "paperless-ngx": "anyio==4.12.1 celery==5.6.3 sqlalchemy==2.0.46",
    "Onyx": "anyio==4.11.0 celery==5.5.1 tzdata==2025.2",
    "Indico": "celery==5.6.3 sqlalchemy==1.4.54",
    "Read the Docs": "anyio==4.14.2 celery==5.6.3",
    "wger": "celery==5.6.3",
    "Nautobot": "celery==5.6.3",
    "BookWyrm": "celery==5.6.2 redis==5.0.3",
    "Plane": "anyio==4.17.0 celery==5.4.0 uvicorn==0.29.0",
    "DefectDojo": "anyio==4.17.0 celery==5.6.3 sqlalchemy==2.0.51",
}


def test_every_dependency_is_imported() -> None:
    modules = {name.partition(".")[0] for _, text in all_modules() for _, name in imports(text)}
    distributions = packages_distributions()
    imported = {canonicalize_name(name) for module in modules for name in distributions.get(module, ())}
    declared = {canonicalize_name(Requirement(text).name) for text in PROJECT["dependencies"]}
    assert declared - imported == NOT_IMPORTED


def test_constraints_pin_every_dependency_within_its_bounds() -> None:
    pins = dict(re.findall(r"^([\w-]+)==(\S+)", (ROOT / "constraints.txt").read_text(), re.MULTILINE))
    extras = PROJECT["optional-dependencies"]
    features = [requirement_of(name) for name in LIBRARIES]
    for requirement in map(
        Requirement, [*PROJECT["dependencies"], *extras["dev"], *extras["otel"], *features]
    ):
        pin = pins.get(canonicalize_name(requirement.name), "0")
        assert pin in requirement.specifier, f"{requirement}: run make constraints"


@pytest.mark.parametrize(("package", "conflicts"), [(PROJECT, {"Indico": "sqlalchemy"}), (CLIENT, {})])
def test_bounds_allow_the_pins_of_public_projects(package: dict[str, Any], conflicts: dict[str, str]) -> None:
    bounds = {item.name: item.specifier for item in map(Requirement, package["dependencies"])}
    assert conflicts == {
        project: name
        for project, pins in PINS.items()
        for name, version in (pin.split("==") for pin in pins.split())
        if name in bounds and version not in bounds[name]
    }


def test_client_package_has_the_bounds_of_the_full_one() -> None:
    """Otherwise the release check, which tests the bounds of the full one, would not cover them."""
    assert set(CLIENT["dependencies"]) < set(PROJECT["dependencies"])
    for key in ("requires-python", "scripts", "entry-points"):
        assert CLIENT[key] == PROJECT[key]


def test_version_is_the_same_everywhere() -> None:
    track = tomllib.loads((ROOT / "track/pyproject.toml").read_text())["project"]
    newest_entry = re.findall(r"^## (\S+)", (ROOT / "CHANGELOG.md").read_text(), re.MULTILINE)[0]
    assert {PROJECT["version"], CLIENT["version"], track["version"], newest_entry} == {__version__}


def test_source_has_no_symbolic_links() -> None:
    """On Windows, Git checks a link out as a text file that contains the link's target."""
    assert [path for path in tracked("*") if path.is_symlink()] == []


@pytest.mark.parametrize(
    ("copy", "original"),
    [("client/LICENSE", "LICENSE"), ("ops/helm/tocsin/files/alerts.yml", "ops/prometheus/alerts.yml")],
)
def test_copy_equals_its_original(copy: str, original: str) -> None:
    assert (ROOT / copy).read_text() == (ROOT / original).read_text(), f"run cp {original} {copy}"
