"""Moving partitions between two databases: copied data, write fencing, and the state after a crash."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import timedelta
from typing import Any

import psycopg
import pytest
from starlette.testclient import TestClient

from tests.support.builder import Bench
from tests.support.job_names import in_shard
from tests.support.moves import (
    FIRST,
    LAST,
    TABLES,
    contents,
    databases_of,
    epochs,
    fresh_map,
    moved,
    plan,
    rows,
)
from tests.support.patience import PATIENCE
from tocsin.clock import monotonic
from tocsin.config.settings import Settings
from tocsin.ids import partition_of, partition_of_name
from tocsin.store.moves.move import MoveError, Plan, finish_again, renew
from tocsin.store.shards import partition_locations, transactions
from tocsin.store.shards.connections import connect
from tocsin.store.shards.faults import MOVED_SQLSTATE
from tocsin.store.triggers import firing, partitions
from tocsin_api.app import create_app

TASK = {"http": {"url": "http://127.0.0.1:1/"}}
Databases = list[psycopg.Connection[Any]]


def test_every_table_about_partitions_moves(dbs: list[psycopg.Connection[Any]]) -> None:
    """But the one that says where they are, the coordinator's, and the copies that triggers write."""
    table_rows = dbs[0].execute(
        "SELECT c.relname FROM pg_class c JOIN pg_attribute a ON a.attrelid = c.oid AND a.attname = 'partition_id'"
        " WHERE c.relkind IN ('r', 'p') AND NOT c.relispartition"
    )
    assert {name for (name,) in table_rows} - {"shard_moves", "partition_claims", "old_live_runs"} == set(
        TABLES
    )


@pytest.fixture
def dbs(shard_urls: list[str]) -> Iterator[Databases]:
    with databases_of(shard_urls) as connections:
        yield connections


def create(http: TestClient, name: str, **more: Any) -> dict[str, Any]:
    answer = http.post(
        "/jobs", json={"name": name, "task": TASK, **more}, headers={"idempotency-key": f"key {name}"}
    )
    assert answer.status_code == 201, answer.text
    made: dict[str, Any] = answer.json()
    return made


