"""A job never exists without its trigger, nothing is lost, and one of several concurrent writers wins."""

from __future__ import annotations

import contextlib
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from typing import Any

import psycopg
import pytest
from sqlalchemy import Connection
from sqlalchemy.exc import DBAPIError

from tests.platform.store.jobs.conftest import Store
from tests.support.patience import PATIENCE
from tocsin.errors import ConflictError, NotFoundError, ShardUnavailableError, StaleVersionError, TocsinError
from tocsin.store import jobs
from tocsin.store.edits import job_edits
from tocsin.store.jobs import records
from tocsin.store.runs import cancellation, manual
from tocsin.store.triggers.plans import parse_spec

BREAK = """
CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RAISE 'refused'; END $$;
CREATE TRIGGER refuse BEFORE INSERT ON triggers FOR EACH ROW EXECUTE FUNCTION refuse()
"""
KILL = """
CREATE FUNCTION die() RETURNS trigger LANGUAGE plpgsql AS
$$ BEGIN PERFORM pg_terminate_backend(pg_backend_pid()); RETURN NEW; END $$;
CREATE TRIGGER die BEFORE INSERT ON triggers FOR EACH ROW EXECUTE FUNCTION die()
"""


@pytest.mark.parametrize("fault", [BREAK, KILL], ids=["refused", "connection lost"])
def test_no_job_without_its_trigger(store: Store, fault: str) -> None:
    store.create("before", schedule="@hourly", paused=True)
    store.db.execute(fault)
    with pytest.raises((DBAPIError, ShardUnavailableError)):
        store.create(schedule="@hourly")
    with pytest.raises((DBAPIError, ShardUnavailableError)):
        store.run(lambda conn: job_edits.set_paused(conn, store.ref("before"), False))
    assert store.rows("SELECT name, paused, version FROM jobs") == [("before", True, 1)]
    assert store.triggers() == []


@pytest.mark.parametrize("fault", [BREAK, KILL], ids=["refused", "connection lost"])
def test_no_manual_run_without_its_trigger(store: Store, fault: str) -> None:
    store.create()
    store.db.execute(fault)
    with pytest.raises((DBAPIError, ShardUnavailableError)):
        store.run(lambda conn: manual.start(conn, store.ref()))
    assert store.rows("SELECT count(*) FROM runs") == [(0,)]


def test_of_twenty_creates_of_one_name_one_wins(store: Store) -> None:
    def create(n: int) -> str:
        try:
            store.create(schedule="@hourly", owner=f"team-{n}")
        except ConflictError as error:
            return error.code
        return "made"

    with ThreadPoolExecutor(10) as pool:
        results = list(pool.map(create, range(20)))
    assert sorted(results) == ["made"] + ["name_taken"] * 19
    assert len(store.triggers()) == 1


def test_of_many_edits_of_one_version_one_wins(store: Store) -> None:
    store.create(schedule="@hourly")

    def change(n: int) -> int:
        try:
            store.run(
                lambda conn: job_edits.edit(
                    conn, store.ref(), lambda d: {**d, "schedule": f"{n} 3 * * *"}, lambda v: v == 1
                )
            )
        except StaleVersionError as error:
            return error.current
        return 0

    with ThreadPoolExecutor(8) as pool:
        assert sorted(pool.map(change, range(10))) == [0] + [2] * 9
    assert [row[2] for row in store.triggers()] == [2]


@pytest.mark.slow
def test_concurrent_edits_leave_one_trigger_of_the_last_version(store: Store) -> None:
    store.create(schedule="@hourly")

    def change(n: int) -> None:
        def patch(document: dict[str, Any]) -> dict[str, Any]:
            return {**document, "paused": n % 3 == 0, "schedule": f"{n} 3 * * *"}

        # Concurrent writers may exhaust their retries; only the final state matters.
        with contextlib.suppress(TocsinError):
            store.run(lambda conn: job_edits.edit(conn, store.ref(), patch))

    with ThreadPoolExecutor(8) as pool:
        list(pool.map(change, range(24)))
    job = store.get()
    expected = [] if job.document["paused"] else [(job.next_run_at, "schedule", job.version)]
    assert store.triggers() == expected


