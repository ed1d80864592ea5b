"""A lost lease costs an attempt, never the run; a live one is left alone."""

from __future__ import annotations

import asyncio
from datetime import datetime, timedelta
from uuid import UUID, uuid4

import pytest
from psycopg import Connection

from tests.platform.store.calls import after_commit
from tests.support.builder import Bench
from tests.support.databases import scalar
from tests.support.query_plans import nodes
from tests.support.run_states import set_status
from tocsin.clock import to_micros
from tocsin.ids import RunKey, partition_of
from tocsin.store.attempts import leases, reaping, sql
from tocsin.store.attempts.reaping import PAGE, ReapResult, reap
from tocsin.store.attempts.records import Lease
from tocsin.store.shards import async_connections, connect
from tocsin.store.shards.arrays import key_arguments
from tocsin.store.shards.day_ranges import Days
from tocsin.store.transitions import queueing
from tocsin.store.triggers import partitions


def running(
    bench: Bench, job: UUID, *, lease: float, attempt: int = 1, deadline: float = 300, limited: bool = False,
    cancel: bool = False, at: datetime | None = None,
) -> datetime:  # fmt: skip
    """A running run whose lease ends in `lease` seconds and whose deadline is in `deadline` seconds."""
    scheduled_at = at or bench.now()
    now = bench.now()
    bench.conn.execute(
        "INSERT INTO runs (partition_id, job_id, scheduled_at, status, origin, attempt, job_version, tier,"
        " task_kind, limited, cancel_requested, fired_at, attempt_started_at, started_at, lease_owner, lease_token,"
        " lease_expires_at, deadline_at) VALUES (%s, %s, %s, 'running', 'schedule', %s, 1, 'default', 'http', %s, %s,"
        " clock_timestamp(), clock_timestamp(), clock_timestamp(), 'w1', %s, %s, %s)",
        (
            partition_of(job), job, scheduled_at, attempt, limited, cancel, uuid4(),
            now + timedelta(seconds=lease), now + timedelta(seconds=deadline),
        ),
    )  # fmt: skip
    return scheduled_at


def waiting(bench: Bench, job: UUID, scheduled_at: datetime) -> None:
    bench.conn.execute(
        "INSERT INTO runs (partition_id, job_id, scheduled_at, status, origin, job_version, tier, task_kind, limited)"
        " VALUES (%s, %s, %s, 'waiting', 'schedule', 1, 'default', 'http', true)",
        (partition_of(job), job, scheduled_at),
    )


def sweep(conn: Connection, owned: partitions.Owned, *, older_than: float) -> ReapResult:
    """Do what the sweeper and the firing thread do with unclaimed runs."""
    return reaping.republish(
        conn, owned, reaping.unclaimed(conn, owned, older_than=older_than), older_than=older_than
    )


def test_expired_lease_is_sent_again_with_the_attempt_raised(bench: Bench) -> None:
    job = bench.job()
    running(bench, job, lease=-1)
    done = reap(bench.conn, bench.owned)
    assert [(run.job_id, run.attempt) for run in done.runs] == [(job, 2)]
    assert bench.runs(job, "status, attempt, lease_token, reason") == [("queued", 2, None, "lease_expired")]
    history = bench.conn.execute("SELECT attempt, reason, lease_owner FROM attempts").fetchall()
    assert history == [(1, "lease_expired", "w1")]
    assert [run.attempt for run in partitions.unpublished(bench.conn, partition_of(job)).runs] == [2]


def test_run_of_a_release_is_published_again_to_its_queue(bench: Bench) -> None:
    job = bench.job()
    running(bench, job, lease=-1)
    bench.conn.execute("UPDATE runs SET release = 'v2'")
    assert [run.pool for run in reap(bench.conn, bench.owned).runs] == ["default@v2"]
    assert [run.pool for run in partitions.unpublished(bench.conn, partition_of(job)).runs] == ["default@v2"]


def test_live_lease_is_left_alone(bench: Bench) -> None:
    job = bench.job()
    running(bench, job, lease=3600)
    assert reap(bench.conn, bench.owned) == ReapResult(), "not even the partition is locked"
    assert bench.runs(job, "status, attempt") == [("running", 1)]