def fill(http: TestClient, db: psycopg.Connection[Any], count: int = 8) -> list[str]:
    """Create jobs in the range with every kind of run: long past, just ended, running, queued, waiting."""
    names = in_shard(FIRST, LAST, count)
    for name in names:
        job = create(http, name, schedule="@daily", concurrency="queue")
        for _ in range(2):
            assert http.post(f"/jobs/{job['jobId']}/runs").status_code == 202
    db.execute(
        """
        INSERT INTO runs (partition_id, job_id, scheduled_at, status, origin, attempt, job_version, tier, task_kind,
                          fired_at, finished_at, lease_token, lease_expires_at)
        SELECT partition_id, job_id, now() - n * interval '5 min', CASE n WHEN 1 THEN 'running' WHEN 2 THEN 'queued'
               ELSE 'succeeded' END, 'schedule', 1, 1, tier, task_kind, now(),
               CASE WHEN n > 2 THEN now() - n * interval '5 min' END, CASE WHEN n = 1 THEN gen_random_uuid() END,
               CASE WHEN n = 1 THEN now() + interval '1 hour' END
        FROM jobs, generate_series(1, 9) n
        """
    )
    for table in ("attempts", "run_outputs"):
        values = "finished_at, 'http_status'" if table == "attempts" else "10, false, 'body'::bytea"
        columns = "finished_at, reason" if table == "attempts" else "size, truncated, content"
        db.execute(
            f"INSERT INTO {table} (partition_id, job_id, scheduled_at, attempt, {columns})"  # type: ignore[arg-type]
            f" SELECT partition_id, job_id, scheduled_at, attempt, {values} FROM runs WHERE finished_at IS NOT NULL"
        )
    db.execute(
        "INSERT INTO gaps (partition_id, job_id, first_at, last_at, count, at_least, job_version)"
        " SELECT partition_id, job_id, now(), now(), 1, false, 1 FROM jobs"
    )
    db.execute(
        "INSERT INTO run_logs (partition_id, job_id, scheduled_at, attempt, first_line, last_line, lines)"
        " SELECT partition_id, job_id, scheduled_at, attempt, 1, 1, '[]' FROM runs WHERE finished_at IS NOT NULL"
    )
    db.execute(
        "INSERT INTO dead_runs SELECT partition_id, job_id, scheduled_at, now() FROM runs WHERE finished_at IS NOT NULL"
    )
    db.execute(
        "INSERT INTO workflow_events SELECT partition_id, job_id, scheduled_at, 1, 'started', now(), '{}' FROM runs"
        " WHERE finished_at IS NOT NULL"
    )
    db.execute(
        "INSERT INTO workflow_inbox SELECT partition_id, job_id, scheduled_at, 'activity_ended', '1' FROM runs"
    )
    db.execute(
        "INSERT INTO audit_events SELECT partition_id, job_id, now(), namespace, 'me', 'createJob', name, NULL, NULL, 'req'"
        " FROM jobs"
    )
    db.execute(
        "INSERT INTO workflows SELECT partition_id, job_id, now(), namespace, name, '', 'shop.pay', now(), job_id, now(),"
        " job_id, now(), job_id, NULL, true FROM jobs"
    )
    db.execute(
        "INSERT INTO workflow_links SELECT partition_id, job_id, job_id, now(), job_id, now() FROM jobs"
    )
    db.execute("INSERT INTO workflow_jobs SELECT partition_id, job_id, 'job' FROM jobs")
    db.execute("INSERT INTO checks SELECT partition_id, job_id, 'start', 1, now(), now() FROM jobs")
    db.execute("INSERT INTO level_days SELECT partition_id, job_id, now(), 'start', 1, 1, 0 FROM jobs")
    db.execute(
        "INSERT INTO breaches SELECT partition_id, job_id, now(), 'start', now(), 1, now(), now(), 'missed' FROM jobs"
    )
    db.execute(
        "INSERT INTO notices (partition_id, namespace, channel, cause, key, count, closing, opened_at, changed_at)"
        " SELECT partition_id, namespace, name, 'timeout', 'key', 1, true, now(), now() FROM jobs"
    )
    db.execute(
        "INSERT INTO notice_jobs SELECT partition_id, namespace, name, 'timeout', job_id, name, now(), now() FROM jobs"
    )
    db.execute(
        "INSERT INTO job_events SELECT partition_id, job_id, now(), 'skip', namespace, now() FROM jobs"
    )
    db.execute("INSERT INTO notice_cursors SELECT partition_id, name, job_id, now() FROM jobs")
    db.execute("INSERT INTO upstream_uses SELECT partition_id, job_id, namespace, 'extract' FROM jobs")
    db.execute(
        "INSERT INTO old_failures SELECT partition_id, job_id, now(), now(), 'failed' FROM jobs;"
        "INSERT INTO last_outcomes SELECT partition_id, job_id, now(), now(), 'succeeded', 'schedule' FROM jobs;"
        "INSERT INTO upstream_waits SELECT partition_id, job_id, now(), namespace, now(), '{extract}', false, now() FROM jobs"
    )
    db.execute(
        "INSERT INTO delayed_revocations SELECT partition_id, name, now() FROM jobs;"
        "INSERT INTO delayed_tasks (partition_id, task_id, sequence, namespace, task, queue, status, args, kwargs,"
        " retries, due_at, ended_at, message) SELECT partition_id, name, sequence, namespace, 'a', 'q', status, '', '',"
        " 0, now(), now() - age, message FROM jobs, (VALUES (1, 'waiting', NULL, 'm'::bytea),"
        " (2, 'sent', interval '1 day', NULL), (3, 'sent', '0', NULL), (4, 'failed', '1 day', 'm'))"
        " AS waits (sequence, status, age, message)"
    )
    db.execute("INSERT INTO gate_queue SELECT partition_id, job_id, now(), 'default/key' FROM jobs")
    db.execute(
        "INSERT INTO permits (partition_id, job_id, scheduled_at, gate, rated)"
        " SELECT partition_id, job_id, now(), 'default/key', false FROM jobs"
    )
    db.execute("INSERT INTO takeovers SELECT DISTINCT partition_id, now(), 'node' FROM jobs")
    db.execute(
        "INSERT INTO backfills (partition_id, backfill_id, job_id, spec_id, namespace, job_name, again, state, from_at,"
        " to_at, cursor, most, total) SELECT partition_id, job_id, job_id, spec_id, namespace, name, 'none', 'running',"
        " now(), now(), now(), 1, 1 FROM jobs"
    )
    db.execute(
        "INSERT INTO secrets (partition_id, namespace, name, version, key_id, wrapped_key, content)"
        " SELECT partition_id, namespace, name, 1, 'key', 'wrapped', 'sealed' FROM jobs"
    )
    db.execute(
        "INSERT INTO secret_uses (partition_id, job_id, namespace, name)"
        " SELECT partition_id, job_id, namespace, name FROM jobs"
    )
    return names


