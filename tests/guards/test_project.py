"""The declarations of the package agree with the code: dependencies, pinned versions, and its own version."""

from __future__ import annotations

import re
import tomllib
from importlib.metadata import packages_distributions

from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from tests.guards.sources import all_modules, imports
from tests.support.paths import ROOT
from tocsin import __version__

PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
# tzdata is read as files. kombu imports packaging, and httpcore sniffio, without declaring it.
NOT_IMPORTED = {"tzdata", "packaging", "sniffio"}


def test_every_dependency_is_imported() -> None:
    modules = {name.partition(".")[0] for _, text in all_modules() for _, name in imports(text)}
    distributions = packages_distributions()
    imported = {canonicalize_name(name) for module in modules for name in distributions.get(module, ())}
    declared = {canonicalize_name(Requirement(text).name) for text in PROJECT["dependencies"]}
    assert declared - imported == NOT_IMPORTED


def test_constraints_pin_every_dependency_within_its_bounds() -> None:
    pins = dict(re.findall(r"^([\w-]+)==(\S+)", (ROOT / "constraints.txt").read_text(), re.MULTILINE))
    extras = PROJECT["optional-dependencies"]
    for requirement in map(Requirement, [*PROJECT["dependencies"], *extras["dev"], *extras["otel"]]):
        pin = pins.get(canonicalize_name(requirement.name), "0")
        assert pin in requirement.specifier, f"{requirement}: run make constraints"


def test_version_is_the_same_everywhere() -> None:
    track = tomllib.loads((ROOT / "track/pyproject.toml").read_text())["project"]
    newest_entry = re.findall(r"^## (\S+)", (ROOT / "CHANGELOG.md").read_text(), re.MULTILINE)[0]
    assert {PROJECT["version"], track["version"], newest_entry} == {__version__}
