"""The tables of waits in the manual have the causes of the code."""

from __future__ import annotations

import re

from tests.support.paths import ROOT
from tocsin.model.wait import WAIT_TITLES, WaitCode

_SOURCE_ROOTS = ("platform/tocsin", "beatshard", "tasks")


def table(page: str, heading: str) -> list[list[str]]:
    """Return the cells of the table under a heading, without its header."""
    section = (ROOT / "docs" / page).read_text().partition(f"\n## {heading}\n")[2].partition("\n## ")[0]
    return [line.strip("| ").split(" | ") for line in section.splitlines() if line.startswith("| ")][1:]


def test_design_has_every_cause_with_its_place_and_moment() -> None:
    rows = table("internals/design.md", "Waits")
    assert [cause.strip("`") for cause, *_ in rows] == list(WaitCode)
    assert [cause.strip("`") for cause, _, due, *_ in rows if due != "no"] == list(WAIT_TITLES)
    for cause, _, _, place, moment in rows:
        paths = re.findall("`(.+?)`", place)
        assert paths, cause
        assert moment, cause
        for path in paths:
            assert any((ROOT / root / path).is_file() for root in _SOURCE_ROOTS), path


def test_reference_has_the_titles_of_the_console() -> None:
    rows = table("reference/console-pages.md", "Waiting runs")
    assert {
        cause.strip("`"): re.sub(r"\[(.+?)]\(.+?\)", r"\1", title) for title, cause in rows
    } == WAIT_TITLES