@pytest.mark.slow
def test_every_row_arrives_as_it_was_and_none_stays(http: TestClient, sharded: str, dbs: Databases) -> None:
    fill(http, dbs[0])
    before, unmoved_rows = contents(dbs[0]), contents(dbs[0], 0, FIRST - 1)
    assert all(before[table] for table in TABLES), "there is something of everything"
    raised = epochs(dbs[0])
    done = moved(sharded)
    assert contents(dbs[1]) == before
    assert not any(contents(dbs[0]).values())
    assert contents(dbs[0], 0, FIRST - 1) == unmoved_rows
    assert done.rows["runs"] == len(before["runs"])
    assert done.pause > 0
    assert {p: epoch > raised[p] for p, epoch in epochs(dbs[1]).items()} == dict.fromkeys(raised, True)
    spec = "SELECT count(*) FROM triggers t LEFT JOIN specs USING (spec_id) WHERE t.spec_id IS NOT NULL AND spec IS NULL"
    assert dbs[1].execute(spec).fetchone() == (0,)


@pytest.mark.slow
def test_changes_of_the_past_during_the_copy_arrive(http: TestClient, sharded: str, dbs: Databases) -> None:
    fill(http, dbs[0], 2)
    dbs[0].execute(
        "UPDATE runs SET status = 'failed' WHERE status = 'succeeded';"
        "UPDATE audit_events SET at = at - interval '1 day';"
        "UPDATE idempotency_keys SET created_at = created_at - interval '25 hours';"
        # A child after a reset, which has no run yet.
        "INSERT INTO workflow_inbox SELECT partition_id, gen_random_uuid(), now(), 'repair', '1' FROM jobs;"
        "INSERT INTO workflow_events SELECT partition_id, job_id, scheduled_at, 1, 'started', now(), '{}'"
        " FROM workflow_inbox WHERE kind = 'repair'"
    )
    expected = {}

    def reached(point: str) -> None:
        if point == "move-past-copied":
            assert rows(dbs[1], "audit_events") == rows(dbs[0], "audit_events"), (
                "copied while writes continue"
            )
            redrive = {"filter": {}, "expect": 14}
            assert http.post("/dead-letters/redrive", json=redrive).status_code == 200
            dbs[0].execute(
                "UPDATE idempotency_keys SET created_at = now()"
            )  # as a new request with that key does
        elif point == "move-fenced":
            expected.update(contents(dbs[0]))

    done = moved(sharded, reached=reached)
    assert contents(dbs[1]) == expected
    assert done.rows["runs"] == len(expected["runs"])


@pytest.mark.slow
def test_past_is_copied_before_the_fence(http: TestClient, sharded: str, dbs: Databases) -> None:
    fill(http, dbs[0], 2)
    seen: dict[str, tuple[int, int]] = {}

    def reached(point: str) -> None:
        cursor = dbs[1].execute(
            "SELECT count(*) FILTER (WHERE finished_at < now() - interval '10 min'), count(*) FROM runs"
        )
        seen[point] = cursor.fetchone()  # type: ignore[assignment]

    moved(sharded, reached=reached)
    past, everything = seen["move-copied"]
    assert seen["move-past-copied"] == seen["move-fenced"] == (past, past)
    assert 0 < past < everything


