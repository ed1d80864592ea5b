"""The map in CONTRIBUTING.md names every folder of the packages, and modules that exist."""

from __future__ import annotations

import re

from tests.guards.sources import PACKAGES
from tests.support.paths import ROOT

PAGE = ROOT / "CONTRIBUTING.md"
_CODE = re.compile(r"`([^`]+)`")


def rows(page: str) -> list[tuple[list[str], list[str]]]:
    """Return the folders and the modules of each row of the map."""
    section = page.partition("## Map")[2].partition("\n## ")[0]
    cells = [line.split("|")[2:4] for line in section.splitlines() if line.startswith("| ") and "`" in line]
    return [(_CODE.findall(folders), _CODE.findall(modules)) for folders, modules in cells]


def missing(folders: list[str], modules: list[str]) -> list[str]:
    """Return the folders that do not exist, and the modules that are in none of the folders."""
    gone = [folder for folder in folders if not (ROOT / folder).is_dir()]
    modules = [name for name in modules if name.endswith((".py", ".yml", "/")) and "<" not in name]
    return gone + [name for name in modules if not any((ROOT / folder / name).exists() for folder in folders)]


def test_map_names_folders_and_modules_that_exist() -> None:
    map_rows = rows(PAGE.read_text())
    assert len(map_rows) > 20
    assert [name for folders, modules in map_rows for name in missing(folders, modules)] == []


def test_every_folder_is_on_the_map() -> None:
    named = {folder for folders, _ in rows(PAGE.read_text()) for folder in folders}
    folders = {
        str(path.parent.relative_to(ROOT))
        for package in PACKAGES.values()
        for path in package.rglob("*.py")
        if path.parent.name != "versions"
    }
    assert folders - named == set()


def test_guard_detects_missing_folders_and_modules() -> None:
    page = "## Map\n| x | `cli/tocsin_cli`, `cli/gone` | `main.py`, `gone.py` |\n## Next\n"
    assert [missing(*row) for row in rows(page)] == [["cli/gone", "gone.py"]]
