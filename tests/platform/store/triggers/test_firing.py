"""The firing transaction: a due time becomes a run exactly once, from the current version, under the epoch."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from typing import Any
from unittest.mock import patch
from uuid import UUID, uuid4

import pytest

from tests.platform.store.calls import after_commit
from tests.support.builder import Bench, hourly_from
from tests.support.run_states import STATE_COLUMNS, state_values
from tocsin import schedules
from tocsin.ids import partition_of
from tocsin.schedules import jitter_for
from tocsin.schedules.keys import MAX_JITTER
from tocsin.store.shards import connect
from tocsin.store.triggers import firing, partitions
from tocsin.store.triggers.firing import fire, look_ahead

MINUTE = timedelta(minutes=1)


def fire_all(bench: Bench) -> Any:
    return fire(bench.conn, bench.plans, bench.owned, limit=1000)


def due_job(bench: Bench) -> UUID:
    scheduled_at = bench.now() - timedelta(seconds=1)
    return bench.job(scheduled_at, schedule=hourly_from(scheduled_at))


def test_due_trigger_becomes_a_queued_run_and_moves_on(bench: Bench) -> None:
    scheduled_at = bench.now().replace(microsecond=0) - timedelta(seconds=2)
    job = bench.job(scheduled_at, schedule={"everySec": 60, "anchor": scheduled_at.isoformat()})
    done = fire_all(bench)
    assert [run.key.job_id for run in done.runs] == [job]
    assert bench.runs(job, "scheduled_at, status, attempt, origin") == [
        (scheduled_at, "queued", 1, "schedule")
    ]
    assert bench.triggers(job) == [(scheduled_at + MINUTE, "schedule")]
    assert fire_all(bench).runs == []


def test_trigger_does_not_fire_before_the_database_clock_reaches_it(bench: Bench) -> None:
    scheduled_at = bench.now() + timedelta(hours=1)
    job = bench.job(scheduled_at, schedule="@hourly")
    look = look_ahead(bench.conn, bench.plans, list(bench.owned), 7200.0)
    assert [(due.partition, due.count) for due in look.due] == [(partition_of(job), 1)]
    assert look.due[0].fire_at >= scheduled_at
    assert look.due[0].fire_at - scheduled_at < timedelta(milliseconds=125)
    assert fire_all(bench).runs == []
    assert bench.runs(job) == []


def test_one_off_leaves_no_trigger(bench: Bench) -> None:
    scheduled_at = bench.now() - timedelta(seconds=1)
    job = bench.job(scheduled_at, schedule={"at": scheduled_at.isoformat()})
    assert len(fire_all(bench).runs) == 1
    assert bench.triggers(job) == []


def test_two_scheduled_times_of_one_job_never_make_one_run_twice(bench: Bench) -> None:
    scheduled_at = bench.now() - timedelta(seconds=2)
    job = bench.job(scheduled_at, schedule={"everySec": 60, "anchor": scheduled_at.isoformat()})
    fire_all(bench)
    bench.conn.execute("UPDATE triggers SET fire_at = %s, scheduled_at = %s", (scheduled_at, scheduled_at))
    assert fire_all(bench).runs == []
    assert len(bench.runs(job)) == 1
    assert bench.triggers(job) == [(scheduled_at + MINUTE, "schedule")]


def test_trigger_of_an_older_version_is_dropped(bench: Bench) -> None:
    job = due_job(bench)
    bench.conn.execute("UPDATE jobs SET version = 2")
    done = fire_all(bench)
    assert (done.runs, done.stale) == ([], 1)
    assert bench.runs(job) == []


def test_trigger_of_a_newer_version_is_left_for_the_next_look(bench: Bench) -> None:
    """As when an edit commits between the statement's snapshot and its row lock."""
    job = due_job(bench)
    bench.conn.execute("UPDATE triggers SET job_version = 2")
    done = fire_all(bench)
    assert (done.runs, done.stale) == ([], 0)
    assert len(bench.triggers(job)) == 1


@pytest.mark.parametrize("column", ["paused = true", "deleted_at = clock_timestamp()"])
def test_paused_or_deleted_job_does_not_fire(bench: Bench, column: str) -> None:
    job = due_job(bench)
    bench.conn.execute(f"UPDATE jobs SET {column}")
    assert fire_all(bench).runs == []
    assert bench.runs(job) == []


def test_stale_epoch_changes_nothing(bench: Bench) -> None:
    job = due_job(bench)
    partitions.acquire(bench.conn, [partition_of(job)], "another")
    done = fire_all(bench)
    assert done.fenced == [partition_of(job)]
    assert done.runs == []
    assert bench.runs(job) == []


