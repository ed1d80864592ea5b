"""Lease statements: competing claims, lost leases, and the state after a finish."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from datetime import timedelta
from functools import partial
from typing import Any
from uuid import uuid4

import psycopg
import pytest
from msgspec.structs import replace

from tests.platform.store.calls import after_commit, as_worker, blocking
from tests.support import manual_runs
from tests.support.patience import PATIENCE, eventually
from tests.support.run_states import set_status
from tests.support.table import Table
from tocsin.ids import RunKey
from tocsin.model.status import Reason, RunStatus
from tocsin.store.attempts import leases
from tocsin.store.attempts import results as attempt_results
from tocsin.store.attempts.records import Claimed, Ending, Lease, Result
from tocsin.store.runs.manual import key_of
from tocsin.store.runs.output import Output
from tocsin.store.shards import async_connections, connect
from tocsin.store.shards.async_connections import Connection

pytestmark = pytest.mark.gate

LEASE = timedelta(seconds=30)
Call = Callable[[Callable[[Connection], Awaitable[Any]]], Any]


@pytest.fixture
def call(database_url: str) -> Call:
    """Runs a coroutine with a connection of its own."""

    def run(work: Callable[[Connection], Awaitable[Any]]) -> Any:
        async def main() -> Any:
            async with await async_connections.connect(database_url) as conn:
                return await work(conn)

        return asyncio.run(main())

    return run


def ask(key: RunKey, attempt: int = 1) -> Lease:
    return Lease(key=key, attempt=attempt, token=uuid4())


def take(call: Call, *wanted: Lease, owner: str = "w") -> dict[RunKey, Claimed]:
    return call(lambda conn: leases.claim(conn, wanted, owner=owner, lease=LEASE))


def ends(claimed: Claimed, ending: Ending, **more: Any) -> Result:
    return Result(lease=claimed.lease, blocks_others=claimed.blocks_others, ending=ending, **more)


def end(call: Call, *results: Result) -> dict[RunKey, RunStatus]:
    return call(lambda conn: attempt_results.finish(conn, results))


def claim_one(call: Call, table: Table, **job: Any) -> Claimed:
    key = table.run(table.job(**job))
    return take(call, ask(key))[key]


def test_claim_takes_the_run_and_brings_what_it_needs(call: Call, table: Table) -> None:
    schedule = {"cron": "0 2 * * *", "timeZone": "Asia/Tokyo"}
    job = table.job("http://t/", timeoutSec=7, retryPolicy={"maxAttempts": 5}, schedule=schedule)
    key = table.run(job, back=3)
    claimed = take(call, ask(key), owner="me")[key]
    assert claimed.task["http"]["url"] == "http://t/"
    assert claimed.retry_policy["maxAttempts"] == 5
    assert (claimed.timeout, claimed.blocks_others, claimed.cancel_requested) == (7.0, False, False)
    assert 3 <= claimed.lateness < 10
    assert claimed.time_zone == "Asia/Tokyo"
    status, owner, token, lease, timeout, first = table.read(
        key,
        "status, lease_owner, lease_token, lease_expires_at - attempt_started_at,"
        " deadline_at - attempt_started_at, started_at = attempt_started_at",
    )
    assert (status, owner, token, lease) == ("running", "me", claimed.lease.token, LEASE)
    assert (timeout, first) == (timedelta(seconds=7), True)


def test_first_start_stays_over_a_retry(call: Call, table: Table) -> None:
    claimed = claim_one(call, table)
    end(call, ends(claimed, Ending.RETRY, reason=Reason.TIMEOUT))
    table.send_due([claimed.lease.key])
    take(call, ask(claimed.lease.key, 2))
    assert table.read(claimed.lease.key, "attempt, started_at < attempt_started_at") == (2, True)


def test_attempt_in_progress_does_not_show_the_failure_before_it(call: Call, table: Table) -> None:
    claimed = claim_one(call, table)
    end(call, ends(claimed, Ending.RETRY, reason=Reason.HTTP_STATUS, error="no", http_status=500))
    assert table.read(claimed.lease.key, "reason, error, http_status") == ("http_status", "no", 500)
    table.send_due([claimed.lease.key])
    take(call, ask(claimed.lease.key, 2))
    assert table.read(claimed.lease.key, "reason, error, http_status") == (None, None, None)
    assert table.attempts(claimed.lease.key) == [(1, "http_status")]


@pytest.mark.slow
@pytest.mark.parametrize("status", ["scheduled", "waiting", "running", "succeeded", "cancelled"])
def test_only_a_queued_run_can_be_claimed(call: Call, table: Table, status: str) -> None:
    key = table.run(table.job(), status=status)
    assert take(call, ask(key)) == {}
    assert table.read(key) == status


@pytest.mark.parametrize("attempt", [1, 3])
def test_only_the_attempt_of_the_message_can_be_claimed(call: Call, table: Table, attempt: int) -> None:
    key = table.run(table.job(), attempt=2)
    assert take(call, ask(key, attempt)) == {}


def test_claim_that_was_not_heard_of_can_be_repeated_with_its_token(call: Call, table: Table) -> None:
    key = table.run(table.job())
    lease = ask(key)
    assert take(call, lease)
    assert take(call, lease)
    assert take(call, ask(key)) == {}


def test_one_of_many_claimers_wins_each_run(call: Call, table: Table, database_url: str) -> None:
    job = table.job()
    keys = [table.run(job, back=n) for n in range(40)]

    async def race(n: int) -> dict[RunKey, Claimed]:
        async with await async_connections.connect(database_url) as conn:
            requests = [ask(key) for key in (keys if n % 2 else reversed(keys))]  # both orders: no deadlock
            return await leases.claim(conn, requests, owner=f"w{n}", lease=LEASE)

    async def main() -> list[dict[RunKey, Claimed]]:
        return await asyncio.gather(*(race(n) for n in range(8)))

    won = [claimed for taken in asyncio.run(main()) for claimed in taken.values()]
    assert sorted(claimed.lease.key for claimed in won) == sorted(keys)
    for claimed in won:
        assert table.read(claimed.lease.key, "lease_token") == claimed.lease.token


@pytest.mark.slow
def test_claimers_with_the_same_messages_in_other_orders_do_not_deadlock(
    call: Call, table: Table, database_url: str
) -> None:
    """Both meet at a locked run in the middle, with all before it, in their order, locked already."""
    job = table.job()
    keys = [table.run(job, back=9 - n) for n in range(9)]
    # In a table this small the planner reads all of it, in an order of its own.
    table.conn.execute(
        "INSERT INTO runs (partition_id, job_id, scheduled_at, finished_at, status, origin, job_version, tier, task_kind)"
        " SELECT n % 1024, gen_random_uuid(), clock_timestamp(), now(), 'succeeded', 'manual', 1, 'default', 'http'"
        " FROM generate_series(1, 20000) n"
    )
    table.conn.execute("ANALYZE")

    async def claim(conn: Connection, order: list[RunKey]) -> int:
        return len(await leases.claim(conn, [ask(key) for key in order], owner="w", lease=LEASE))

    async def main() -> list[int]:
        async with (
            await async_connections.connect(database_url) as first_conn,
            await async_connections.connect(database_url) as second_conn,
        ):
            with table.conn.transaction():
                middle = (job, keys[4].scheduled_at)
                table.conn.execute(
                    "SELECT FROM runs WHERE job_id = %s AND scheduled_at = %s FOR UPDATE", middle
                )
                works = [
                    asyncio.ensure_future(claim(first_conn, keys)),
                    asyncio.ensure_future(claim(second_conn, keys[::-1])),
                ]
                for conn in (first_conn, second_conn):
                    await blocked(table, conn)
            return await asyncio.gather(*works)

    assert sorted(asyncio.run(main())) == [0, 9]


async def blocked(table: Table, conn: Connection) -> None:
    """Poll until the connection waits for a lock; the database sends no notification for that."""
    question = "SELECT cardinality(pg_blocking_pids(%s))"
    while table.conn.execute(question, (conn.info.backend_pid,)).fetchone() == (0,):  # noqa: ASYNC110
        await asyncio.sleep(0)  # noqa: TID251  # yields to the loop


def test_lost_lease_never_overwrites(call: Call, table: Table) -> None:
    """200 runs that were reaped and claimed again, told by their first holder that they ended."""
    job = table.job()
    keys = [table.run(job, back=n) for n in range(200)]
    first = take(call, *(ask(key) for key in keys))
    table.conn.execute(
        "UPDATE runs SET status = 'queued', attempt = 2, lease_token = NULL, lease_expires_at = NULL"
    )
    second = take(call, *(ask(key, 2) for key in keys), owner="other")
    assert len(first) == len(second) == 200
    before = table.conn.execute("SELECT runs::text FROM runs ORDER BY scheduled_at").fetchall()
    endings = [Ending.SUCCEEDED, Ending.FAILED, Ending.CANCELLED, Ending.RETRY]
    stale = [ends(claimed, endings[n % 4]) for n, claimed in enumerate(first.values())]
    assert end(call, *stale) == {}
    # The right attempt with an old token fails too, as does the right token with an old attempt.
    for lease in (
        Lease(key=keys[0], attempt=2, token=uuid4()),
        Lease(key=keys[0], attempt=1, token=second[keys[0]].lease.token),
    ):
        assert end(call, replace(stale[0], lease=lease)) == {}
    assert table.conn.execute("SELECT runs::text FROM runs ORDER BY scheduled_at").fetchall() == before
    for name in ("triggers", "attempts", "run_outputs"):
        assert table.conn.execute(f"SELECT count(*) FROM {name}").fetchone() == (0,)


def test_heartbeat_renews_up_to_the_deadline_and_tells_what_is_lost_or_cancelled(
    call: Call, table: Table
) -> None:
    long, short = claim_one(call, table, timeoutSec=600), claim_one(call, table, timeoutSec=2)
    gone, cancelled = claim_one(call, table), claim_one(call, table)
    table.conn.execute(
        "UPDATE runs SET lease_token = gen_random_uuid() WHERE job_id = %s", (gone.lease.key.job_id,)
    )
    table.conn.execute(
        "UPDATE runs SET cancel_requested = true WHERE job_id = %s", (cancelled.lease.key.job_id,)
    )
    held = [c.lease for c in (long, short, gone, cancelled)]
    alive = call(lambda conn: leases.heartbeat(conn, held, lease=timedelta(seconds=90)))
    assert alive == {long.lease.key: False, short.lease.key: False, cancelled.lease.key: True}
    left = "extract(epoch FROM lease_expires_at - clock_timestamp())::float8"
    assert 80 < table.read(long.lease.key, left) <= 90
    assert table.read(short.lease.key, "lease_expires_at - deadline_at") == leases.DEADLINE_GRACE


def test_success_is_final_and_keeps_the_output(call: Call, table: Table) -> None:
    claimed = claim_one(call, table)
    output = Output(content=b"\x00\xff", content_type="text/plain", size=9, truncated=True)
    key = claimed.lease.key
    assert end(call, ends(claimed, Ending.SUCCEEDED, http_status=200, output=output)) == {key: "succeeded"}
    columns = "status, http_status, finished_at IS NULL, lease_token, lease_expires_at, lease_owner, reason"
    assert table.read(key, columns) == ("succeeded", 200, False, None, None, "w", None)
    assert table.outputs(key) == [(1, b"\x00\xff", 9, True)]
    assert table.attempts(key) == table.triggers(key) == []
    assert end(call, ends(claimed, Ending.FAILED)) == {}  # a second finish finds no lease


def test_retry_leaves_history_and_a_trigger(call: Call, table: Table) -> None:
    claimed = claim_one(call, table)
    key = claimed.lease.key
    result = ends(
        claimed,
        Ending.RETRY,
        reason=Reason.HTTP_STATUS,
        error="no\x00pe",
        http_status=503,
        delay=timedelta(seconds=40),
    )
    assert end(call, result) == {key: "scheduled"}
    columns = "status, attempt, reason, error, http_status, finished_at, lease_token, lease_owner"
    assert table.read(key, columns) == ("scheduled", 1, "http_status", "no\ufffdpe", 503, None, None, None)
    columns = "attempt, reason, error, http_status, lease_owner, started_at < finished_at"
    assert table.attempts(key, columns) == [(1, "http_status", "no\ufffdpe", 503, "w", True)]
    columns = "kind, attempt, limited, job_version, extract(epoch FROM fire_at - clock_timestamp())::float8"
    ((kind, attempt, limited, version, delay),) = table.triggers(key, columns)
    assert (kind, attempt, limited, version) == ("run", 2, False, 1)
    assert 35 < delay <= 40


def test_retry_of_a_run_to_be_cancelled_is_cancelled(call: Call, table: Table) -> None:
    claimed = claim_one(call, table)
    table.conn.execute("UPDATE runs SET cancel_requested = true")
    key = claimed.lease.key
    assert end(call, ends(claimed, Ending.RETRY, reason=Reason.TIMEOUT)) == {key: "cancelled"}
    assert table.read(key, "status, reason, finished_at IS NULL") == ("cancelled", "cancelled", False)
    assert table.triggers(key) == table.attempts(key) == []


def test_batch_of_mixed_ends_updates_each_run(call: Call, table: Table) -> None:
    failing, succeeding, retrying = (claim_one(call, table) for _ in range(3))
    out = Output(content=b"2", content_type=None, size=1, truncated=False)
    ended = end(
        call,
        ends(retrying, Ending.RETRY, reason=Reason.TIMEOUT),
        ends(failing, Ending.FAILED, reason=Reason.TIMEOUT),
        ends(succeeding, Ending.SUCCEEDED, output=out),
    )
    assert ended == {
        failing.lease.key: "failed",
        succeeding.lease.key: "succeeded",
        retrying.lease.key: "scheduled",
    }
    assert [len(table.outputs(c.lease.key)) for c in (failing, succeeding, retrying)] == [0, 1, 0]
    assert [len(table.triggers(c.lease.key)) for c in (failing, succeeding, retrying)] == [0, 0, 1]


QUEUE = {"overlap": "queue", "max": 2}


@pytest.mark.slow
@pytest.mark.parametrize("ending", [Ending.SUCCEEDED, Ending.FAILED, Ending.CANCELLED])
def test_end_releases_the_oldest_waiting_run(call: Call, table: Table, ending: Ending) -> None:
    job = table.job(concurrency=QUEUE)
    running = [table.run(job, back=n) for n in (9, 8)]
    waiting = [table.run(job, status="waiting", attempt=0, back=n) for n in (7, 6, 5)]
    table.conn.execute("LISTEN tocsin")
    held = take(call, *(ask(key) for key in running))
    assert end(call, ends(held[running[0]], ending)) != {}
    assert [table.triggers(key) for key in waiting] == [[("run", 1, True)], [], []]
    assert len(list(table.conn.notifies(timeout=PATIENCE, stop_after=1))) == 1
    # The first released run has not fired yet: the next finish must release the next run, not the same one.
    assert end(call, ends(held[running[1]], ending)) != {}
    assert [len(table.triggers(key)) for key in waiting] == [1, 1, 0]


def test_retry_keeps_its_place_and_releases_nobody(call: Call, table: Table) -> None:
    job = table.job(concurrency={"overlap": "queue", "max": 1})
    running = table.run(job, back=9)
    waiting = table.run(job, status="waiting", attempt=0, back=7)
    held = take(call, ask(running))
    assert end(call, ends(held[running], Ending.RETRY, reason=Reason.TIMEOUT)) == {running: "scheduled"}
    assert table.triggers(running) == [("run", 2, False)]
    assert table.triggers(waiting) == []


def test_finish_of_a_limited_run_waits_for_the_lock_of_its_job(
    call: Call, table: Table, database_url: str
) -> None:
    """Firing counts live runs under the job's lock; an end in between would be missed by both."""
    job = table.job(concurrency=QUEUE)
    key = table.run(job)
    held = take(call, ask(key))
    finish = partial(as_worker, database_url, attempt_results.finish, [ends(held[key], Ending.SUCCEEDED)])
    with blocking(table.conn, "SELECT FROM jobs FOR NO KEY UPDATE", finish) as statuses:
        assert table.read(key) == "running"
    assert statuses.result() == {key: "succeeded"}


