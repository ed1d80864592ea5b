"""The files of tocsin-client import only each other, its dependencies, and libraries that the application brings."""

from __future__ import annotations

import ast
import sys
import tomllib
from collections.abc import Iterator
from pathlib import Path

from packaging.requirements import Requirement

from tests.guards.sources import PACKAGES, imports, nodes_of
from tests.support.paths import ROOT

PACKAGE = tomllib.loads((ROOT / "client/pyproject.toml").read_text())
# Imported only after the application has used them, or with an error that names the remedy.
OF_THE_APPLICATION = {
    "amqp", "asgiref", "celery", "django", "holidays", "kombu", "opentelemetry", "psycopg", "pytest", "sqlalchemy",
}  # fmt: skip
# These imports report that the full package is missing.
OF_THE_FULL_PACKAGE = {
    "beatshard.celery_beat.django_scheduler", "beatshard.celery_beat.lease_scheduler",
    "beatshard.celery_beat.scheduler", "tocsin_cli.main", "tocsin_tasks.app", "tocsin_tasks.worker",
}  # fmt: skip


def client_modules() -> dict[str, Path]:
    """Return the source file of each module in the wheel."""
    modules = {}
    for source, target in PACKAGE["tool"]["hatch"]["build"]["targets"]["wheel"]["force-include"].items():
        path = ROOT / "client" / source
        for file in path.rglob("*.py") if path.is_dir() else [path] * (path.suffix == ".py"):
            parts = Path(target, file.relative_to(path)).with_suffix("").parts
            modules[".".join(parts).removesuffix(".__init__")] = file
    return modules


def imported_modules(source: str) -> Iterator[str]:
    """Yield the modules that a file imports, including `module` in `from package import module`."""
    yield from (name for _, name in imports(source))
    for node in nodes_of(source):
        if isinstance(node, ast.ImportFrom) and (parts := (node.module or "").split("."))[0] in PACKAGES:
            folder = PACKAGES[parts[0]].joinpath(*parts[1:])
            names = (alias.name for alias in node.names)
            yield from (
                f"{node.module}.{name}"
                for name in names
                if (folder / name).is_dir() or (folder / f"{name}.py").exists()
            )


def test_client_package_imports_nothing_that_it_lacks() -> None:
    modules = client_modules()
    imported = {name for path in modules.values() for name in imported_modules(path.read_text())}
    own = {name for name in imported if name.partition(".")[0] in PACKAGES}
    assert own - modules.keys() == OF_THE_FULL_PACKAGE

    declared = {Requirement(text).name.replace("-", "_") for text in PACKAGE["project"]["dependencies"]}
    available = {
        *declared,
        *sys.stdlib_module_names,
        "pydantic_core",
        "annotationlib",
    }  # the last: Python 3.14
    assert {name.partition(".")[0] for name in imported - own} - available == OF_THE_APPLICATION