def test_epoch_is_new_even_to_a_database_that_has_forgotten_the_last(bench: Bench) -> None:
    job = due_job(bench)
    partition = partition_of(job)
    kept = bench.owned[partition]
    stale = bench.take(partition, node="of a future that never was")
    # Restored.
    bench.conn.execute("UPDATE partitions SET epoch = %s WHERE partition_id = %s", (kept, partition))
    partitions.acquire(bench.conn, [partition], "another")
    assert stale == bench.owned
    done = fire_all(bench)
    assert (done.fenced, done.runs) == ([partition], [])


def test_takeover_waits_for_the_firing_transaction_and_sees_its_runs(bench: Bench, database_url: str) -> None:
    job = due_job(bench)

    def take_over() -> list[UUID]:
        with connect(database_url) as other:
            partitions.acquire(other, [partition_of(job)], "another")
            return [run.job_id for run in partitions.unpublished(other, partition_of(job)).runs]

    assert after_commit(bench.conn, lambda: fire_all(bench), take_over) == [job]


def test_locked_trigger_is_skipped_and_fired_after_the_edit(bench: Bench, database_url: str) -> None:
    job = due_job(bench)
    with connect(database_url, autocommit=False) as editor:
        editor.execute("SELECT FROM triggers FOR UPDATE")
        assert fire_all(bench).runs == []
        editor.commit()
    assert len(fire_all(bench).runs) == 1
    assert len(bench.runs(job)) == 1


def test_retry_is_sent_with_the_attempt_of_its_trigger(bench: Bench) -> None:
    job = bench.job()
    scheduled_at = bench.now()
    _insert_run(bench, job, scheduled_at, "scheduled", attempt=1)
    _run_trigger(bench, job, scheduled_at, attempt=2)
    done = fire_all(bench)
    assert [(run.job_id, run.attempt) for run in done.runs] == [(job, 2)]
    assert bench.runs(job, "status, attempt") == [("queued", 2)]
    assert bench.triggers(job) == []


def test_cancelled_run_is_not_sent_by_its_trigger(bench: Bench) -> None:
    job = bench.job()
    scheduled_at = bench.now()
    _insert_run(bench, job, scheduled_at, "cancelled", attempt=1)
    _run_trigger(bench, job, scheduled_at, attempt=2)
    assert fire_all(bench).runs == []
    assert bench.triggers(job) == []


def test_takeover_publishes_only_runs_beyond_the_watermark(bench: Bench) -> None:
    first = due_job(bench)
    partition = partition_of(first)
    done = fire_all(bench)
    assert len(partitions.unpublished(bench.conn, partition).runs) == 1
    marks = {partition: (bench.owned[partition], done.fired_at)}
    assert partitions.set_watermarks(bench.conn, marks) == set()
    assert partitions.unpublished(bench.conn, partition).runs == []
    stale = {partition: (bench.owned[partition] - 1, done.fired_at)}
    assert partitions.set_watermarks(bench.conn, stale) == {partition}


def test_unpublished_runs_come_in_pages(bench: Bench) -> None:
    job = bench.job()
    base = bench.now()
    for n in range(7):
        _insert_run(bench, job, base + timedelta(seconds=n), "queued", attempt=1)
    seen, after = [], None
    while True:
        page = partitions.unpublished(bench.conn, partition_of(job), after, limit=3)
        seen += page.runs
        after = page.after
        if after is None:
            break
    assert len(seen) == len({run.run_id for run in seen}) == 7


def test_jitter_in_sql_is_jitter_in_python(bench: Bench) -> None:
    jitter = timedelta(seconds=90)
    for n in range(50):
        job, scheduled_at = uuid4(), bench.now() + timedelta(seconds=37 * n)
        expected = schedules.jitter_for(job, scheduled_at, jitter)
        row = bench.conn.execute("SELECT jitter_of(%s, %s, 90000000)", (job, scheduled_at)).fetchone()
        assert row == (expected,)


def test_trigger_moves_on_to_the_scheduled_time_plus_jitter(bench: Bench) -> None:
    scheduled_at = bench.now().replace(microsecond=0) - timedelta(seconds=2)
    job = bench.job(
        scheduled_at, schedule={"everySec": 60, "anchor": scheduled_at.isoformat(), "jitter": "30s"}
    )
    fire_all(bench)
    expected = scheduled_at + MINUTE + schedules.jitter_for(job, scheduled_at + MINUTE, timedelta(seconds=30))
    assert bench.triggers(job, "scheduled_at, fire_at") == [(scheduled_at + MINUTE, expected)]


