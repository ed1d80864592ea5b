"""The code map names exactly the folders of the packages."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path

from tests.guards.sources import PACKAGES
from tests.support.paths import ROOT

PAGE = ROOT / "docs/internals/code-map.md"
_CODE = re.compile(r"`([^`]+)`")


def named_folders(page: str) -> Iterator[Path]:
    """Yield the folders of the map, which are relative to the one in their heading."""
    for section in page.split("\n## ")[1:]:
        heading, *lines = section.splitlines()
        for row in (line for line in lines if line.startswith("| ")):
            for name in _CODE.findall(row.split("|")[2]) or ["."]:
                yield ROOT / _CODE.findall(heading)[0] / name


def test_map_names_every_folder_and_no_other() -> None:
    folders = {path.parent for package in PACKAGES.values() for path in package.rglob("*.py")}
    assert set(named_folders(PAGE.read_text())) == {folder for folder in folders if folder.name != "versions"}
