"""Summaries, timelines and findings when the server's response is incomplete or old."""

from __future__ import annotations

import pytest

from tests.cli.api_stub import ApiStub
from tests.cli.conftest import Cli
from tocsin.client import Client


def test_incomplete_counts_are_reported(api: ApiStub, cli: Cli) -> None:
    group = {"reason": "timeout", "hour": None, "count": 10000, "jobs": 2, "newestTime": None, "error": None}
    api.answer("GET", "/runs/summary", 200, {"items": [group], "count": 10000, "complete": False})
    result = cli("run", "summary", api=api)
    assert "10000+" in result.out
    assert "lower bounds" in result.err
    api.answer("GET", "/occurrences", 200, {"items": [{"missed": 3}], "missed": [], "complete": False})
    result = cli("calendar", "--missed", "--from", "2026-03-27", api=api)
    assert "not shown (3)" in result.err
    assert "lower bounds" in result.err


def test_timeline_is_read_page_by_page(api: ApiStub, cli: Cli) -> None:
    span = {"kind": "timer", "status": "running", "startedAt": "2026-03-28T22:00:00Z"}
    for event, after in ((2, 2), (3, None), (2, 2), (3, 3)):
        api.answer("GET", "/workflows/w/timeline", 200, {"items": [span | {"event": event}], "next": after})
    with Client(api.url) as client:
        assert [item.event for item in client.workflow_timeline("w")] == [2, 3]
    result = cli("workflow", "timeline", "w", "--limit", "2", "-o", "name", api=api)
    assert (result.out, result.err) == ("2\n3\n", "showing the first 2; use --limit to see more\n")
    assert [request.query for request in api.requests[1::2]] == ["after=2"] * 2


def test_doctor_waits_for_current_findings(api: ApiStub, cli: Cli, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("tocsin.client.synchronous._RECONNECT_PAUSE", 0)
    finding = {"level": "error", "code": "bloat", "seen": "a\x1b[31m", "fix": "b"}
    for checked_at, items in (
        (None, []),
        ("2026-03-28T20:00:00Z", []),
        ("2026-03-28T22:29:59Z", [finding]),
        (None, []),
    ):
        api.answer("GET", "/findings", 200, {"items": items, "checkedAt": checked_at})
    result = cli("doctor", api=api)
    assert (result.code, result.out) == (1, "error: a?[31m  [bloat]\n  fix: b\n")
    monkeypatch.setattr("tocsin_cli.client._EXAMINATION_SECONDS", 0)
    assert cli("doctor", api=api).code == 6


def test_only_the_option_makes_the_doctor_use_the_api(
    api: ApiStub, cli: Cli, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("TOCSIN_API_URL", api.url)
    monkeypatch.setattr("tocsin_cli.commands.doctor.settings_or_fail", lambda: None)
    monkeypatch.setattr("tocsin_cli.commands.doctor.examine", lambda *_args: [])
    assert (cli("doctor").code, api.requests) == (0, [])