@pytest.mark.slow
def test_many_jobs_of_one_spec_fire_in_one_statement(bench: Bench) -> None:
    scheduled_at = bench.now().replace(microsecond=0) - timedelta(seconds=1)
    schedule = {"everySec": 60, "anchor": scheduled_at.isoformat()}
    jobs = [bench.job(scheduled_at, schedule=schedule) for _ in range(200)]
    done = fire_all(bench)
    assert {run.job_id for run in done.runs} == set(jobs)
    assert {run.job_name for run in done.runs} == {f"job-{n + 1}" for n in range(200)}


def _insert_run(bench: Bench, job: Any, scheduled_at: datetime, status: str, *, attempt: int) -> None:
    bench.conn.execute(
        f"INSERT INTO runs (partition_id, job_id, scheduled_at, {STATE_COLUMNS}, origin, attempt, job_version, tier,"
        f" task_kind, fired_at) VALUES (%s, %s, %s, {state_values(status)}, 'manual', %s, 1, 'default', 'http', now())",
        (partition_of(job), job, scheduled_at, attempt),
    )


def _run_trigger(bench: Bench, job: Any, scheduled_at: datetime, *, attempt: int) -> None:
    bench.conn.execute(
        "INSERT INTO triggers (partition_id, fire_at, job_id, scheduled_at, kind, job_version, attempt)"
        " VALUES (%s, clock_timestamp(), %s, %s, 'run', 1, %s)",
        (partition_of(job), job, scheduled_at, attempt),
    )


def test_spec_that_cannot_be_read_stops_only_its_own_jobs(bench: Bench) -> None:
    scheduled_at = bench.now() - timedelta(seconds=1)
    broken = bench.job(scheduled_at, schedule="@hourly")
    bench.conn.execute('UPDATE specs SET spec = \'{"schedule": {"cron": "of another age"}}\'')
    sound = due_job(bench)
    assert [run.job_id for run in fire_all(bench).runs] == [sound]
    assert bench.runs(broken) == []
    assert len(bench.triggers(broken)) == 1


