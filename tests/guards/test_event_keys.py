"""Keys that the source reads from events exist. mypy checks `data["key"]`, but not `get` and `in`."""

from __future__ import annotations

import re

from tests.guards.sources import all_modules, shown
from tocsin.workflows.history.event_data import EventData

_OPTIONAL_READ = re.compile(r'\.data\.(?:get|pop)\("(\w+)"|"(\w+)" (?:not )?in [\w.\[\]-]+\.data\b')


def unknown_keys(source: str) -> set[str]:
    return {
        first or second for first, second in _OPTIONAL_READ.findall(source)
    } - EventData.__annotations__.keys()


def test_source_reads_only_declared_keys() -> None:
    modules = [(path, source) for path, source in all_modules() if "workflows" in path.parts]
    assert [(shown(path), key) for path, source in modules for key in unknown_keys(source)] == []


def test_guard_detects_a_misspelled_key() -> None:
    assert unknown_keys('event.data.get("chaptr") or "retryat" in events[-1].data') == {"chaptr", "retryat"}
