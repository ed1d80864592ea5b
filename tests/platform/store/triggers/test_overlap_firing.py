"""The overlap policies skip and queue hold under concurrent access."""

from __future__ import annotations

from dataclasses import replace
from datetime import datetime, timedelta
from typing import Any
from uuid import UUID

import pytest

from tests.platform.store.calls import after_commit
from tests.support.builder import Bench
from tests.support.run_states import STATE_COLUMNS, set_status, state_values
from tests.support.table import Table
from tocsin.ids import RunKey, partition_of
from tocsin.model.policy import Admission, Limit, admit
from tocsin.model.status import Overlap
from tocsin.store.attempts.reaping import release_stuck
from tocsin.store.shards import connect
from tocsin.store.triggers.firing import fire, look_ahead
from tocsin.store.triggers.plans import PlanCache

Q, W, X, F = Admission.QUEUED, Admission.WAITING, Admission.OVERLAP, Admission.QUEUE_FULL


@pytest.mark.parametrize(
    ("limit", "active", "waiting", "candidates", "expected"),
    [
        (Limit(overlap=Overlap.SKIP, max_running=1, queue_limit=1), 0, 0, [False], [Q]),
        (Limit(overlap=Overlap.SKIP, max_running=1, queue_limit=1), 1, 0, [False], [X]),
        (Limit(overlap=Overlap.SKIP, max_running=2, queue_limit=1), 1, 0, [False, False], [X, Q]),
        (Limit(overlap=Overlap.QUEUE_ONE, max_running=1, queue_limit=1), 0, 0, [False] * 3, [F, Q, W]),
        (Limit(overlap=Overlap.QUEUE, max_running=1, queue_limit=2), 0, 0, [False] * 4, [Q, W, W, F]),
        (Limit(overlap=Overlap.QUEUE, max_running=1, queue_limit=2), 1, 2, [False], [F]),
        # A new run never overtakes a waiting run, even when there is room.
        (Limit(overlap=Overlap.QUEUE, max_running=1, queue_limit=5), 0, 1, [False], [W]),
        (Limit(overlap=Overlap.QUEUE, max_running=1, queue_limit=5), 0, 1, [True, False], [Q, W]),
        (Limit(overlap=Overlap.QUEUE, max_running=1, queue_limit=5), 1, 1, [True], [W]),
    ],
)
def test_admission(
    limit: Limit, active: int, waiting: int, candidates: list[bool], expected: list[Any]
) -> None:
    assert admit(limit, active, waiting, candidates) == expected


def fire_at(bench: Bench, job: UUID, scheduled_at: datetime) -> Any:
    """Put the job's trigger at `scheduled_at` and fire it."""
    bench.conn.execute(
        "UPDATE triggers SET fire_at = %s, scheduled_at = %s WHERE job_id = %s",
        (scheduled_at, scheduled_at, job),
    )
    look_ahead(bench.conn, bench.plans, list(bench.owned), 5.0)
    return fire(bench.conn, bench.plans, bench.owned, limit=100)


def limited_job(bench: Bench, base: datetime, overlap: str, **more: Any) -> UUID:
    return bench.job(
        base,
        schedule={"everySec": 1, "anchor": base.isoformat()},
        concurrency={"overlap": overlap, **more},
    )


def test_skip_records_a_run_with_its_reason(bench: Bench) -> None:
    base = bench.now().replace(microsecond=0) - timedelta(seconds=30)
    job = limited_job(bench, base, "skip")
    assert len(fire_at(bench, job, base).runs) == 1
    bench.conn.execute(
        f"{set_status('running')}, started_at = scheduled_at, attempt_started_at = scheduled_at"
    )
    done = fire_at(bench, job, base + timedelta(seconds=1))
    assert (done.runs, done.skipped) == ([], 1)
    assert bench.runs(job, "status, reason, attempt, finished_at IS NULL") == [
        ("running", None, 1, True),
        ("skipped", "overlap", 0, False),
    ]
    bench.conn.execute(f"{set_status('succeeded')} WHERE status = 'running'")
    assert len(fire_at(bench, job, base + timedelta(seconds=2)).runs) == 1


def test_retry_in_backoff_still_counts_as_overlapping(bench: Bench) -> None:
    base = bench.now().replace(microsecond=0) - timedelta(seconds=30)
    job = limited_job(bench, base, "skip")
    fire_at(bench, job, base)
    bench.conn.execute(
        f"{set_status('scheduled')}, started_at = scheduled_at, attempt_started_at = scheduled_at"
    )
    assert fire_at(bench, job, base + timedelta(seconds=1)).skipped == 1