def test_due_time_dropped_by_an_edit_is_recorded(store: Store) -> None:
    for name, change in (
        ("a", lambda d: {**d, "schedule": "0 3 * * *"}),
        ("b", lambda d: {**d, "paused": True}),
    ):
        start = store.now().replace(microsecond=0) - timedelta(minutes=10)
        job = store.create(
            name, schedule={"every": "1m", "anchor": start.isoformat(), "start": start.isoformat()}
        )
        assert job.next_run_at == start
        store.run(lambda conn, n=name, c=change: job_edits.edit(conn, store.ref(n), c))
        gap = store.rows(
            "SELECT first_at, last_at, count, job_version FROM gaps WHERE job_id = %s", job.job_id
        )
        assert gap == [(start, start + timedelta(minutes=10), 11, 1)]


def test_edit_of_other_fields_keeps_the_due_time(store: Store) -> None:
    start = store.now().replace(microsecond=0) - timedelta(minutes=10)
    store.create(schedule={"every": "1m", "anchor": start.isoformat(), "start": start.isoformat()})
    store.run(
        lambda conn: job_edits.edit(conn, store.ref(), lambda d: {**d, "timeoutSec": 5, "catchUp": "all"})
    )
    assert store.triggers() == [(start, "schedule", 2)]
    assert store.rows("SELECT count(*) FROM gaps") == [(0,)]


def test_start_or_an_instant_in_the_past_begins_there(store: Store) -> None:
    past = store.now().replace(microsecond=0) - timedelta(hours=5)
    a = store.create("a", schedule={"at": past.isoformat()}, catchUp={"mode": "all", "window": "6h"})
    assert a.next_run_at == past
    b = store.create("b", schedule={"cron": "* * * * *", "start": past.isoformat()})
    assert b.next_run_at is not None
    assert timedelta(0) <= b.next_run_at - past < timedelta(minutes=1)


def test_stored_spec_matches_the_spec_read_by_firing(store: Store) -> None:
    for name, jitter in (("a", "0s"), ("b", "30s")):
        store.create(
            name, schedule={"cron": "0 2 * * *", "jitter": jitter}, catchUp={"mode": "all", "window": "1h"}
        )
    ((raw,),) = store.rows("SELECT spec FROM specs")
    assert set(raw) == {"schedule", "catchUp"}
    assert "jitterSec" not in raw["schedule"]
    spec = parse_spec(raw)
    assert spec.catch_up.window_sec == 3600
    assert store.rows("SELECT DISTINCT spec_id FROM triggers") == store.rows("SELECT spec_id FROM specs")
    rows = store.rows("SELECT jitter_us, fire_at - scheduled_at FROM triggers ORDER BY jitter_us")
    assert rows[0] == (0, timedelta(0))
    assert timedelta(0) <= rows[1][1] < timedelta(seconds=30)


def test_trigger_due_soon_is_announced_at_the_commit(store: Store) -> None:
    store.db.execute("LISTEN tocsin")
    job = store.create(schedule={"every": "2s"})
    assert [n.payload for n in store.db.notifies(timeout=PATIENCE, stop_after=1)] == [str(job.partition)]


def test_edit_waits_for_the_node_and_sees_its_writes(store: Store, database_url: str) -> None:
    """The node holds the trigger and advances it; the edit keeps the time that the node has set."""
    job = store.create(schedule={"every": "1h"})
    assert job.next_run_at is not None
    later = job.next_run_at + timedelta(hours=1)
    with psycopg.connect(store.shard.dsn) as node, ThreadPoolExecutor(1) as pool:
        node.execute("SELECT 1 FROM triggers FOR UPDATE")
        edit = pool.submit(
            store.run, lambda conn: job_edits.edit(conn, store.ref(), lambda d: {**d, "owner": "x"})
        )
        while not store.rows("SELECT 1 FROM pg_stat_activity WHERE wait_event_type = 'Lock'"):
            assert not edit.done()
        node.execute("UPDATE triggers SET scheduled_at = %s, fire_at = %s", (later, later))
        node.commit()
        assert edit.result().next_run_at == later
    assert store.triggers() == [(later, "schedule", 2)]


