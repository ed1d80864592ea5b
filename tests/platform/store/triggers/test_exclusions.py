"""Excluded days in the firing transaction: each leaves one gap with its reason, and no run."""

from __future__ import annotations

from datetime import datetime, timedelta
from typing import Any

import pytest

from tests.support.builder import Bench
from tocsin.store.triggers.firing import FiringResult, fire, look_ahead

HOUR, DAY = timedelta(hours=1), timedelta(days=1)


def _fire_until_idle(bench: Bench) -> FiringResult:
    total = FiringResult()
    look_ahead(bench.conn, bench.plans, list(bench.owned), 5.0)
    while (done := fire(bench.conn, bench.plans, bench.owned, limit=1000)).due:
        total.runs += done.runs
        total.gaps += done.gaps
        total.excluded += done.excluded
    return total


def _midnight(bench: Bench, days_ago: int) -> datetime:
    return bench.now().replace(hour=0, minute=0, second=0, microsecond=0) - days_ago * DAY


def _gaps(bench: Bench) -> list[tuple[Any, ...]]:
    return bench.conn.execute(
        "SELECT first_at, last_at, count, reason FROM gaps ORDER BY first_at"
    ).fetchall()


@pytest.mark.slow
@pytest.mark.parametrize("overlap", ["allow", "queue"])
def test_excluded_day_is_one_gap_that_catch_up_ignores(bench: Bench, overlap: str) -> None:
    start = _midnight(bench, 4)
    excluded = [f"{start + DAY:%F}", f"{start + 2 * DAY:%F}"]
    job = bench.job(
        start,
        schedule={"cron": "0 */6 * * *", "except": {"dates": excluded}},
        catchUp={"mode": "all", "window": "1h"},
        concurrency=overlap,
    )
    done = _fire_until_idle(bench)
    now = bench.now()
    times = [start + n * 6 * HOUR for n in range(4 * 5) if start + n * 6 * HOUR <= now]
    assert [at for (at,) in bench.runs(job, "scheduled_at")] == [
        at for at in times if f"{at:%F}" not in excluded
    ]
    assert _gaps(bench) == [(start + n * DAY, start + n * DAY + 18 * HOUR, 4, "excluded") for n in (1, 2)]
    assert (done.gaps, done.excluded) == (0, 2)  # only missed times count as missed
    ((following, _),) = bench.triggers(job)
    assert following > now


def test_missed_and_excluded_times_are_recorded_apart(bench: Bench) -> None:
    start = _midnight(bench, 3)
    schedule = {"cron": "0 */6 * * *", "except": {"dates": [f"{start + DAY:%F}"]}}
    job = bench.job(start, schedule=schedule, catchUp={"mode": "latest", "window": "10s"})
    done = _fire_until_idle(bench)
    assert len(done.runs) == len(bench.runs(job)) == 1
    first, second, *rest = _gaps(bench)
    assert first == (start, start + 18 * HOUR, 4, None)
    assert second == (start + DAY, start + DAY + 18 * HOUR, 4, "excluded")
    assert sum(count for _, _, count, _ in rest) == (bench.now() - start - 2 * DAY) // (6 * HOUR)


def test_shifted_time_names_its_run(bench: Bench) -> None:
    start = _midnight(bench, 3)
    schedule = {"cron": "0 0 * * *", "except": {"dates": [f"{start + DAY:%F}"], "shift": "next"}}
    job = bench.job(start, schedule=schedule, catchUp={"mode": "all", "window": "1h"})
    _fire_until_idle(bench)
    # The shifted time coincides with a regular scheduled time.
    assert bench.runs(job) == [(start + n * DAY, "queued") for n in (0, 2, 3)]
    assert _gaps(bench) == [(start + DAY, start + DAY, 1, "excluded")]