@pytest.mark.slow
def test_fence_makes_only_the_moving_range_read_only(http: TestClient, sharded: str, dbs: Databases) -> None:
    (inside, second) = fill(http, dbs[0], 2)
    (outside,) = in_shard(0, FIRST - 1, 1)
    create(http, outside)
    answers: dict[str, list[int]] = {}

    def reached(point: str) -> None:
        answers[point] = [
            http.patch(f"/jobs/name:{inside}", json={"owner": point}).status_code,
            http.get(f"/jobs/name:{inside}").status_code,
            http.patch(f"/jobs/name:{outside}", json={"owner": point}).status_code,
        ]
        if point == "move-fenced":
            refused = http.post(f"/jobs/name:{second}/pause", json={})
            assert refused.json()["code"] == "shard_unavailable"
            assert refused.headers["retry-after"]
            assert "moved" in refused.json()["detail"]

    moved(sharded, reached=reached)
    assert answers == {
        "move-past-copied": [200, 200, 200],
        "move-fenced": [503, 200, 200],
        "move-copied": [503, 200, 200],
        "move-switched": [200, 200, 200],
        "move-opened": [200, 200, 200],
    }
    assert http.get(f"/jobs/name:{inside}").json()["owner"] == "move-opened"


def writes(db: psycopg.Connection[Any], table: str) -> Iterator[str]:
    """Statements that change, remove and add rows of the range."""
    kept = db.execute(f"SELECT * FROM {table} WHERE false")  # type: ignore[arg-type]
    assert kept.description is not None
    columns = ", ".join(f'"{column.name}"' for column in kept.description)
    yield f"UPDATE {table} SET partition_id = partition_id WHERE partition_id BETWEEN 100 AND 199"
    yield f"DELETE FROM {table} WHERE partition_id BETWEEN 100 AND 199"
    yield (
        f"INSERT INTO {table} ({columns}) SELECT {columns} FROM {table}"
        " WHERE partition_id BETWEEN 100 AND 199 LIMIT 1 ON CONFLICT DO NOTHING"
    )


@pytest.mark.slow
def test_no_table_of_the_range_can_be_written_in_the_old_shard(
    http: TestClient, sharded: str, dbs: Databases
) -> None:
    fill(http, dbs[0], 1)
    refused: dict[str, int] = {}

    def write(point: str) -> None:
        if point not in ("move-fenced", "move-copied", "move-switched"):
            return
        for table in TABLES:
            for statement in writes(dbs[0], table):
                with pytest.raises(psycopg.Error) as caught:
                    dbs[0].execute(statement)  # type: ignore[arg-type]
                assert caught.value.sqlstate == MOVED_SQLSTATE, statement
                refused[point] = refused.get(point, 0) + 1

    moved(sharded, reached=write)
    assert refused == dict.fromkeys(("move-fenced", "move-copied", "move-switched"), 3 * len(TABLES))


@pytest.mark.slow
def test_partitions_move_there_and_back(http: TestClient, sharded: str, dbs: Databases) -> None:
    names = fill(http, dbs[0])
    moved(sharded)
    for n, name in enumerate(names):
        assert http.patch(f"/jobs/name:{name}", json={"owner": f"team-{n}"}).status_code == 200
    between = contents(dbs[1])
    moved(sharded, 1, 0)
    assert contents(dbs[0]) == between
    assert not any(contents(dbs[1]).values())
    for n, name in enumerate(names):
        assert http.get(f"/jobs/name:{name}").json()["owner"] == f"team-{n}"
        assert http.post(f"/jobs/name:{name}/runs").status_code == 202
    moved(sharded)
    assert len(http.get("/jobs").json()["items"]) == len(names)
    fences = "SELECT count(*) FROM pg_trigger WHERE tgname LIKE 'fence%' AND tgparentid = 0"
    assert [db.execute(fences).fetchone() for db in dbs] == [(2 * len(TABLES),), (0,)]


@pytest.mark.slow
def test_spare_database_gets_its_first_partitions(
    sharded: str, shard_urls: list[str], new_database: Any, http: TestClient, dbs: Databases
) -> None:
    from tests.support.shards import own_identity

    names = fill(http, dbs[0], 3)
    spare = own_identity(new_database())
    with connect(spare) as db:
        db.execute("DELETE FROM partitions")  # as `tocsin db upgrade` leaves a spare one
        three = f"{sharded},spare={spare}"
        assert fresh_map(three).shards[2].name == "spare"
        moved(three, 0, 2)
        assert len(epochs(db)) == LAST - FIRST + 1
        with TestClient(create_app(Settings(database_url=three))) as client:
            listed = [job["name"] for job in client.get("/jobs").json()["items"]]
            assert sorted(listed) == sorted(names)
    # This process is not configured with the new database: it reports that and shows no stale data.
    answer = http.get(f"/jobs/name:{names[0]}")
    assert (answer.status_code, answer.json()["code"]) == (503, "shard_unavailable")