def test_finish_that_gets_no_lock_can_be_repeated(table: Table, database_url: str) -> None:
    job = table.job(concurrency=QUEUE)
    key = table.run(job)

    async def main() -> None:
        async with await async_connections.connect(database_url) as conn:
            held = await leases.claim(conn, [ask(key)], owner="w", lease=LEASE)
            await conn.execute("SET lock_timeout = '10ms'")
            results = [ends(held[key], Ending.SUCCEEDED)]
            with table.conn.transaction():
                table.conn.execute("SELECT FROM jobs WHERE job_id = %s FOR NO KEY UPDATE", (job,))
                with pytest.raises(psycopg.errors.LockNotAvailable):
                    await attempt_results.finish(conn, results)
            assert await attempt_results.finish(conn, results) == {key: "succeeded"}

    asyncio.run(main())


def test_heartbeat_waits_for_ends_of_two_kinds_without_a_deadlock(database_url: str, table: Table) -> None:
    """The heartbeat locks in key order, and the end that is written first is that of the later run."""
    job = table.job(concurrency={"overlap": "queue", "max": 2})
    first, second = table.run(job, back=2), table.run(job, back=1)

    async def main() -> Any:
        async with (
            await async_connections.connect(database_url) as first_conn,
            await async_connections.connect(database_url) as second_conn,
        ):
            claimed = await leases.claim(first_conn, [ask(first), ask(second)], owner="w", lease=LEASE)
            held = [claimed[key].lease for key in (first, second)]
            results = [ends(claimed[first], Ending.RETRY, reason=Reason.TIMEOUT)]
            results.append(ends(claimed[second], Ending.SUCCEEDED))
            with table.conn.transaction():
                table.conn.execute(
                    "SELECT FROM runs WHERE scheduled_at = %s FOR UPDATE", (first.scheduled_at,)
                )
                beat = asyncio.create_task(leases.heartbeat(first_conn, held, lease=LEASE))
                await _blocked(table, 1)
                finish = asyncio.create_task(attempt_results.finish(second_conn, results))
                await _blocked(table, 2)
            return await asyncio.gather(beat, finish)

    alive, ended = asyncio.run(main())
    assert set(alive) == {first, second}
    assert ended == {first: RunStatus.SCHEDULED, second: RunStatus.SUCCEEDED}


