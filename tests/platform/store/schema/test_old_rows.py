"""Rows that maintenance deletes, and those that it must keep."""

from __future__ import annotations

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from typing import Any

import psycopg
import pytest

from beatshard.services.retention import Retention
from tests.support.builder import TASK
from tests.support.job_names import in_shard
from tests.support.patience import PATIENCE
from tocsin import clock
from tocsin.config.settings import Settings
from tocsin.diagnosis import databases
from tocsin.ids import PARTITIONS, partition_of
from tocsin.model.job import JobDocument
from tocsin.store import jobs
from tocsin.store.cluster import state
from tocsin.store.jobs import JobRef
from tocsin.store.runs import manual
from tocsin.store.schema import old_rows
from tocsin.store.shards import connect, engine_for

AGE = "interval '100 days'"


class Store:
    """Database whose jobs the test backdates."""

    def __init__(self, url: str, conn: Any, layout: str = "") -> None:
        self.url, self.db, self.settings = url, conn, Settings(database_url=layout or url)

    def create(self, name: str, conn: Any = None, **fields: Any) -> JobRef:
        document = JobDocument.model_validate({"name": name, "task": TASK, **fields})
        with engine_for(self.url).begin() as own:
            job_id = jobs.create(conn or own, document, "default").job_id
        return JobRef(partition=partition_of(job_id), namespace="default", job_id=job_id)

    def one_off(self, name: str, **fields: Any) -> JobRef:
        """Create a job whose only time was long ago."""
        ref = self.create(name, schedule={"at": (clock.now() + timedelta(days=1)).isoformat()}, **fields)
        self.db.execute(
            f"UPDATE jobs SET updated_at = now() - {AGE}, definition = jsonb_set(definition, '{{schedule,at}}',"
            f" to_jsonb(now() - {AGE})) WHERE name = %s",
            (name,),
        )
        self.db.execute("DELETE FROM triggers WHERE job_id = %s", (ref.job_id,))
        return ref

    def start(self, ref: JobRef, conn: Any = None) -> None:
        with engine_for(self.url).begin() as own:
            manual.start(conn or own, ref)

    def maintain(self) -> None:
        maintenance = Retention([], self.settings)
        maintenance.maintain(self.settings.shards.shards[0])
        assert maintenance.stall.item == "", "a step has failed"

    def values(self, query: str) -> list[Any]:
        return sorted(value for (value,) in self.db.execute(f"SELECT {query}"))


@pytest.fixture
def store(database_url: str) -> Iterator[Store]:
    with connect(database_url) as conn:
        yield Store(database_url, conn)
    engine_for(database_url).dispose()


