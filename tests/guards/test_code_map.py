"""The code map names every folder and large module of the packages, and the tests that they have."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from tests.guards.sources import PACKAGES
from tests.support.paths import ROOT

PAGE = ROOT / "docs/internals/code-map.md"
LARGE_MODULE_LINES = 200
_CODE = re.compile(r"`([^`]+)`")


class Row(NamedTuple):
    """Row of the map; `modules` maps each name to whether it is bold."""

    folders: list[Path]
    modules: dict[str, bool]
    tests: list[str]


def rows(page: str) -> Iterator[Row]:
    """Yield the rows of the map; their folders are relative to the one in the heading."""
    for section in page.split("\n## ")[1:]:
        heading, *lines = section.splitlines()
        for line in (line for line in lines if line.startswith("| ") and "`" in line):
            folders, modules, tests = line.split("|")[2:5]
            yield Row(
                [ROOT / _CODE.findall(heading)[0] / name for name in _CODE.findall(folders) or ["."]],
                {name: f"**`{name}`**" in modules for name in _CODE.findall(modules)},
                _CODE.findall(tests),
            )


def mistakes(row: Row) -> Iterator[str]:
    """Yield the names in a row that do not exist, or are wrongly marked."""
    parts = [folder.relative_to(ROOT).parts for folder in row.folders]
    test_folders = [ROOT.joinpath("tests", top, *below) for top, _package, *below in parts]

    def has_test(name: str) -> bool:
        path, _, subject = name.rpartition("/")
        folders = [ROOT / "tests" / path] if path else test_folders
        return any((folder / f"test_{subject}.py").exists() for folder in folders)

    yield from (folder.name for folder in row.folders if not folder.is_dir())
    for name, is_bold in row.modules.items():
        exists = any((folder / f"{name}.py").exists() or (folder / name).is_dir() for folder in row.folders)
        if not exists or is_bold != has_test(name):
            yield name
    yield from (name for name in row.tests if not has_test(name))


def test_map_names_modules_and_tests_that_exist() -> None:
    map_rows = list(rows(PAGE.read_text()))
    assert len(map_rows) > 20
    assert [name for row in map_rows for name in mistakes(row)] == []


def test_every_folder_and_large_module_is_on_the_map() -> None:
    map_rows = list(rows(PAGE.read_text()))
    named = {folder / f"{name}.py" for row in map_rows for folder in row.folders for name in row.modules}
    modules = [
        path
        for package in PACKAGES.values()
        for path in package.rglob("*.py")
        if path.parent.name != "versions"
    ]
    assert {path.parent for path in modules} - {path.parent for path in named} == set()
    assert {path for path in modules if path.read_text().count("\n") > LARGE_MODULE_LINES} - named == set()


def test_guard_detects_wrong_names_and_marks() -> None:
    row = "| x | `dev`, `gone` | **`server`**, **`ports`**, `console`, `lost` | `functions`, `e2e/absent` |"
    (parsed,) = rows(f"# Code map\n\n## CLI: `cli/tocsin_cli`\n{row}\n")
    assert list(mistakes(parsed)) == ["gone", "ports", "console", "lost", "e2e/absent"]