async def _blocked(table: Table, count: int) -> None:
    """Wait until this many workers wait for a lock."""
    waiting = "SELECT count(*) FROM pg_stat_activity WHERE wait_event_type = 'Lock' AND datname = current_database()"
    await asyncio.to_thread(eventually, lambda: table.conn.execute(waiting).fetchone() == (count,))


def test_heartbeat_renews_a_run_that_another_transaction_changes(database_url: str, table: Table) -> None:
    """PostgreSQL 18 skips such runs with a generic plan, and a server may prescribe those."""
    name = table.conn.info.dbname
    table.conn.execute(f'ALTER DATABASE "{name}" SET plan_cache_mode = force_generic_plan')
    job = table.job()
    first, second = table.run(job, back=2), table.run(job, back=1)

    async def main() -> Any:
        async with await async_connections.connect(database_url) as worker_conn:
            claimed = await leases.claim(worker_conn, [ask(first), ask(second)], owner="w", lease=LEASE)
            held = [claimed[key].lease for key in (first, second)]
            with table.conn.transaction():
                table.conn.execute(
                    "UPDATE runs SET progress = 50 WHERE scheduled_at = %s", (first.scheduled_at,)
                )
                beat = asyncio.create_task(leases.heartbeat(worker_conn, held, lease=LEASE))
                await _blocked(table, 1)
            return await beat

    assert set(asyncio.run(main())) == {first, second}


