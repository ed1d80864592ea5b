"""Every log message of tocsin begins with its event name; docs/operation/monitoring.md#logs explains why."""

from __future__ import annotations

import ast
import re
import tarfile

import pytest

from tests.guards.sources import all_modules, dotted, nodes_of, shown
from tests.support.paths import ROOT
from tests.support.previous import RELEASES

_LEVELS = ("debug", "info", "warning", "error", "exception", "critical")
_FORM = re.compile(r"[a-z][a-z0-9]*(_[a-z0-9]+)*( \w+=[^\s:]+)*(: .+)?", re.DOTALL)
_EVENT = re.compile(rf'\b(?:log|logger)\.(?:{"|".join(_LEVELS)})\(\s*"([a-z]+_[a-z_]+)[ ":]')
# Events of 0.5.0 about the preparation of bursts, which no longer takes place.
_OF_PREPARATION = ["burst_announced", "preparation_failed"]


def wrong_messages(source: str) -> list[str]:
    """Return malformed messages as `line: message`; a message built at run time counts as malformed."""
    violations = []
    for node in nodes_of(source):
        if not (
            isinstance(node, ast.Call) and isinstance(node.func, ast.Attribute) and node.func.attr in _LEVELS
        ):
            continue
        owner = dotted(node.func.value)
        if not (
            owner.split(".")[-1].lstrip("_") in ("log", "logger")
            or "getLogger" in ast.unparse(node.func.value)
        ):
            continue
        first = node.args[0]
        text = str(first.value) if isinstance(first, ast.Constant) else ""
        if not _FORM.fullmatch(text):
            violations.append(f"{node.lineno}: {ast.unparse(first)}")
    return violations


def test_every_message_names_its_event() -> None:
    assert [f"{shown(path)}:{wrong}" for path, text in all_modules() for wrong in wrong_messages(text)] == []


def test_guard_detects_messages_without_an_event() -> None:
    assert wrong_messages('log.info("shard %s is away", name)') == ["1: 'shard %s is away'"]
    assert len(wrong_messages('logging.getLogger("x").error(f"lost {run}")')) == 1
    assert wrong_messages('log.info("shard_away shard=%s code=%.1f: it will come back", a, b)') == []
    assert wrong_messages('math.log.info\nself.errors.error("anything")') == []


@pytest.mark.slow
@pytest.mark.parametrize("release", RELEASES[1:])  # the first release had no events
def test_events_of_earlier_releases_can_still_be_found(release: str) -> None:
    with tarfile.open(ROOT / f"tests/data/previous/{release}.tar.gz") as archive:
        files = [archive.extractfile(member) for member in archive if member.name.endswith(".py")]
        events = {event for file in files if file for event in _EVENT.findall(file.read().decode())}
    names = {
        "".join(groups)
        for _, text in all_modules()
        for groups in re.findall(r'"(?!formerly=)(\w+)|formerly=(\w+)', text)
    }
    assert len(events) > 50
    assert sorted(events - names) == (_OF_PREPARATION if release == "7b7bb463" else [])