def test_queue_is_first_in_first_out_and_bounded(bench: Bench) -> None:
    base = bench.now().replace(microsecond=0) - timedelta(seconds=30)
    job = limited_job(bench, base, "queue", queueLimit=2)
    for second in range(4):
        fire_at(bench, job, base + timedelta(seconds=second))
    assert [status for _, status in bench.runs(job)] == ["queued", "waiting", "waiting", "skipped"]
    assert bench.runs(job, "reason")[3] == ("queue_full",)

    bench.conn.execute(f"{set_status('succeeded')} WHERE status = 'queued'")
    assert release_stuck(bench.conn, bench.owned) == 1
    assert release_stuck(bench.conn, bench.owned) == 0, "one trigger is enough"
    bench.conn.execute("UPDATE triggers SET fire_at = 'infinity' WHERE kind = 'schedule'")
    done = fire(bench.conn, bench.plans, bench.owned, limit=100)
    assert [run.key.scheduled_at for run in done.runs] == [base + timedelta(seconds=1)]
    assert [status for _, status in bench.runs(job)] == ["succeeded", "queued", "waiting", "skipped"]


def test_new_run_does_not_overtake_a_waiting_one_that_has_room(bench: Bench) -> None:
    base = bench.now().replace(microsecond=0) - timedelta(seconds=30)
    job = limited_job(bench, base, "queue")
    for second in range(2):
        fire_at(bench, job, base + timedelta(seconds=second))
    bench.conn.execute(f"{set_status('succeeded')} WHERE status = 'queued'")
    fire_at(bench, job, base + timedelta(seconds=2))
    assert [status for _, status in bench.runs(job)] == ["succeeded", "waiting", "waiting"]


def test_manual_run_obeys_the_policy_of_its_job(bench: Bench) -> None:
    base = bench.now().replace(microsecond=0) - timedelta(seconds=30)
    job = limited_job(bench, base, "skip")
    fire_at(bench, job, base)
    manual = bench.now()
    bench.conn.execute(
        "INSERT INTO runs (partition_id, job_id, scheduled_at, status, origin, job_version, tier, task_kind, limited,"
        " created_at) VALUES (%s, %s, %s, 'scheduled', 'manual', 1, 'default', 'http', true, %s)",
        (partition_of(job), job, manual, manual),
    )
    bench.conn.execute(
        "INSERT INTO triggers (partition_id, fire_at, job_id, scheduled_at, kind, job_version, limited)"
        " VALUES (%s, clock_timestamp(), %s, %s, 'run', 1, true)",
        (partition_of(job), job, manual),
    )
    bench.conn.execute("UPDATE triggers SET fire_at = 'infinity' WHERE kind = 'schedule'")
    assert fire(bench.conn, bench.plans, bench.owned, limit=100).skipped == 1
    assert bench.runs(job, "status, reason")[1] == ("skipped", "overlap")


def test_stale_or_paused_limited_job_does_not_fire(bench: Bench) -> None:
    base = bench.now().replace(microsecond=0) - timedelta(seconds=30)
    stale = limited_job(bench, base, "skip")
    paused = limited_job(bench, base, "queue")
    bench.conn.execute("UPDATE jobs SET version = 2 WHERE job_id = %s", (stale,))
    bench.conn.execute("UPDATE jobs SET paused = true WHERE job_id = %s", (paused,))
    done = fire(bench.conn, bench.plans, bench.owned, limit=100)
    assert (done.runs, done.stale) == ([], 2)
    assert bench.runs(stale) == bench.runs(paused) == []


HOUR = timedelta(hours=1)
SITUATIONS = {
    "idle": "SELECT",
    "jitter": "UPDATE jobs SET jitter_us = 500000; UPDATE triggers SET jitter_us = 500000",
    "edited": "UPDATE jobs SET version = 2",
    "paused": "UPDATE jobs SET paused = true",
    "deleted": "UPDATE jobs SET deleted_at = now()",
    "shared limit": "UPDATE jobs SET gate = 'partner'",
    "upstream job": """UPDATE jobs SET extras = '{"after": {"jobs": ["extract"]}}'""",
    "missed times": "UPDATE triggers SET scheduled_at = scheduled_at - interval '3 h', fire_at = fire_at - interval '3 h'",
    **{
        f"{status} run": f"INSERT INTO runs (partition_id, job_id, scheduled_at, {STATE_COLUMNS}, origin, attempt, job_version, tier,"
        f" task_kind, limited) SELECT partition_id, job_id, scheduled_at - interval '1 ms', {state_values(status)}, 'manual', 1, 1,"
        " 'default', 'http', true FROM triggers"
        for status in ("scheduled", "waiting", "queued", "running", "succeeded")
    },
}