def test_trigger_created_behind_the_lock_restarts_the_edit(
    store: Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    store.create(schedule="@hourly", paused=True)
    calls = []
    select_jobs = records.select_jobs

    def slipping() -> Any:
        calls.append(None)
        if len(calls) == 2:  # the triggers are read, the job row is not locked yet
            store.run(lambda conn: job_edits.set_paused(conn, store.ref(), False))
        return select_jobs()

    monkeypatch.setattr(records, "select_jobs", slipping)
    store.run(lambda conn: job_edits.edit(conn, store.ref(), lambda d: {**d, "schedule": "0 3 * * *"}))
    job = store.get()
    assert store.triggers() == [(job.next_run_at, "schedule", 3)]


def test_cancel_and_finish_do_not_lose_a_retry(store: Store) -> None:
    """A run that became `scheduled` with a trigger behind the lock is cancelled with that trigger."""
    store.create()
    key = store.run(lambda conn: manual.start(conn, store.ref()))
    done = store.run(lambda conn: cancellation.cancel(conn, key))
    assert (done.ended, done.requested) == (1, 0)
    assert store.triggers() == []


def test_delete_leaves_no_run_to_be_started(store: Store) -> None:
    store.create()

    def start(_: int) -> str:
        try:
            store.run(lambda conn: manual.start(conn, ref))
        except TocsinError as error:
            return error.code
        return "made"

    ref = jobs.parse_ref(f"job_{store.get().job_id.hex}", "default")

    def remove(conn: Connection) -> Any:
        return job_edits.remove(conn, ref, cancel_runs=True)

    with ThreadPoolExecutor(6) as pool:
        started = [pool.submit(start, n) for n in range(12)]
        removing = pool.submit(store.run, remove)
        removing.result()
        assert {future.result() for future in started} <= {"made", "not_found"}
    assert store.triggers() == []
    assert store.rows("SELECT count(*) FROM runs WHERE status <> 'cancelled'") == [(0,)]


def test_run_waits_for_a_delete_that_has_begun(store: Store) -> None:
    store.create()
    with psycopg.connect(store.shard.dsn) as other, ThreadPoolExecutor(1) as pool:
        other.execute("UPDATE jobs SET deleted_at = clock_timestamp()")
        starting = pool.submit(store.run, lambda conn: manual.start(conn, store.ref()))
        while not store.rows("SELECT 1 FROM pg_stat_activity WHERE wait_event_type = 'Lock'"):
            assert not starting.done()
        other.commit()
        with pytest.raises(NotFoundError):
            starting.result()
    assert store.rows("SELECT count(*) FROM runs") == [(0,)]


def test_history_reads_only_the_days_it_needs(store: Store) -> None:
    job = store.create()
    plan = store.rows(
        "EXPLAIN SELECT * FROM runs WHERE partition_id = %s AND job_id = %s AND scheduled_at < %s"
        " AND scheduled_at >= %s ORDER BY scheduled_at DESC LIMIT 51",
        job.partition, job.job_id, store.now(), store.now() - timedelta(hours=1),
    )  # fmt: skip
    text = "\n".join(row[0] for row in plan)
    assert "_pkey" in text
    assert "Seq Scan" not in text
    assert text.count("Index Scan") <= 2


def test_every_time_without_a_run_has_its_reason(store: Store) -> None:
    start = (store.now() - timedelta(minutes=10)).replace(microsecond=0)
    every = {"every": "1m", "anchor": start.isoformat()}

    def age(name: str) -> None:
        """Make the last change of a job, its gaps and its pending time three minutes older."""
        store.db.execute(
            "UPDATE jobs SET updated_at = updated_at - interval '3 minutes' WHERE name = %s", (name,)
        )
        store.db.execute(
            "UPDATE triggers SET scheduled_at = scheduled_at - interval '3 minutes' FROM jobs j"
            " WHERE j.job_id = triggers.job_id AND j.name = %s",
            (name,),
        )
        store.db.execute(
            "UPDATE gaps SET first_at = first_at - interval '3 minutes', last_at = last_at - interval '3 minutes'"
        )

    for name in ("paused", "edited", "deleted", "unchanged", "paused-and-deleted"):
        store.create(name, schedule=every, paused=name.startswith("paused"))
        age(name)
    store.run(lambda conn: job_edits.edit(conn, store.ref("paused"), lambda d: {**d, "owner": "x"}))
    age("paused")
    store.run(lambda conn: job_edits.set_paused(conn, store.ref("paused"), False))
    store.run(lambda conn: job_edits.edit(conn, store.ref("edited"), lambda d: {**d, "schedule": "@daily"}))
    store.run(lambda conn: job_edits.edit(conn, store.ref("unchanged"), lambda d: {**d, "owner": "x"}))
    for name in ("deleted", "paused-and-deleted"):
        store.run(lambda conn, name=name: job_edits.remove(conn, store.ref(name)))
    gaps = store.rows(
        "SELECT j.name, g.reason, g.count FROM gaps g JOIN jobs j USING (job_id) ORDER BY 1, first_at"
    )
    assert gaps == [
        ("deleted", "deleted", 3), ("edited", "edited", 3),
        ("paused", "paused", 3), ("paused", "paused", 3), ("paused-and-deleted", "paused", 3),
    ]  # fmt: skip