@pytest.mark.slow
def test_list_is_whole_at_every_point_of_a_move(http: TestClient, sharded: str, dbs: Databases) -> None:
    names = sorted(fill(http, dbs[0], 6) + in_shard(600, 700, 2))
    for name in in_shard(600, 700, 2):
        create(http, name)
    seen: dict[str, list[str]] = {}

    def reached(point: str) -> None:
        fresh = Settings(database_url=sharded)
        with TestClient(create_app(fresh)) as new:
            for client in (http, new):
                listed_names = sorted(job["name"] for job in client.get("/jobs").json()["items"])
                assert listed_names == names, point
        seen[point] = listed_names

    moved(sharded, reached=reached)
    assert len(seen) == 5


@pytest.mark.slow
def test_process_that_learns_of_the_switch_opens_the_new_shard(
    http: TestClient, sharded: str, dbs: Databases
) -> None:
    """The mover dies between its switch and telling the target."""
    (name,) = fill(http, dbs[0], 1)

    class Died(BaseException):
        pass

    def die(point: str) -> None:
        if point == "move-switched":
            raise Died

    with pytest.raises(Died):
        moved(sharded, reached=die)
    assert dbs[1].execute("SELECT count(*) FROM shard_moves WHERE moved_to IS NULL").fetchone() == (0,)
    assert http.patch(f"/jobs/name:{name}", json={"owner": "new"}).status_code == 200
    assert dbs[1].execute("SELECT owner FROM jobs WHERE name = %s", (name,)).fetchone() == ("new",)
    shards = fresh_map(sharded)
    deleted = finish_again(shards, plan(shards, 0, 1))
    assert deleted > 0
    assert not any(contents(dbs[0]).values())


@pytest.mark.slow
def test_mover_that_fails_leaves_the_range_as_it_was(http: TestClient, sharded: str, dbs: Databases) -> None:
    (name,) = fill(http, dbs[0], 1)
    before = contents(dbs[0])
    for point in ("move-past-copied", "move-fenced", "move-copied"):

        def fail(at: str, point: str = point) -> None:
            if at == point:
                raise RuntimeError(point)

        with pytest.raises(RuntimeError):
            moved(sharded, reached=fail, lease=600)
        assert contents(dbs[0]) == before
        assert http.post(f"/jobs/name:{name}/pause", json={}).status_code == 200, (
            "at once, not after the lease"
        )
        assert http.post(f"/jobs/name:{name}/resume", json={}).status_code == 200
        before = contents(dbs[0])
        assert len(http.get("/jobs").json()["items"]) == 1
    moved(sharded)
    assert contents(dbs[1]) == before


@pytest.mark.slow
def test_write_after_the_lease_has_ended_stops_the_switch(
    http: TestClient, sharded: str, dbs: Databases
) -> None:
    """The mover slept: what was written meanwhile is not in its copy."""
    (name,) = fill(http, dbs[0], 1)

    def sleep_in(point: str) -> None:
        if point == "move-copied":
            dbs[0].execute("UPDATE shard_moves SET lease_until = clock_timestamp()")
            assert http.patch(f"/jobs/name:{name}", json={"owner": "late"}).status_code == 200

    with pytest.raises(MoveError, match="within the lease"):
        moved(sharded, reached=sleep_in, lease=600)
    assert http.get(f"/jobs/name:{name}").json()["owner"] == "late"
    moved(sharded)
    assert http.get(f"/jobs/name:{name}").json()["owner"] == "late"


@pytest.mark.slow
def test_writer_under_way_when_the_lease_ends_is_waited_for(
    sharded: str, shard_urls: list[str], http: TestClient, dbs: Databases
) -> None:
    """An uncommitted writer passed the fence after the lease expired: a renewal must not revive the lease."""
    (name,) = fill(http, dbs[0], 1)
    shards = fresh_map(sharded)

    def write(point: str) -> None:
        if point != "move-copied":
            return
        dbs[0].execute("UPDATE shard_moves SET lease_until = clock_timestamp()")
        writer = connect(shard_urls[0], autocommit=False)
        writer.execute("UPDATE jobs SET owner = 'under way' WHERE name = %s", (name,))
        held = (
            dbs[0]
            .execute("SELECT count(*) FROM shard_moves WHERE lease_until > clock_timestamp()")
            .fetchone()
        )
        assert held == (0,)
        writer.commit()
        writer.close()

    with pytest.raises(MoveError):
        moved(sharded, reached=write, lease=600)
    shards = fresh_map(sharded)
    transactions.refresh(shards, shards.shards[0])
    assert shards.shard_of(partition_of_name("default", name)) == shards.shards[0]
    assert dbs[0].execute("SELECT owner FROM jobs WHERE name = %s", (name,)).fetchone() == ("under way",)