@pytest.mark.parametrize(("deadline", "reason"), [(300, "lease_expired"), (-1, "timeout")])
def test_last_attempt_fails_the_run(bench: Bench, deadline: float, reason: str) -> None:
    job = bench.job(retryPolicy={"maxAttempts": 2})
    running(bench, job, lease=-1, attempt=2, deadline=deadline)
    done = reap(bench.conn, bench.owned)
    assert (done.runs, done.failed) == ([], 1)
    assert bench.runs(job, "status, attempt, reason, finished_at IS NULL") == [("failed", 2, reason, False)]


def test_cancelled_run_whose_worker_died_ends_cancelled(bench: Bench) -> None:
    job = bench.job()
    running(bench, job, lease=-1, cancel=True)
    assert reap(bench.conn, bench.owned).cancelled == 1
    assert bench.runs(job, "status, reason") == [("cancelled", "cancelled")]


def test_stale_epoch_reaps_nothing(bench: Bench) -> None:
    job = bench.job()
    running(bench, job, lease=-1)
    partitions.acquire(bench.conn, [partition_of(job)], "another")
    done = reap(bench.conn, bench.owned)
    assert (done.runs, done.fenced) == ([], [partition_of(job)])
    assert bench.runs(job, "status") == [("running",)]


def test_limited_run_that_fails_releases_the_next(bench: Bench) -> None:
    job = bench.job(retryPolicy={"maxAttempts": 1}, concurrency="queue")
    first = running(bench, job, lease=-1, limited=True)
    for seconds in (1, 2):
        waiting(bench, job, first + timedelta(seconds=seconds))
    assert reap(bench.conn, bench.owned).released == 1
    assert reaping.release_stuck(bench.conn, bench.owned) == 0
    assert bench.triggers(job) == [(first + timedelta(seconds=1), "run")]


def test_run_that_nobody_claims_is_published_again(bench: Bench) -> None:
    job = bench.job()
    running(bench, job, lease=60)
    bench.conn.execute(f"{set_status('queued')}, fired_at = clock_timestamp() - interval '10 minutes'")
    assert sweep(bench.conn, bench.owned, older_than=900).runs == []
    assert [run.attempt for run in sweep(bench.conn, bench.owned, older_than=300).runs] == [1]
    assert sweep(bench.conn, bench.owned, older_than=300).runs == []
    assert bench.runs(job, "clock_timestamp() - fired_at > '10 minutes'") == [(True,)]


def test_queue_without_workers_gets_no_further_copies(bench: Bench) -> None:
    running(bench, bench.job(), lease=60)
    bench.conn.execute(f"{set_status('queued')}, task_kind = 'workflow', release = 'shop-1'")
    keys = reaping.unclaimed(bench.conn, bench.owned, older_than=-3600)
    counts = [
        len(reaping.republish(bench.conn, bench.owned, keys, older_than=-3600, served=[queue]).runs)
        for queue in ("workflow/default/default", "workflow/default/default@shop-1")
    ]
    assert counts == [0, 1]


def test_heartbeat_between_the_look_and_the_update_wins(bench: Bench, database_url: str) -> None:
    """The update repeats the condition: a lease renewed, or taken anew, after the look is left alone."""
    job = bench.job()
    scheduled_at = running(bench, job, lease=-1)
    row = bench.conn.execute("SELECT lease_token FROM runs").fetchone()
    bench.conn.execute("UPDATE runs SET lease_expires_at = clock_timestamp() + interval '1 hour'")
    args = {
        "partitions": [partition_of(job)],
        "jobs": [job],
        "scheduled_times": [scheduled_at],
        "tokens": [row[0]],
    }
    assert (
        bench.conn.execute(
            Days.of([scheduled_at]).bind(sql.LOCK_EXPIRED), {**args, "now": bench.now()}
        ).fetchall()
        == []
    )
    bench.conn.execute("UPDATE runs SET lease_expires_at = '2020-01-01', lease_token = gen_random_uuid()")
    assert (
        bench.conn.execute(
            Days.of([scheduled_at]).bind(sql.LOCK_EXPIRED), {**args, "now": bench.now()}
        ).fetchall()
        == []
    )
    assert bench.runs(job, "status, attempt") == [("running", 1)]


