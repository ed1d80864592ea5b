"""Work on live runs plans and locks as much with 400 days as in a new database."""

from __future__ import annotations

import re
from collections import Counter
from datetime import timedelta
from importlib import import_module
from pkgutil import iter_modules
from uuid import uuid4

import pytest

from tests.platform.store.calls import as_worker
from tests.support.builder import Bench
from tests.support.databases import scalar
from tests.support.moves import contents, databases_of, moved
from tests.support.query_plans import generic
from tests.support.run_states import STATE_COLUMNS, state_values
from tests.support.shards import own_identity
from tocsin.clock import now
from tocsin.config.settings import Settings
from tocsin.diagnosis import services
from tocsin.diagnosis.examination import examine
from tocsin.ids import RunKey
from tocsin.store import transitions
from tocsin.store.attempts import leases, reaping
from tocsin.store.attempts.records import Lease
from tocsin.store.runs.manual import key_of
from tocsin.store.schema import days, live_runs, old_rows
from tocsin.store.shards import connect
from tocsin.store.shards.day_ranges import MAX_DAYS, Days, groups
from tocsin.store.triggers import firing

pytestmark = pytest.mark.slow
AGES = range(3, 400, 4)
MODULES = [
    *(f"transitions.{module.name}" for module in iter_modules(transitions.__path__)),
    "attempts.sql", "attempts.leases", "cluster.state", "concurrency.sql", "group_commit.sql", "run_sql.overlap_queue",
    "runs.reading", "triggers.partitions", "triggers.sql", "workflows.sql", "workflows.waiting",
]  # fmt: skip
# Without the fragments that other statements complete.
STATEMENTS = {
    f"{module}.{name}": text
    for module in MODULES
    for name, text in vars(import_module(f"tocsin.store.{module}")).items()
    if isinstance(text, str)
    and re.match(r"\s*(SELECT|INSERT|UPDATE|DELETE|WITH)\b", text)
    and re.search(rf"\b(live_runs|{'|'.join(days.DAILY)})\b", text)
    and name not in ("_END", "_INSERT_READY", "_STOPPED", "_TRACEBACK")
}
VALUES = {"timestamp with time zone": "now()", "uuid": "gen_random_uuid()", "smallint": "1", "integer": "1"}
LOCKED = """
SELECT count(*), count(*) FILTER (WHERE c.relkind = 'r' AND c.relispartition)
FROM (SELECT DISTINCT relation FROM pg_locks WHERE pid = pg_backend_pid()) l JOIN pg_class c ON c.oid = l.relation
WHERE c.relnamespace = 'public'::regnamespace
"""


def locks_and_partitions(url: str) -> dict[str, tuple[int, int]]:
    """Return what each statement locks. Only one that compares the time with a parameter gets a custom plan."""
    counts = {}
    with connect(url) as conn:
        for name, text in STATEMENTS.items():
            has_parameter = re.search(r"scheduled_at (=|BETWEEN) (%s|%\((at|scheduled_at|low)\)s|:)", text)
            statement = re.sub(r"(?<![:\w]):(\w+)", r"%(\1)s", Days.of([now()]).bind(text))
            with conn.transaction(force_rollback=True):
                conn.execute(
                    f"SET LOCAL plan_cache_mode = force_{'custom' if has_parameter else 'generic'}_plan"
                )
                conn.execute(f"PREPARE hot AS {generic(statement)}".encode(), prepare=False)
                types = scalar(
                    conn, "SELECT parameter_types::text[] FROM pg_prepared_statements WHERE name = 'hot'"
                )
                values = ", ".join(VALUES.get(kind, "NULL") for kind in types)
                conn.execute(f"EXPLAIN EXECUTE hot {values and f'({values})'}; DEALLOCATE hot".encode())
                counts[name] = conn.execute(LOCKED, prepare=False).fetchall()[0]
    return counts


def test_hot_statements_lock_as_much_as_in_a_new_database(database_url: str, new_database) -> None:
    new = locks_and_partitions(new_database())
    assert locks_and_partitions(database_url) == new
    assert len(new) > 60
    assert [new[f"transitions.{name}"][1] for name in ("attempts.CLAIM", "attempts.FINISH_ROW_ONLY")] == [
        2,
        1,
    ]


