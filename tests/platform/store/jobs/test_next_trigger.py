"""A node fires the jobs that the API writes: both agree on specs, triggers, versions and overlap limits."""

from __future__ import annotations

from datetime import timedelta
from typing import Any

from sqlalchemy import Connection

from tests.platform.store.jobs.conftest import Store
from tocsin.ids import PARTITIONS, parse_run_id
from tocsin.store.edits import job_edits
from tocsin.store.runs import cancellation, manual
from tocsin.store.triggers import partitions
from tocsin.store.triggers.firing import fire
from tocsin.store.triggers.plans import PlanCache


def fire_all(store: Store) -> list[str]:
    """Run one pass of a node that owns all partitions; return the IDs of the queued runs."""
    owned = {t.partition: t.epoch for t in partitions.acquire(store.db, range(PARTITIONS), "node")}
    return [str(run.key) for run in fire(store.db, PlanCache(), owned, limit=100).runs]


def statuses(store: Store) -> list[str]:
    return [row[0] for row in store.rows("SELECT status FROM runs ORDER BY scheduled_at")]


def start(store: Store) -> str:
    return str(store.run(lambda conn: manual.start(conn, store.ref())))


def test_created_job_fires(store: Store) -> None:
    past = store.now().replace(microsecond=0) - timedelta(seconds=2)
    store.create(schedule={"at": past.isoformat()})
    assert len(fire_all(store)) == 1
    assert store.triggers() == []


def test_edited_job_fires_at_its_new_version(store: Store) -> None:
    past = store.now().replace(microsecond=0) - timedelta(seconds=2)
    store.create(schedule={"at": past.isoformat()})
    store.run(lambda conn: job_edits.edit(conn, store.ref(), lambda d: {**d, "owner": "x"}))
    assert len(fire_all(store)) == 1
    assert store.rows("SELECT job_version FROM runs") == [(2,)]


def test_paused_and_a_deleted_job_do_not_fire(store: Store) -> None:
    past = store.now().replace(microsecond=0) - timedelta(seconds=2)
    for name in ("paused", "deleted"):
        store.create(name, schedule={"at": past.isoformat()})
    store.run(lambda conn: job_edits.set_paused(conn, store.ref("paused"), True))
    store.run(lambda conn: job_edits.remove(conn, store.ref("deleted")))
    assert fire_all(store) == []
    assert store.rows("SELECT count(*) FROM gaps") == [(2,)]


def test_manual_runs_and_re_runs_are_sent(store: Store) -> None:
    store.create()
    first = start(store)
    assert fire_all(store) == [first]
    store.db.execute("UPDATE runs SET status = 'failed', finished_at = clock_timestamp()")
    key = store.run(lambda conn: manual.rerun(conn, _key(first)))
    assert fire_all(store) == [str(key)]


def test_cancel_releases_the_waiting_run(store: Store) -> None:
    store.create(concurrency="queue")
    first = start(store)
    assert fire_all(store) == [first]
    second = start(store)
    assert fire_all(store) == []
    assert statuses(store) == ["queued", "waiting"]

    def cancel(conn: Connection) -> Any:
        return cancellation.cancel(conn, _key(first))

    store.run(cancel)
    assert fire_all(store) == [second]
    assert statuses(store) == ["cancelled", "queued"]
    assert store.triggers() == []


def _key(text: str) -> Any:
    return parse_run_id(text)