@pytest.mark.slow
def test_lease_that_has_ended_is_not_brought_back(http: TestClient, sharded: str, dbs: Databases) -> None:
    (name,) = fill(http, dbs[0], 1)
    renewed: list[bool] = []

    def late(point: str) -> None:
        if point == "move-copied":
            row = dbs[0].execute("SELECT DISTINCT mover FROM shard_moves").fetchone()
            assert row is not None
            args = {"first": FIRST, "last": LAST, "mover": row[0], "lease": timedelta(seconds=60)}
            renewed.append(renew(dbs[0], args))
            dbs[0].execute("UPDATE shard_moves SET lease_until = clock_timestamp()")
            assert http.patch(f"/jobs/name:{name}", json={"owner": "late"}).status_code == 200
            renewed.append(renew(dbs[0], args))

    with pytest.raises(MoveError, match="within the lease"):
        moved(sharded, reached=late, lease=600)
    assert renewed == [True, False]
    assert http.get(f"/jobs/name:{name}").json()["owner"] == "late"


@pytest.mark.slow
def test_pause_that_would_be_too_long_is_given_up(http: TestClient, sharded: str, dbs: Databases) -> None:
    (name,) = fill(http, dbs[0], 1)
    end = dbs[0].execute("SELECT clock_timestamp() + interval '20 s'").fetchone()
    assert end is not None

    def dawdle(point: str) -> None:
        if point == "move-fenced":  # until the lease, no longer renewed, has expired
            dbs[0].execute("LISTEN never")
            while dbs[0].execute(
                "SELECT count(*) FROM shard_moves WHERE lease_until > clock_timestamp()"
            ).fetchone() != (0,):
                list(dbs[0].notifies(timeout=0.1))
                assert dbs[0].execute("SELECT clock_timestamp() < %s", end).fetchone() == (True,)

    with pytest.raises(MoveError, match="within 2 s"):
        moved(sharded, reached=dawdle, lease=1, max_pause=2)
    assert http.patch(f"/jobs/name:{name}", json={"owner": "x"}).status_code == 200


@pytest.mark.slow
def test_slow_copy_keeps_its_lease(http: TestClient, sharded: str, dbs: Databases) -> None:
    """Long enough a lease that a busy machine does not let it end, and two renewals to be seen."""
    (name,) = fill(http, dbs[0], 1)

    def ends() -> Any:
        return dbs[0].execute("SELECT min(lease_until) FROM shard_moves").fetchone()

    def dawdle(point: str) -> None:
        if point == "move-fenced":
            dbs[0].execute("LISTEN never")
            give_up = monotonic() + PATIENCE
            for _ in range(2):
                before = ends()
                while ends() == before:
                    assert monotonic() < give_up, "the lease is not renewed"
                    list(dbs[0].notifies(timeout=0.1))
                    assert http.patch(f"/jobs/name:{name}", json={"owner": "x"}).status_code == 503

    moved(sharded, reached=dawdle, lease=10)
    assert http.patch(f"/jobs/name:{name}", json={"owner": "x"}).status_code == 200