def add_runs(bench: Bench, status: str, **job: object) -> list[RunKey]:
    """Give a job a live run on each of many days."""
    job_id = bench.job(**job)
    keys = [key_of(job_id, bench.now() - timedelta(days=age)) for age in AGES]
    for key in keys:
        bench.conn.execute(
            f"INSERT INTO runs (partition_id, job_id, scheduled_at, {STATE_COLUMNS}, origin, job_version, tier, task_kind)"
            f" VALUES (%s, %s, %s, {state_values(status)}, 'manual', 1, 'default', 'http')",
            (key.partition, job_id, key.scheduled_at),
        )
    return keys


@pytest.mark.gate
@pytest.mark.long
def test_runs_of_many_days_are_sent_renewed_and_reaped(bench: Bench, database_url: str) -> None:
    keys = add_runs(bench, "scheduled")
    bench.conn.execute(
        "INSERT INTO triggers (partition_id, fire_at, job_id, scheduled_at, kind, job_version)"
        " SELECT partition_id, scheduled_at, job_id, scheduled_at, 'run', 1 FROM live_runs"
    )
    rounds = [firing.fire(bench.conn, bench.plans, bench.owned, limit=1000)]
    while rounds[-1].next_due:
        rounds.append(firing.fire(bench.conn, bench.plans, bench.owned, limit=1000))
    assert Counter(run.key for result in rounds for run in result.runs) == Counter(keys)
    assert {len(result.runs) for result in rounds[:-1]} == {MAX_DAYS}
    assert reaping.unclaimed(bench.conn, bench.owned, older_than=0) != []

    held = [Lease(key=key, attempt=1, token=uuid4()) for key in keys]
    for group in groups(held, lambda lease: lease.key):
        assert len(as_worker(database_url, leases.claim, group, owner="w", lease=timedelta(hours=1))) == len(
            group
        )
    assert as_worker(database_url, leases.heartbeat, held, lease=timedelta(seconds=-1)).keys() == set(keys)
    results = [reaping.reap(bench.conn, bench.owned)]
    while results[-1].has_more:
        results.append(reaping.reap(bench.conn, bench.owned))
    assert Counter((run.key, run.attempt) for result in results for run in result.runs) == {
        (key, 2): 1 for key in keys
    }


@pytest.mark.long
def test_partitions_move_with_the_runs_of_all_days(bench: Bench, database_url: str, new_database) -> None:
    add_runs(bench, "succeeded")
    live = add_runs(bench, "scheduled")
    target = own_identity(new_database())
    with databases_of([database_url, target]) as (source_conn, target_conn):
        target_conn.execute("DELETE FROM partitions")
        source_conn.execute("SET tests.reads_all_days = on")
        before = contents(source_conn, 0, 1023)
        moved(f"0-1023={database_url},spare={target}", first=0, last=1023)
        assert contents(target_conn, 0, 1023) == before
        counts = [scalar(conn, "SELECT count(*) FROM live_runs") for conn in (source_conn, target_conn)]
    assert counts == [0, len(live)]


def test_jobs_expire_only_without_runs_on_any_day(bench: Bench) -> None:
    oldest = add_runs(bench, "succeeded")[-1]
    for age in AGES[:-1]:
        bench.conn.execute(
            f"DELETE FROM {days.name_of('runs', days.day_of(bench.now() - timedelta(days=age)))}"
        )
    bench.job()
    bench.conn.execute("UPDATE jobs SET deleted_at = now() - interval '1 year'")
    live_runs.maintain(bench.conn)
    cutoffs = old_rows.cutoffs(bench.conn, retention_days=30, audit_days=30)
    for rule in old_rows.RULES.values():
        list(old_rows.purge(bench.conn, rule, cutoffs))
    assert bench.conn.execute("SELECT job_id FROM jobs").fetchall() == [(oldest.job_id,)]


def test_retention_of_a_day_reads_only_its_neighbours(bench: Bench) -> None:
    oldest = add_runs(bench, "scheduled")[-1]
    day = days.day_of(oldest.scheduled_at)
    assert day not in days.drop_before(bench.conn, day + timedelta(days=1))
    assert min(days.existing(bench.conn)) == day


def test_doctor_locks_few_of_the_days_past_the_retention(
    bench: Bench, database_url: str, rabbitmq_vhost: str
) -> None:
    add_runs(bench, "scheduled")
    live_runs.maintain(bench.conn)
    settings = Settings(database_url=database_url, broker_url=rabbitmq_vhost)
    findings = {finding.code: repr(finding) for finding in examine(settings, services.CHECKS)}
    assert "check_failed" not in findings, findings["check_failed"]
    assert f"since {min(days.existing(bench.conn))}" in findings["days_kept"]