@pytest.mark.slow
def test_purges_share_connections_and_only_one_is_open(store: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    connections = []

    def counted(*args: Any, **kwargs: Any) -> Any:
        assert all(conn.closed for conn in connections)
        connections.append(connect(*args, **kwargs))
        return connections[-1]

    monkeypatch.setattr("beatshard.services.retention.connect", counted)
    store.maintain()
    assert len(connections) < len(old_rows.RULES) / 2
    assert all(conn.closed for conn in connections)


@pytest.mark.slow
def test_expired_keys_are_deleted_in_one_round_except_in_a_moving_partition(
    store: Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(old_rows, "MAX_SELECTED", 5000)
    store.db.execute(
        "INSERT INTO idempotency_keys SELECT least(n, 9), n, '', 202, '{}', '',"
        " now() - CASE WHEN n = 1 THEN interval '23 hours' ELSE interval '25 hours' END FROM generate_series(1, 12000) n;"
        "INSERT INTO shard_moves (partition_id, lease_until) VALUES (2, now() + interval '1 hour')"
    )
    store.maintain()
    assert store.values("key FROM idempotency_keys") == ["1", "2"]


@pytest.mark.slow
def test_deleted_job_goes_with_all_its_rows_after_its_last_run(store: Store) -> None:
    task = {"http": {"url": "http://127.0.0.1:1/", "body": "${secret:token}"}}
    store.create("gone", task=task, schedule="@daily", after="other", serviceLevel={"startWithin": "1m"})
    store.start(store.create("with-run", schedule="@hourly"))
    store.db.execute(
        f"UPDATE jobs SET deleted_at = now() - {AGE}; DELETE FROM triggers;"
        "INSERT INTO dead_runs SELECT partition_id, job_id, now(), now() FROM jobs"
    )
    part = databases.Part(store.db, store.settings.shards.shards[0], store.settings)
    assert (list(databases.dead_runs(part)), state.read_shard(store.db, range(PARTITIONS), 1).failures) == (
        [],
        {},
    )
    store.maintain()
    assert store.values("name FROM jobs") == ["with-run"]
    assert store.values("spec_id FROM specs") == store.values("spec_id FROM jobs")
    counts = [
        store.values(f"count(*) FROM {name}")
        for name in ("secret_uses", "upstream_uses", "checks", "dead_runs")
    ]
    assert counts == [[0], [0], [0], [1]]


@pytest.mark.slow
def test_one_off_job_is_deleted_when_unreferenced(sharded: str, shard_urls: list[str]) -> None:
    names = ended, with_run, upstream, in_set, edited = in_shard(0, 511, 5)
    with connect(shard_urls[0]) as conn:
        store = Store(shard_urls[0], conn, sharded)
        refs = {
            name: store.one_off(name, labels={"tocsin.set": "a"} if name == in_set else {}) for name in names
        }
        store.start(refs[with_run])
        conn.execute("DELETE FROM triggers")
        conn.execute("UPDATE jobs SET updated_at = now() WHERE name = %s", (edited,))
        Store(shard_urls[1], None).create(in_shard(512, 1023, 1)[0], schedule="@daily", after=upstream)
        store.maintain()
        assert store.values("name FROM jobs") == sorted(set(names) - {ended})
    for url in shard_urls:
        engine_for(url).dispose()


@pytest.mark.slow
def test_old_gaps_go_except_the_newest_and_the_newest_that_was_not_excluded(store: Store) -> None:
    store.create("job", schedule="@daily")
    store.db.execute(
        "INSERT INTO gaps SELECT partition_id, job_id, at, at, n, false, 1, at, CASE WHEN n > 2 THEN 'excluded' END"
        f" FROM jobs, generate_series(1, 4) n, LATERAL (SELECT now() - {AGE} + n * interval '1 day') t (at)"
    )
    store.maintain()
    assert store.values("count FROM gaps") == [2, 4]


def test_inbox_stays_as_long_as_its_workflow_or_its_parent(store: Store) -> None:
    store.db.execute(
        f"CREATE TABLE runs_old PARTITION OF runs FOR VALUES FROM (MINVALUE) TO (now() - {AGE} / 2);"
        "INSERT INTO workflow_inbox SELECT p, gen_random_uuid(), "
        f"now() - {AGE} + n * interval '1 microsecond', 'signal', p || '/' || n FROM generate_series(1, 2) p,"
        " generate_series(0, 1) n;"
        "INSERT INTO runs (partition_id, job_id, scheduled_at, finished_at, status, origin, job_version, tier, task_kind) SELECT"
        " partition_id, job_id, scheduled_at, scheduled_at, 'failed', 'manual', 1, 'default', 'workflow' FROM workflow_inbox"
        " WHERE item = '1/0'"
    )
    assert purge(store.url, "inboxes") == 2
    assert store.values("item FROM workflow_inbox") == ["1/0", "1/1"]


def purge(url: str, rule: str) -> int:
    with connect(url) as conn:
        return sum(
            old_rows.purge(
                conn, old_rows.RULES[rule], old_rows.cutoffs(conn, retention_days=30, audit_days=30)
            )
        )


@pytest.mark.slow
@pytest.mark.parametrize("rule", ["specs", "one_off_jobs"])
def test_row_stays_if_an_open_transaction_begins_to_use_it(store: Store, rule: str) -> None:
    ref = store.one_off("once")
    store.create("gone", schedule="@daily")
    store.db.execute("DELETE FROM jobs WHERE name = 'gone'")
    with ThreadPoolExecutor(1) as pool:
        with engine_for(store.url).begin() as conn:
            store.create("new", conn, schedule="@daily")
            store.start(ref, conn)
            purging = pool.submit(purge, store.url, rule)
            deadline = clock.monotonic() + PATIENCE
            while not purging.done() and not _is_blocked(store.db):
                assert clock.monotonic() < deadline
        assert purging.result() == 0


def _is_blocked(conn: psycopg.Connection[Any]) -> bool:
    query = "SELECT FROM pg_stat_activity WHERE datname = current_database() AND wait_event_type = 'Lock'"
    return bool(conn.execute(query).rowcount)