def test_what_waits_for_its_turn_loses_no_attempt_with_its_worker(bench: Bench, database_url: str) -> None:
    """After two dead workers only a run that had started can have killed the third one."""
    job = bench.job()
    key = RunKey(job, to_micros(running(bench, job, lease=-1)))

    async def claim(attempt: int, *, starts: bool) -> bool:
        async with await async_connections.connect(database_url) as conn:
            run_lease = Lease(key=key, attempt=attempt, token=uuid4())
            taken = await leases.claim(conn, [run_lease], owner="w", lease=timedelta(seconds=-1))
            return taken[key].is_poison and (not starts or await leases.start_poison_run(conn, run_lease))

    def reaped() -> list[int]:
        return [run.attempt for run in reap(bench.conn, bench.owned).runs]

    assert reaped() == [2]
    assert not asyncio.run(claim(2, starts=False))
    assert reaped() == [3]
    for _ in range(2):
        assert asyncio.run(claim(3, starts=False))
        assert reaped() == [3]
    assert asyncio.run(claim(3, starts=True))
    assert reaped() == []
    assert bench.runs(job, "status, attempt, reason") == [("failed", 3, "lease_expired")]
    assert bench.conn.execute("SELECT attempt FROM attempts ORDER BY attempt").fetchall() == [(1,), (2,)]


def test_waiting_run_is_not_released_while_its_job_is_at_its_limit(bench: Bench) -> None:
    job = bench.job(concurrency="queue")
    waiting(bench, job, running(bench, job, lease=-1, limited=True) + timedelta(seconds=1))
    result = reap(bench.conn, bench.owned)
    assert (len(result.runs), result.released, bench.triggers(job)) == (1, 0, [])


def test_reaper_waits_for_the_lock_of_a_job_with_an_overlap_policy(bench: Bench, database_url: str) -> None:
    job = bench.job(retryPolicy={"maxAttempts": 1}, concurrency="queue")
    running(bench, job, lease=-1, limited=True)
    with connect(database_url) as other:
        result = after_commit(
            other, "SELECT FROM jobs FOR NO KEY UPDATE", lambda: reap(bench.conn, bench.owned)
        )
    assert result.failed == 1


def test_locked_runs_are_left_for_the_next_round(bench: Bench, database_url: str) -> None:
    job = bench.job()
    running(bench, job, lease=-1)
    bench.conn.execute("SET lock_timeout = '1s'")
    with connect(database_url) as worker:
        for requeue in (reap, lambda conn, owned: sweep(conn, owned, older_than=-3600)):
            with worker.transaction():
                worker.execute("SELECT FROM runs FOR NO KEY UPDATE")
                assert requeue(bench.conn, bench.owned).runs == []
            assert len(requeue(bench.conn, bench.owned).runs) == 1


def test_sweep_publishes_only_queued_runs_of_owned_partitions(bench: Bench) -> None:
    job = bench.job()
    running(bench, job, lease=3600)
    assert sweep(bench.conn, bench.owned, older_than=-3600).runs == []
    bench.conn.execute(set_status("queued"))
    partitions.acquire(bench.conn, [partition_of(job)], "another")
    result = sweep(bench.conn, bench.owned, older_than=-3600)
    assert (result.runs, result.fenced) == ([], [partition_of(job)])


@pytest.mark.slow
def test_sweep_reads_few_rows_for_each_run_of_a_fan_out(bench: Bench) -> None:
    job = bench.job()
    for _ in range(600):
        running(bench, bench.job(), lease=3600)
    bench.conn.execute(
        "INSERT INTO runs (partition_id, job_id, scheduled_at, status, origin, attempt, job_version, tier, task_kind,"
        " fired_at) SELECT %s, %s, now() + n * interval '1 microsecond', 'queued', origin, 1, 1, tier, task_kind,"
        " now() - interval '1 hour' FROM (SELECT * FROM runs LIMIT 1) r, generate_series(1, 10000) n",
        (partition_of(job), job),
    )
    day = scalar(bench.conn, "SELECT tableoid::regclass::text FROM runs WHERE status = 'queued' LIMIT 1")
    bench.conn.execute(f"ANALYZE jobs, {day}")
    keys = reaping.unclaimed(bench.conn, bench.owned, older_than=300)
    args = key_arguments(keys) | {"now": bench.now(), "age": timedelta(minutes=5)}
    statement = Days.of_keys(keys).bind(queueing.REPUBLISH)
    plan = bench.conn.execute(f"EXPLAIN (ANALYZE, FORMAT JSON) {statement}", args).fetchone()[0][0]["Plan"]
    assert plan["Actual Rows"] == PAGE
    assert max(node["Actual Rows"] * node["Actual Loops"] for node in nodes(plan)) < 20_000