def test_database_computes_the_longest_jitter(bench: Bench) -> None:
    job, times = UUID(int=7), [datetime(2027, 3, 1, hour, tzinfo=UTC) for hour in range(24)]
    statement = "SELECT jitter_of(%s, at, %s) FROM unnest(%s::timestamptz[]) AS at"
    delays = bench.conn.execute(statement, (job, MAX_JITTER // timedelta(microseconds=1), times)).fetchall()
    assert delays == [(jitter_for(job, at, MAX_JITTER),) for at in times]


def test_batch_prepares_only_the_plans_of_its_partitions(bench: Bench) -> None:
    at = bench.now() - timedelta(seconds=1)
    jobs = [bench.job(at, schedule={"everySec": 3600 + n, "anchor": at.isoformat()}) for n in range(20)]
    look_ahead(bench.conn, bench.plans, list(bench.owned), 5.0)
    partition = partition_of(jobs[0])
    with patch.object(firing, "_plan_arrays", wraps=firing._plan_arrays) as plan_arrays:
        result = fire(bench.conn, bench.plans, {partition: bench.owned[partition]}, limit=100)
    assert {run.job_id for run in result.runs} == {job for job in jobs if partition_of(job) == partition}
    assert [len(call.args[0]) for call in plan_arrays.call_args_list] == [len(result.runs)]


@pytest.mark.slow
@pytest.mark.parametrize("overlap", ["allow", "skip"])
@pytest.mark.parametrize("has_looked_ahead", [True, False])
def test_next_time_is_reported_only_for_the_partition_of_its_job(
    bench: Bench, overlap: str, has_looked_ahead: bool
) -> None:
    at = bench.now() - timedelta(seconds=1)
    next_times = set()
    for seconds in range(600, 605):
        job = bench.job(at, schedule={"everySec": seconds, "anchor": at.isoformat()}, concurrency=overlap)
        next_times.add((partition_of(job), at + timedelta(seconds=seconds)))
    if has_looked_ahead:
        look_ahead(bench.conn, bench.plans, list(bench.owned), 5.0)
    result = fire(bench.conn, bench.plans, bench.owned, limit=100, horizon=3600)
    assert sorted((due.partition, due.fire_at) for due in result.next_due) == sorted(next_times)


SCHEDULE_OBSTACLES = (
    "UPDATE triggers SET fire_at = now() + interval '1 hour' WHERE job_id = %s",
    "UPDATE jobs SET version = 2 WHERE job_id = %s",
    "UPDATE jobs SET paused = true WHERE job_id = %s",
    "UPDATE jobs SET deleted_at = now() WHERE job_id = %s",
    "INSERT INTO runs (partition_id, job_id, scheduled_at, finished_at, status, origin, job_version, tier, task_kind)"
    " SELECT partition_id, job_id, scheduled_at, now(), 'succeeded', 'manual', 1, 'default', 'http' FROM triggers"
    " WHERE job_id = %s",
)


@pytest.mark.slow
@pytest.mark.parametrize("path", ["plain", "idle", "overlap", "upstream"])
def test_batch_fires_only_due_unlocked_and_current_schedules(
    bench: Bench, database_url: str, path: str
) -> None:
    """Each path inserts runs with its own statement; `idle` needs triggers that a look-ahead has read."""
    at = bench.now() - timedelta(seconds=1)
    schedule = {"every": "1h", "anchor": at.isoformat()}
    free, locked, *others = (
        bench.job(at, schedule=schedule, concurrency="allow" if path == "plain" else "skip")
        for _ in range(2 + len(SCHEDULE_OBSTACLES))
    )
    if path == "upstream":
        bench.conn.execute("""UPDATE jobs SET extras = '{"after": {"jobs": ["extract"]}}'""")
    if path == "idle":
        look_ahead(bench.conn, bench.plans, list(bench.owned), 5.0)
    for statement, job in zip(SCHEDULE_OBSTACLES, others, strict=True):
        bench.conn.execute(statement, (job,))
    _fire_with_locked_trigger(bench, database_url, locked)
    created = bench.conn.execute("SELECT job_id, status FROM runs WHERE origin = 'schedule'").fetchall()
    assert created == [(free, "scheduled" if path == "upstream" else "queued")]
    waits = bench.conn.execute("SELECT job_id FROM upstream_waits").fetchall()
    assert waits == ([(free,)] if path == "upstream" else [])
    assert bench.triggers(free) == [(at + 60 * MINUTE, "schedule")]


def test_batch_sends_only_due_unlocked_triggers_of_the_next_attempt(bench: Bench, database_url: str) -> None:
    at = bench.now()
    free, *others = jobs = [bench.job() for _ in range(5)]
    locked, early, repeated, outdated = others
    for job in jobs:
        _insert_run(bench, job, at, "scheduled", attempt=2)
        _run_trigger(bench, job, at, attempt={repeated: 2, outdated: 1}.get(job, 3))
    bench.conn.execute("UPDATE triggers SET fire_at = now() + interval '1 hour' WHERE job_id = %s", (early,))
    _fire_with_locked_trigger(bench, database_url, locked)
    assert bench.runs(free, "status, attempt") == [("queued", 3)]
    assert [bench.runs(job, "status, attempt") for job in others] == [[("scheduled", 2)]] * 4
    assert [len(bench.triggers(job)) for job in jobs] == [0, 1, 1, 0, 0]


def _fire_with_locked_trigger(bench: Bench, database_url: str, job: UUID) -> None:
    bench.conn.execute("SET lock_timeout = '1s'")
    with connect(database_url) as editor, editor.transaction():
        editor.execute("SELECT FROM triggers WHERE job_id = %s FOR UPDATE", (job,))
        fire_all(bench)


def test_overlap_policy_applies_in_a_batch_with_other_jobs(bench: Bench) -> None:
    at = bench.now() - timedelta(seconds=1)
    schedule = {"every": "1h", "anchor": at.isoformat()}
    plain, skipping = (bench.job(at, schedule=schedule, concurrency=name) for name in ("allow", "skip"))
    _insert_run(bench, skipping, at - MINUTE, "running", attempt=1)
    bench.conn.execute("UPDATE runs SET started_at = scheduled_at, attempt_started_at = scheduled_at")
    for job in (plain, skipping):
        _insert_run(bench, job, at + MINUTE, "scheduled", attempt=0)
        _run_trigger(bench, job, at + MINUTE, attempt=1)
    bench.conn.execute(
        "UPDATE runs SET created_at = scheduled_at"
    )  # otherwise their times count as requested
    for name in ("runs", "triggers"):
        bench.conn.execute(f"UPDATE {name} SET limited = true WHERE job_id = %s", (skipping,))
    fire_all(bench)
    assert bench.runs(plain, "status") == [("queued",)] * 2
    assert bench.runs(skipping, "status") == [("running",), ("skipped",), ("skipped",)]
