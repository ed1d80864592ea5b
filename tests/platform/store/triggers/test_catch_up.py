"""A job with scheduled times in the past gets exactly the runs and gaps that its catch-up mode specifies."""

from __future__ import annotations

from datetime import datetime, timedelta

import pytest

from tests.support.builder import Bench
from tocsin.store.triggers.firing import fire, look_ahead
from tocsin.store.triggers.plans import PlanCache

HALF_HOUR = timedelta(minutes=30)


def settle(bench: Bench) -> None:
    """Fire until nothing is due."""
    while fire(bench.conn, bench.plans, bench.owned, limit=100).due:
        pass


def past_job(bench: Bench, mode: str, overlap: str, *, back: timedelta) -> tuple[object, list[datetime]]:
    """Create a half-hourly job that was due `back` ago; return it with all its scheduled times until now."""
    start = bench.now().replace(microsecond=0) - back
    job = bench.job(
        start,
        schedule={"every": "30m", "anchor": start.isoformat()},
        catchUp={"mode": mode, "window": "10m"},
        concurrency={"overlap": overlap, "queueLimit": 1000},
    )
    count = back // HALF_HOUR + 1
    return job, [start + n * HALF_HOUR for n in range(count)]


@pytest.mark.slow
@pytest.mark.parametrize("overlap", ["allow", "queue"])
@pytest.mark.parametrize("mode", ["all", "latest", "none"])
def test_outage_beyond_the_window(bench: Bench, mode: str, overlap: str) -> None:
    job, scheduled_times = past_job(bench, mode, overlap, back=timedelta(minutes=135))
    settle(bench)
    ran = [at for at, _ in bench.runs(job)]
    expected = {"all": scheduled_times, "latest": scheduled_times[-1:], "none": []}[mode]
    assert ran == expected
    dropped = [at for at in scheduled_times if at not in expected]
    gaps = [(dropped[0], dropped[-1], len(dropped))] if dropped else []
    assert bench.gaps(job) == gaps
    assert bench.triggers(job) == [(scheduled_times[-1] + HALF_HOUR, "schedule")]


@pytest.mark.parametrize("mode", ["all", "latest", "none"])
def test_outage_within_the_window_loses_nothing(bench: Bench, mode: str) -> None:
    start = bench.now().replace(microsecond=0) - timedelta(seconds=305)
    job = bench.job(
        start, schedule={"every": "60s", "anchor": start.isoformat()}, catchUp={"mode": mode, "window": "10m"}
    )
    settle(bench)
    assert [at for at, _ in bench.runs(job)] == [start + timedelta(minutes=n) for n in range(6)]
    assert bench.gaps(job) == []


@pytest.mark.parametrize(("mode", "runs"), [("all", 1), ("latest", 1), ("none", 0)])
def test_one_off_in_the_past(bench: Bench, mode: str, runs: int) -> None:
    at = bench.now().replace(microsecond=0) - timedelta(hours=3)
    job = bench.job(at, schedule={"at": at.isoformat()}, catchUp={"mode": mode})
    settle(bench)
    assert len(bench.runs(job)) == runs
    assert bench.gaps(job) == ([] if runs else [(at, at, 1)])
    assert bench.triggers(job) == []


@pytest.mark.parametrize("mode", ["all", "latest"])
def test_times_past_retention_are_a_gap_in_every_mode(bench: Bench, mode: str) -> None:
    start = bench.now().replace(microsecond=0) - timedelta(days=40)
    job = bench.job(start, schedule={"every": "240h", "anchor": start.isoformat()}, catchUp={"mode": mode})
    settle(bench)
    scheduled_times = [start + timedelta(days=10 * n) for n in range(5)]
    expected = scheduled_times[2:] if mode == "all" else scheduled_times[-1:]
    dropped = scheduled_times[: -len(expected)]
    assert [at for at, _ in bench.runs(job)] == expected
    assert bench.gaps(job) == [(dropped[0], dropped[-1], len(dropped))]


def test_run_far_outside_the_prepared_days_gets_its_day(bench: Bench) -> None:
    at = bench.now().replace(microsecond=0) - timedelta(days=20)
    job = bench.job(at, schedule={"at": at.isoformat()}, catchUp={"mode": "all"})
    settle(bench)
    assert [when for when, _ in bench.runs(job)] == [at]


@pytest.mark.parametrize("mode", ["all", "latest"])
def test_one_off_past_retention_is_a_gap(bench: Bench, mode: str) -> None:
    at = bench.now().replace(microsecond=0) - timedelta(days=40)
    job = bench.job(at, schedule={"at": at.isoformat()}, catchUp={"mode": mode})
    settle(bench)
    assert bench.runs(job) == []
    assert bench.gaps(job) == [(at, at, 1)]


CHANGES = {
    "none": "SELECT",
    "jitter": "UPDATE jobs SET jitter_us = 500000; UPDATE triggers SET jitter_us = 500000",
    "longer jitter": "UPDATE jobs SET jitter_us = 36e11, updated_at = '2000-01-01'",
    "shared limit": "UPDATE jobs SET gate = 'partner'",
    "upstream job": """UPDATE jobs SET extras = '{"after": {"jobs": ["extract"]}}'""",
    "requested time": "INSERT INTO runs (partition_id, job_id, scheduled_at, status, origin, job_version, tier, task_kind,"
    " created_at, finished_at) SELECT partition_id, job_id, scheduled_at + interval '1 h', 'succeeded', 'backfill', 1,"
    " 'default', 'http', now(), now() FROM triggers",
}


@pytest.mark.slow
@pytest.mark.parametrize("overlap", ["allow", "skip", "queue", "queue_one"])
def test_firing_missed_times_together_equals_firing_them_in_turn(bench: Bench, overlap: str) -> None:
    job, _ = past_job(bench, "all", overlap, back=timedelta(minutes=135))

    def outcome(change: str, budget: int) -> tuple[object, ...]:
        plans, sent = PlanCache(), []
        with bench.conn.transaction(force_rollback=True):
            bench.conn.execute(change)
            while (result := fire(bench.conn, plans, bench.owned, limit=100, budget=budget)).due:
                sent += result.runs
            return (
                sorted(sent, key=lambda run: run.key.scheduled_at),
                bench.runs(
                    job, "scheduled_at, status, reason, origin, attempt, job_version, limited, account"
                ),
                bench.triggers(job, "scheduled_at, fire_at, jitter_us"),
                bench.conn.execute("SELECT scheduled_at, gate FROM gate_queue ORDER BY 1").fetchall(),
            )

    for name, change in CHANGES.items():
        assert outcome(change, 100) == outcome(change, 0), name


@pytest.mark.parametrize("change", ["none", "shared limit"])
def test_late_job_is_due_again_only_at_its_next_time(bench: Bench, change: str) -> None:
    """Without this entry the job waits for a look ahead; older entries would keep its partition first in turn."""
    _, scheduled_times = past_job(bench, "all", "allow", back=timedelta(minutes=135))
    bench.conn.execute(CHANGES[change])
    look_ahead(bench.conn, bench.plans, list(bench.owned), 5.0)
    for following in scheduled_times[1:]:
        result = fire(bench.conn, bench.plans, bench.owned, limit=100)
        assert [due.fire_at for due in result.next_due] == [following]