@pytest.mark.slow
@pytest.mark.parametrize("overlap", ["skip", "queue", "cancel_running"])
def test_firing_as_a_set_equals_firing_job_by_job(bench: Bench, overlap: str) -> None:
    """Only triggers that a look ahead has read are fired as a set."""
    at = bench.now() - timedelta(seconds=1)
    job = bench.job(at, schedule={"every": "1h", "anchor": at.isoformat()}, concurrency=overlap)
    columns = "scheduled_at, status, reason, origin, attempt, job_version, limited, account, fired_at IS NULL"

    def outcome(change: str, *, looks_ahead: bool) -> tuple[Any, ...]:
        plans = PlanCache()
        with bench.conn.transaction(force_rollback=True):
            bench.conn.execute(change)
            if looks_ahead:
                look_ahead(bench.conn, plans, list(bench.owned), 5.0)
            result = replace(fire(bench.conn, plans, bench.owned, limit=100), fired_at=None)
            return (
                result,
                bench.runs(job, columns),
                bench.triggers(job, "scheduled_at, fire_at"),
                bench.gaps(job),
            )

    for situation, change in SITUATIONS.items():
        assert outcome(change, looks_ahead=True) == outcome(change, looks_ahead=False), situation


@pytest.mark.parametrize("is_one_off", [False, True])
def test_job_without_a_live_run_fires_while_its_row_is_locked(
    bench: Bench, database_url: str, is_one_off: bool
) -> None:
    at = bench.now() - timedelta(seconds=1)
    schedule = {"at": at.isoformat()} if is_one_off else {"every": "1h", "anchor": at.isoformat()}
    job = bench.job(at, schedule=schedule, concurrency="skip")
    bench.conn.execute("SET lock_timeout = '1s'")
    with connect(database_url) as other, other.transaction():
        other.execute("SELECT FROM jobs FOR NO KEY UPDATE")
        assert len(fire_at(bench, job, at).runs) == 1
    assert bench.triggers(job) == ([] if is_one_off else [(at + HOUR, "schedule")])


def triggered_run(table: Table, job: UUID, status: str) -> RunKey:
    """Create a run that has not started, with a trigger that is due."""
    key = table.run(job, status=status, attempt=0)
    table.conn.execute(
        "INSERT INTO triggers (partition_id, fire_at, job_id, scheduled_at, kind, job_version, limited)"
        " VALUES (%s, now(), %s, %s, 'run', 1, true)",
        (key.partition, job, key.scheduled_at),
    )
    return key


def fire_after_commit(bench: Bench, table: Table, change: str) -> None:
    after_commit(table.conn, change, lambda: fire(bench.conn, bench.plans, bench.owned, limit=100))


def test_live_runs_are_counted_after_a_concurrent_finish(bench: Bench, table: Table) -> None:
    job = bench.job(concurrency="queue")
    table.run(job, status="running", back=60)
    key = triggered_run(table, job, "scheduled")
    finish = f"SELECT FROM jobs FOR NO KEY UPDATE; {set_status('succeeded')} WHERE status = 'running'"
    fire_after_commit(bench, table, finish)
    assert table.read(key, "status, attempt") == ("queued", 1)


def test_run_that_ends_concurrently_is_not_queued(bench: Bench, table: Table) -> None:
    key = triggered_run(table, bench.job(concurrency="queue"), "waiting")
    fire_after_commit(bench, table, set_status("cancelled"))
    assert table.read(key) == "cancelled"


def test_trigger_of_an_ended_run_replaces_no_run(bench: Bench, table: Table) -> None:
    job = bench.job(concurrency="cancel_running")
    older, ended = table.run(job, back=60), triggered_run(table, job, "cancelled")
    fire(bench.conn, bench.plans, bench.owned, limit=100)
    assert (table.read(older), table.read(ended), table.triggers(ended)) == ("queued", "cancelled", [])


def test_replaced_run_that_is_claimed_concurrently_keeps_its_lease(bench: Bench, table: Table) -> None:
    job = bench.job(concurrency="cancel_running")
    older, newer = table.run(job, back=60), triggered_run(table, job, "scheduled")
    claim = "UPDATE runs SET status = 'running', lease_token = gen_random_uuid() WHERE status = 'queued'"
    fire_after_commit(bench, table, claim)
    assert table.read(older, "status, cancel_requested, lease_token IS NULL") == ("running", True, False)
    assert table.read(newer) == "waiting"
