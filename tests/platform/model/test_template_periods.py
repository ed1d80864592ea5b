"""Template variables of a run's period."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import Any
from uuid import uuid4

import pytest

from tocsin.clock import to_micros
from tocsin.errors import InvalidError
from tocsin.ids import RunKey
from tocsin.model.problems import parse_job
from tocsin.model.template import NoPeriodError, RunValues, fill

TEXT = "{{ previousTime }} {{ previousDate }} {{ unshiftedDate }}"
MONTHLY = {
    "cron": "30 0 L * *",
    "timeZone": "Europe/Berlin",
    "except": {"weekdays": "sat-sun", "shift": "next"},
}


def filled(schedule: dict[str, Any] | None, at: str) -> str:
    """Return TEXT for a backfill of a time that is older than the history, whose key has another time."""
    key = RunKey(uuid4(), to_micros(datetime(2030, 1, 1, tzinfo=UTC)))
    zone, time = (schedule or {}).get("timeZone"), datetime.fromisoformat(at)
    return fill(
        TEXT, RunValues(key, attempt=1, job_name="a", time_zone=zone, scheduled_at=time, schedule=schedule)
    )


@pytest.mark.parametrize(
    ("schedule", "at", "expected"),
    [
        (MONTHLY, "2026-11-01T23:30Z", "2026-09-29T22:30:00Z 2026-09-30 2026-10-31"),
        (MONTHLY, "2026-11-29T23:30Z", "2026-11-01T23:30:00Z 2026-11-02 2026-11-30"),
        (
            MONTHLY | {"start": "2026-10-15"},
            "2026-11-01T23:30Z",
            "2026-09-29T22:30:00Z 2026-09-30 2026-10-31",
        ),
        (MONTHLY | {"cron": "0 0 * * *"}, "2026-11-01T23:00Z", "2026-10-29T23:00:00Z 2026-10-30 2026-11-02"),
        ({"every": "6h"}, "2026-11-01T00:00Z", "2026-10-31T18:00:00Z 2026-10-31 2026-11-01"),
    ],
)
def test_period_comes_from_the_schedule(schedule: dict[str, Any], at: str, expected: str) -> None:
    assert filled(schedule, at) == expected


def test_previous_time_needs_a_schedule_that_repeats() -> None:
    with pytest.raises(InvalidError, match="need a schedule that repeats"):
        parse_job({"name": "a", "task": {"http": {"url": "https://example.com/", "json": {"from": TEXT}}}})
    with pytest.raises(NoPeriodError):
        filled(None, "2026-11-01T00:00Z")