def finishing(ending: Ending) -> Callable[[Connection, Lease], Awaitable[Any]]:
    return lambda conn, lease: attempt_results.finish(
        conn, [Result(lease=lease, blocks_others=False, ending=ending, reason=Reason.TIMEOUT)]
    )


LEASED_WRITES = {
    "heartbeat": lambda conn, lease: leases.heartbeat(conn, [lease], lease=2 * LEASE),
    "poison": leases.start_poison_run,
    "success": finishing(Ending.SUCCEEDED),
    "retry": finishing(Ending.RETRY),
    "callback": finishing(Ending.CALLBACK),
}


@pytest.mark.slow
@pytest.mark.parametrize("write", LEASED_WRITES)
def test_write_needs_the_token_and_the_attempt_of_the_lease(
    call: Call, table: Table, database_url: str, write: str
) -> None:
    lease = claim_one(call, table).lease
    row = table.read(lease.key, "runs::text")
    for stale in (replace(lease, token=uuid4()), replace(lease, attempt=2)):
        assert not as_worker(database_url, LEASED_WRITES[write], stale)
        assert table.read(lease.key, "runs::text") == row
    assert as_worker(database_url, LEASED_WRITES[write], lease)
    assert table.read(lease.key, "runs::text") != row


def test_details_of_a_lost_lease_are_not_stored(call: Call, table: Table, database_url: str) -> None:
    held, lost = (claim_one(call, table).lease for _ in range(2))
    table.conn.execute("""UPDATE runs SET own = '{"task": {"activity": {}}}'""")
    as_worker(
        database_url,
        leases.note_details,
        [(held, {"details": 1}), (replace(lost, token=uuid4()), {"details": 2})],
    )
    assert [table.read(lease.key, "own #> '{task,activity,details}'") for lease in (held, lost)] == [1, None]