@pytest.mark.slow
def test_node_loses_the_range_and_nothing_else(sharded: str, dbs: Databases) -> None:
    """No error comes to it: the epoch is stale, and the partition cannot be taken while it moves."""
    bench = Bench(dbs[0])
    now = bench.now() - timedelta(seconds=1)
    jobs = [bench.job(now, schedule={"every": "1h", "anchor": now.isoformat()}) for _ in range(60)]
    inside = {job for job in jobs if FIRST <= partition_of(job) <= LAST}
    assert inside
    fired: list[Any] = []

    def fire(point: str) -> None:
        if point == "move-fenced":
            done = firing.fire(dbs[0], bench.plans, bench.owned, limit=100)
            fired.extend(run.job_id for run in done.runs)
            assert set(done.fenced) == {partition_of(job) for job in inside}
            assert partitions.acquire(dbs[0], done.fenced, "node") == []
            far = [p for p in (0, 511) if not FIRST <= p <= LAST]
            assert len(partitions.acquire(dbs[0], far, "node")) == len(far)

    moved(sharded, reached=fire)
    assert set(fired) == {job for job in jobs if partition_of(job) < 512} - inside | {
        job for job in jobs if partition_of(job) >= 512
    }
    there = Bench(dbs[1])
    there.take(*{partition_of(job) for job in inside})
    done = firing.fire(dbs[1], there.plans, there.owned, limit=100)
    assert {run.job_id for run in done.runs} == inside


@pytest.mark.slow
def test_queued_runs_are_republished_regardless_of_clocks(sharded: str, dbs: Databases) -> None:
    """The source's clock is ahead: the watermark and the queued run lie beyond the target's now."""
    bench = Bench(dbs[0])
    job = next(job for job in iter(bench.job, None) if FIRST <= partition_of(job) <= LAST)
    dbs[0].execute(
        "UPDATE partitions SET watermark = now() + interval '30 s' WHERE partition_id = %s",
        (partition_of(job),),
    )
    dbs[0].execute(
        "INSERT INTO runs (partition_id, job_id, scheduled_at, status, origin, attempt, job_version, tier,"
        " task_kind, fired_at) VALUES (%s, %s, now(), 'queued', 'schedule', 1, 1, 'default', 'http',"
        " now() + interval '31 s')",
        (partition_of(job), job),
    )
    moved(sharded)
    page = partitions.unpublished(dbs[1], partition_of(job))
    assert [run.job_id for run in page.runs] == [job]
    now = bench.now()
    assert page.fired_at is not None
    assert page.fired_at <= now
    assert dbs[1].execute("SELECT count(*) FROM partitions WHERE watermark > now()").fetchone() == (0,)


def test_copies_of_one_database_are_refused(new_database: Any) -> None:
    urls = [new_database(), new_database()]
    with pytest.raises(MoveError, match="the same identity"):
        moved(f"0-511={urls[0]},512-1023={urls[1]}")


@pytest.mark.slow
def test_concurrent_move_is_rejected(sharded: str) -> None:
    def second(point: str) -> None:
        if point == "move-past-copied":
            with pytest.raises(MoveError, match="another move"):
                moved(sharded, first=300, last=310)

    moved(sharded, reached=second)


@pytest.mark.slow
def test_map_follows_from_either_side(sharded: str, dbs: Databases) -> None:
    """The old shard knows where they went, the new one that it has them: either is enough."""
    moved(sharded)
    moved(sharded, 1, 0)
    moved(sharded)
    for shard_index in (0, 1):
        shards = fresh_map(sharded)
        assert shards.shard_of(FIRST) == shards.shards[0], "not asked yet"
        partition_locations.learn(dbs[shard_index], shards, shards.shards[shard_index])
        if shard_index == 1:
            assert shards.shard_of(FIRST) == shards.shard_of(LAST) == shards.shards[1]
            assert shards.shard_of(FIRST - 1) == shards.shards[0]
        partition_locations.learn(dbs[1 - shard_index], shards, shards.shards[1 - shard_index])
        assert {shards.shard_of(p).name for p in range(FIRST, LAST + 1)} == {"512-1023"}
        assert len(shards.partitions_of(shards.shards[0])) == 412


@pytest.mark.slow
def test_move_that_has_ended_holds_no_lock(sharded: str, dbs: Databases) -> None:
    for way in ((0, 1), (1, 0)):
        moved(sharded, *way)
        for conn in (dbs[0], dbs[1]):
            query = "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND database = {}"
            database_oid = "(SELECT oid FROM pg_database WHERE datname = current_database())"
            assert conn.execute(query.format(database_oid)).fetchone() == (0,)


def test_plan_is_the_range_s_whole(sharded: str) -> None:
    shards = fresh_map(sharded)
    wrong = Plan(source=shards.shards[1], target=shards.shards[0], first=FIRST, last=LAST, settle=0)
    from tocsin.store.moves.move import move

    with pytest.raises(MoveError, match="no longer in the source"):
        move(shards, wrong)
