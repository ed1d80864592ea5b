"""All errors of a schedule are reported together, each independently and quoting the original input."""

from __future__ import annotations

from typing import Any

import pytest

from tests.platform.schedules.recorded import expression_rows
from tocsin.schedules import ScheduleError, parse
from tocsin.schedules.faults import faults_of

FAULTS: list[tuple[Any, list[str]]] = [
    ("0 3 * * *", []),
    ("99 25 * * *", ["minute", "hour"]),
    ("61 22-5 * * x", ["minute", "hour", "dayOfWeek"]),
    ({"cron": "99 * * * *", "timeZone": "Nowhere", "gap": "no", "start": "2027"}, ["start", "timeZone", "gap", "minute"]),
    ({"at": "2027-03-08T02:30", "timeZone": "Nowhere"}, ["timeZone"]),
    ({"at": "2027-03-28T02:30", "timeZone": "Europe/Berlin", "gap": "skip"}, ["at"]),
    ({"every": "5m", "everySec": 300, "anchor": 3}, ["everySec", "anchor"]),
    ({"cron": "0 3 * * *", "every": "5m", "jitter": "x"}, ["schedule", "jitter"]),
    ({"jitter": "x"}, ["schedule", "jitter"]),
    ({"cron": "@dayly", "nonsense": 1, "colour": 2}, ["nonsense", "colour", "cron"]),
    ("every 5 min", ["every"]),
    (5, ["schedule"]),
]  # fmt: skip


@pytest.mark.parametrize(("written", "fields"), FAULTS, ids=[str(row[0]) for row in FAULTS])
def test_every_fault_is_reported(written: Any, fields: list[str]) -> None:
    assert [fault.field for fault in faults_of(written)] == fields


def test_suggestion_keeps_the_other_fields() -> None:
    _, hour, _ = faults_of("61 22-5 * * x")
    assert hour.fix == "write `61 22-23,0-5 * * x`"


@pytest.mark.slow
def test_first_fault_is_the_refusal() -> None:
    for text in {row["expression"] for row in expression_rows()}:
        first = next(map(str, faults_of(text)), None)
        try:
            parse(text)
            refusal = None
        except ScheduleError as error:
            refusal = str(error)
        assert first == refusal