def test_retry_is_not_stored_if_the_lease_is_lost_concurrently(
    call: Call, table: Table, database_url: str
) -> None:
    lease = claim_one(call, table).lease
    retry = partial(as_worker, database_url, LEASED_WRITES["retry"], lease)
    assert after_commit(table.conn, "UPDATE runs SET status = 'queued', lease_token = NULL", retry) == {}
    assert (table.read(lease.key), table.triggers(lease.key), table.attempts(lease.key)) == ("queued", [], [])


def test_released_run_gets_no_second_trigger(call: Call, table: Table) -> None:
    job = table.job(concurrency=QUEUE)
    held = take(call, *(ask(table.run(job, back=n)) for n in (9, 8)))
    waiting = table.run(job, status="waiting", attempt=0)
    for claimed in held.values():
        end(call, ends(claimed, Ending.SUCCEEDED))
        assert table.triggers(waiting) == [("run", 1, True)]


def manual_run(table: Table) -> RunKey:
    """Create a run whose trigger no node has fired yet."""
    table.job()
    manual_runs.start(table.conn, 1)
    table.conn.execute("UPDATE triggers SET fire_at = scheduled_at")
    return key_of(*table.conn.execute("SELECT job_id, scheduled_at FROM runs").fetchall()[0])


def claim_notified(call: Call, key: RunKey) -> dict[RunKey, Claimed]:
    return call(lambda conn: leases.claim(conn, [ask(key)], owner="w", lease=LEASE, notified=[key]))


