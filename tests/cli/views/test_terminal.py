"""Tables in a terminal: width, short run IDs and colours."""

from __future__ import annotations

import re
import sys
from datetime import datetime
from types import SimpleNamespace

import pytest

from tests.cli.api_stub import ApiStub
from tests.cli.conftest import Cli
from tests.cli.samples import run
from tocsin.ids import parse_run_id
from tocsin.short_run_ids import short_run_id
from tocsin_cli.options import TimeMode
from tocsin_cli.terminal import write
from tocsin_cli.views.runs import run_table
from tocsin_cli.views.tables import width
from tocsin_cli.views.times import Clock

FAILED = run(status="failed", reason="connection", error="接続できません " * 30)
SHORT_ID = short_run_id(parse_run_id(FAILED["runId"]))


@pytest.fixture
def list_runs(api: ApiStub, cli: Cli, monkeypatch: pytest.MonkeyPatch):
    api.answer("GET", "/runs", 200, {"items": [FAILED], "nextCursor": None})

    def call(*options: str, is_terminal: bool = True, **environment: str) -> str:
        monkeypatch.setattr(sys.stdout, "isatty", lambda: is_terminal)
        for name, value in {"COLUMNS": "80", "NO_COLOR": "", "TERM": "xterm", **environment}.items():
            monkeypatch.setenv(name, value)
        return cli("run", "list", *options, api=api).out

    return call


@pytest.mark.parametrize("columns", [40, 80, 120, 200])
def test_table_fits_the_terminal(columns: int, list_runs) -> None:
    header, row = list_runs(COLUMNS=str(columns), NO_COLOR="1").splitlines()
    assert max(width(header), width(row)) <= columns
    assert width(row) >= columns - 1 or "REASON" not in header
    assert row.startswith(f"{SHORT_ID}  nightly-clo")
    assert ("REASON" in header, "ORIGIN" in header) == (columns >= 80, columns == 200)


def test_pipes_and_wide_tables_have_complete_values(list_runs) -> None:
    for text in (list_runs(is_terminal=False), list_runs("-o", "wide", NO_COLOR="1")):
        assert FAILED["runId"] in text
        assert FAILED["error"].strip() in text
        assert "\x1b" not in text


def test_colours_do_not_change_the_layout(list_runs) -> None:
    coloured = list_runs()
    assert "\x1b[31mfailed\x1b[0m" in coloured
    assert re.sub(r"\x1b\[\d+m", "", coloured) == list_runs(NO_COLOR="1") == list_runs(TERM="dumb")


@pytest.mark.parametrize(
    ("fields", "status", "reason"),
    [
        ({"kind": "workflow", "reason": "sleeping"}, "running", "-"),
        ({"reason": "timeout"}, "retrying", "timeout"),
        (
            {"reason": "upstream", "upstreams": [{"job": "extract", "status": "failed"}]},
            "blocked",
            "by extract",
        ),
        ({"attempt": 0}, "scheduled", "-"),
    ],
)
def test_scheduled_runs_show_what_they_do(fields, status: str, reason: str) -> None:
    table = run_table(Clock(mode=TimeMode.ISO, now=datetime.fromisoformat(FAILED["finishedAt"])), None)
    _, (row,) = table([run(status="scheduled", **fields)], False)
    assert (row[1], row[-1]) == (status, reason)


@pytest.mark.parametrize(("is_terminal", "shown"), [(True, "red\tdone?"), (False, None)])
def test_logs_reach_a_terminal_without_escape_sequences(is_terminal, shown, capsys, monkeypatch) -> None:
    text = "\x1b]0;title\x07\x1b[2J\x1b[1;31mred\x1b(B\x1b[m\tdone\x07"
    monkeypatch.setattr(sys.stdout, "isatty", lambda: is_terminal)
    write(SimpleNamespace(stream="stdout", text=text), timestamps=False)
    assert capsys.readouterr().out == f"{shown or text}\n"