DIRECT_CLAIM_OBSTACLES = {
    "maintenance": "UPDATE shard_identity SET halted_at = now()",
    "delayed": "UPDATE triggers SET fire_at = fire_at + interval '1 hour'",
    "future-time": "UPDATE triggers SET fire_at = fire_at - interval '1 hour'",
    "overlap-policy": "UPDATE triggers SET limited = true",
    "schedule-trigger": "UPDATE triggers SET kind = 'schedule', spec_id = 1",
    "cancelled": set_status("cancelled"),
    "started-before": "UPDATE runs SET attempt = 1",
}


@pytest.mark.slow
@pytest.mark.parametrize("obstacle", DIRECT_CLAIM_OBSTACLES)
def test_direct_claim_leaves_other_triggers_to_the_node(call: Call, table: Table, obstacle: str) -> None:
    key = manual_run(table)
    table.conn.execute(DIRECT_CLAIM_OBSTACLES[obstacle])
    row = table.read(key, "runs::text")
    assert claim_notified(call, key) == {}
    assert (table.read(key, "runs::text"), len(table.triggers(key))) == (row, 1)


def test_direct_claim_skips_a_locked_trigger_and_deletes_a_free_one(
    call: Call, table: Table, database_url: str
) -> None:
    key = manual_run(table)
    with connect(database_url) as node, node.transaction():
        node.execute("SELECT FROM triggers FOR UPDATE")
        assert claim_notified(call, key) == {}
    token = claim_notified(call, key)[key].lease.token
    assert (table.read(key, "status, attempt, lease_token"), table.triggers(key)) == (
        ("running", 1, token),
        [],
    )


_AN_HOUR_AGO = "created_at = scheduled_at"
_ENDED_NOW = "account = jsonb_build_array(jsonb_build_object('wait', '{}', 'until', now()))"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("change", "is_late"),
    [
        ("created_at = now()", True),
        (f"{_AN_HOUR_AGO}, origin = 'manual'", True),
        (f"{_AN_HOUR_AGO}, {_ENDED_NOW.format('node')}", True),
        (f"{_AN_HOUR_AGO}, {_ENDED_NOW.format('upstream')}", False),
        (f"{_AN_HOUR_AGO}, {_ENDED_NOW.format('jitter')}", False),
        ("created_at = now(), origin = 'workflow'", False),
        ("created_at = now(), origin = 'manual'", False),
    ],
)
def test_start_delay_counts_no_intended_wait(call: Call, table: Table, change: str, is_late: bool) -> None:
    key = table.run(table.job(), back=3600)
    table.conn.execute(f"UPDATE runs SET {change}")
    claimed = take(call, ask(key))[key]
    assert (claimed.lateness >= 3600, claimed.start_delay >= 3600) == (True, is_late)
