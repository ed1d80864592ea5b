"""How the hot statements are executed: their work grows with the rows that are due, not with their square."""

from __future__ import annotations

import re
from datetime import timedelta
from typing import Any
from uuid import uuid4

import pytest

from beatshard.firing import shard_loop
from beatshard.services.periodic_service import KEY_LOOKUPS
from tests.support.builder import Bench
from tests.support.databases import scalar
from tests.support.query_plans import compared_in_vain, generic, nodes
from tests.support.table import Table
from tocsin.clock import to_micros
from tocsin.ids import RunKey, partition_of
from tocsin.model.status import Reason
from tocsin.store.attempts import leases, results, returned_steps, workflow_facts
from tocsin.store.attempts.records import Ending, Lease, Result
from tocsin.store.run_sql.overlap_queue import RELEASE_OF_JOBS
from tocsin.store.runs.output import Output
from tocsin.store.service_levels import sql as service_level_sql
from tocsin.store.shards import async_connections
from tocsin.store.shards.day_ranges import Days
from tocsin.store.shards.session import settings_sql
from tocsin.store.transitions import attempts, creation, details, queueing, workflows
from tocsin.store.triggers import firing, sql
from tocsin.store.triggers.partitions import ALL_TIME
from tocsin.store.triggers.sql import COUNT_LIVE
from tocsin.store.workflows import sql as workflow_sql

pytestmark = pytest.mark.gate

DUE = 300
NODE_SESSION = settings_sql(shard_loop._SESSION, local=False)


@pytest.mark.slow
@pytest.mark.parametrize("overlap", ["allow", "skip"])
@pytest.mark.parametrize("schedules", [1, DUE])
def test_firing_joins_each_row_once(bench: Bench, overlap: str, schedules: int) -> None:
    """Without statistics and after ANALYZE: no join compares rows that do not belong together."""
    at = bench.now() - timedelta(seconds=1)
    with bench.conn.transaction():
        for number in range(DUE):
            schedule = {"everySec": 3600 + number % schedules, "anchor": at.isoformat()}
            bench.job(at, schedule=schedule, concurrency={"overlap": overlap})
    statement, expected = (
        (creation.FIRE, bench.plans.expected)
        if overlap == "allow"
        else (creation.FIRE_IDLE, bench.plans.expected_with_overlap_policy)
    )
    bench.conn.execute(NODE_SESSION)
    firing.look_ahead(bench.conn, bench.plans, list(bench.owned), 5.0)
    keys = [key for _, key in expected.due(bench.owned, bench.now(), 1000)]
    made = bench.plans.prepare(bench.conn, keys, bench.now())
    args = {
        "partitions": list(bench.owned),
        "now": bench.now(),
        "limit": 1000,
        "teams": [],
        "since": ALL_TIME,
        **firing._plan_arrays(made),
    }
    for analyze in ("", "ANALYZE jobs, triggers, runs"):
        if analyze:
            bench.conn.execute(analyze)
        with bench.conn.transaction(force_rollback=True):
            row = bench.conn.execute("EXPLAIN (ANALYZE, FORMAT JSON) " + statement, args).fetchone()
        plan = row[0][0]["Plan"]
        inserted = [
            n for n in nodes(plan) if n.get("Relation Name", "").startswith("runs") and "Tuples Inserted" in n
        ]
        assert [n["Tuples Inserted"] for n in inserted] == [DUE], analyze
        assert compared_in_vain(plan) == 0, analyze


def test_fired_triggers_are_not_read_again_before_the_vacuum(bench: Bench) -> None:
    job = bench.job(bench.now() - timedelta(hours=1), schedule="@daily")
    bench.conn.execute(
        "INSERT INTO triggers (partition_id, fire_at, job_id, scheduled_at, kind, job_version)"
        " SELECT partition_id, fire_at, gen_random_uuid(), scheduled_at, kind, 1 FROM triggers, generate_series(1, 20000)"
    )
    bench.conn.execute("ALTER TABLE triggers SET (autovacuum_enabled = false); DELETE FROM triggers")
    bench.conn.execute(NODE_SESSION)
    arguments = {"partitions": [partition_of(job)], "horizon": timedelta(0), "limit": 1000, "since": ALL_TIME}
    arguments["written_since"] = None
    explain = "EXPLAIN (ANALYZE, BUFFERS, FORMAT JSON) " + sql.LOOK_AHEAD
    first, *_, last = (bench.conn.execute(explain, arguments).fetchone()[0][0]["Plan"] for _ in range(10))
    assert last["Shared Hit Blocks"] < 0.7 * first["Shared Hit Blocks"]


@pytest.mark.slow
@pytest.mark.parametrize("jobs", [1, DUE])
def test_sending_reads_only_the_due_runs_of_a_job(bench: Bench, jobs: int) -> None:
    """A backfill has many runs of one job in a day, for which there are no statistics yet."""
    at = bench.now() - timedelta(seconds=DUE)
    job = min(bench.job() for _ in range(jobs))
    bench.conn.execute(
        "INSERT INTO runs (partition_id, job_id, scheduled_at, status, origin, attempt, job_version, tier, task_kind)"
        " SELECT partition_id, job_id, %s + n * interval '1 second', 'scheduled', 'backfill', 0, 1, tier, task_kind"
        " FROM jobs, generate_series(1, %s) AS n",
        (at, DUE // jobs),
    )
    bench.conn.execute(
        "INSERT INTO triggers (partition_id, fire_at, job_id, scheduled_at, kind, job_version, attempt)"
        " SELECT partition_id, scheduled_at, job_id, scheduled_at, 'run', 1, 1 FROM runs ORDER BY scheduled_at, job_id LIMIT 50"
    )
    bench.conn.execute(NODE_SESSION)
    arguments = {
        "partitions": list(bench.owned),
        "now": bench.now(),
        "limit": 1000,
        "teams": [],
        "since": ALL_TIME,
    }
    with bench.conn.transaction(force_rollback=True):
        row = bench.conn.execute(
            "EXPLAIN (ANALYZE, FORMAT JSON) " + Days.between(at, bench.now()).bind(queueing.SEND), arguments
        ).fetchone()
    plan = row[0][0]["Plan"]
    assert plan["Actual Rows"] == 50 + 2, "the runs, and two counts"
    assert compared_in_vain(plan) == 0
    assert job in {run.job_id for run in firing.fire(bench.conn, bench.plans, bench.owned, limit=100).runs}


def _statements(held: list[Lease]) -> dict[str, tuple[str, dict[str, Any]]]:
    """Return the statements that are executed for every attempt, by name."""
    keys, lease = leases.lease_arguments(held), timedelta(seconds=30)
    days = leases.days_of(held)
    long = Output(content=b"x" * 2000, content_type=None, size=2000, truncated=False)
    short = [Result(lease=run_lease, blocks_others=False, ending=Ending.SUCCEEDED) for run_lease in held]
    retries = [
        Result(
            lease=run_lease, blocks_others=False, ending=Ending.RETRY, reason=Reason.HTTP_STATUS, output=long
        )
        for run_lease in held
    ]
    return {
        "claim": (days.bind(attempts.CLAIM), {**keys, "owner": "w", "lease": lease, "routes": []}),
        "heartbeat": (days.bind(details.HEARTBEAT), {**keys, "lease": lease, "grace": lease}),
        "hand over": (
            days.bind(attempts.AWAIT_CALLBACK),
            {
                **keys,
                "http_statuses": [202] * len(held),
                "sent": [None] * len(held),
                "deliveries": [None] * len(held),
            },
        ),
        "end": results.finish_statements(short)[0][:2],
        "finish": results.finish_statements(retries)[0][:2],
    }


@pytest.mark.slow
@pytest.mark.parametrize("counted", ["never", "when all were queued", "when all were running"])
def test_worker_statements_read_only_their_own_runs(bench: Bench, counted: str) -> None:
    """Whatever the statistics say: of what is running, each statement is about a hundredth."""
    at = bench.now() - timedelta(seconds=DUE)
    with bench.conn.transaction():
        jobs = [bench.job() for _ in range(DUE)]
    bench.conn.execute(
        "INSERT INTO runs (partition_id, job_id, scheduled_at, status, origin, attempt, job_version, tier, task_kind)"
        " SELECT partition_id, job_id, %s + n * interval '1 second', 'queued', 'schedule', 1, 1, tier, task_kind"
        " FROM jobs, generate_series(1, 10) AS n",
        (at,),
    )
    if counted == "when all were queued":
        bench.conn.execute("ANALYZE jobs, runs")
    bench.conn.execute(async_connections.SESSION_SQL)
    scheduled_times = [to_micros(at + timedelta(seconds=n)) for n in range(1, 11)]
    held = [
        Lease(key=RunKey(job, scheduled_us), attempt=1, token=uuid4())
        for job in jobs
        for scheduled_us in scheduled_times
    ]
    bench.conn.execute(*_statements(held)["claim"])
    if counted == "when all were running":
        bench.conn.execute("ANALYZE jobs, runs")
    few = held[::100]
    for name, (statement, arguments) in _statements(few).items():
        with bench.conn.transaction(force_rollback=True):
            row = bench.conn.execute("EXPLAIN (ANALYZE, FORMAT JSON) " + statement, arguments).fetchone()
        plan = row[0][0]["Plan"]
        assert plan["Actual Rows"] == len(few), name
        # Output texts are joined by number, which compares only the batch's few rows with each other.
        assert compared_in_vain(plan) <= (len(few) ** 2 if name == "finish" else 0), name


@pytest.mark.slow
@pytest.mark.parametrize("size", [200, 2000])
def test_first_burst_of_a_day_is_not_compared_with_each_key(bench: Bench, size: int) -> None:
    """Without statistics, the limits of the day must not make its table look nearly empty."""
    job, at = bench.job(), bench.now() - timedelta(seconds=1)
    bench.conn.execute(
        "INSERT INTO runs (partition_id, job_id, scheduled_at, status, origin, attempt, job_version, tier, task_kind)"
        " SELECT partition_id, job_id, %s + n * interval '1 microsecond', 'queued', 'schedule', 1, 1, tier, task_kind"
        " FROM jobs, generate_series(0, 1999) AS n",
        (at,),
    )
    bench.conn.execute(async_connections.SESSION_SQL)
    held = [Lease(key=RunKey(job, to_micros(at) + n), attempt=1, token=uuid4()) for n in range(size)]
    statements, comparisons = _statements(held), {}
    for name in ("claim", "heartbeat", "end"):
        statement, arguments = statements[name]
        plan = bench.conn.execute("EXPLAIN (ANALYZE, FORMAT JSON) " + statement, arguments).fetchone()[0][0][
            "Plan"
        ]
        assert plan["Actual Rows"] == size
        comparisons[name] = compared_in_vain(plan)
    assert comparisons == {"claim": 0, "heartbeat": 0, "end": 0}


def test_search_for_due_checks_reads_no_future_check(bench: Bench) -> None:
    bench.conn.execute(
        "INSERT INTO checks (partition_id, job_id, level, within_us, checked_to, check_at)"
        " SELECT n % 1024, gen_random_uuid(), 'start', 1, now(), now() + interval '1 h' FROM generate_series(1, 5000) n"
    )
    bench.conn.execute("ANALYZE checks")
    bench.conn.execute(settings_sql(KEY_LOOKUPS, local=False))
    explain = "EXPLAIN (ANALYZE, BUFFERS, FORMAT JSON) " + service_level_sql.DUE
    plan = bench.conn.execute(explain, {"partitions": list(range(1024))}).fetchone()[0][0]["Plan"]
    assert sum(node.get("Rows Removed by Filter", 0) for node in nodes(plan)) == 0
    assert plan["Shared Hit Blocks"] < 50


@pytest.mark.slow
@pytest.mark.parametrize("analyzed_runs", [0, 20])
def test_generic_plans_of_a_new_day_stay_good_when_it_fills(
    table: Table, database_url: str, analyzed_runs: int
) -> None:
    """Workers keep these plans until the next ANALYZE."""
    job = table.job()
    keys = [table.run(job, status="running") for _ in range(analyzed_runs or 1)]
    if analyzed_runs:
        table.conn.execute("ANALYZE runs")
    statements = (
        attempts.CLAIM, leases.CLAIM_WORKFLOWS, workflow_facts.READ, returned_steps.READ,
        queueing.SEND_NOTIFIED, workflows.STORE_TASKS, creation.START_CHILDREN, workflow_sql.APPEND,
        workflow_sql.INBOX, workflow_sql.HISTORY, RELEASE_OF_JOBS, COUNT_LIVE,
    )  # fmt: skip
    table.conn.execute(
        settings_sql(async_connections.tuning_with(async_connections.GENERIC_PLANS), local=False)
    )
    for number, statement in enumerate(statements):
        numbered = generic(Days.of_keys(keys).bind(statement))
        table.conn.execute(f"PREPARE hot_{number} AS {numbered}".encode())
        nulls = ", ".join("NULL" for _ in set(re.findall(r"\$\d+", numbered)))
        plan = scalar(table.conn, f"EXPLAIN (FORMAT JSON) EXECUTE hot_{number} ({nulls})")[0]["Plan"]
        scans = [
            node for node in nodes(plan)
            if re.fullmatch(r"\w+_\d{8}", node.get("Relation Name", "")) and "Scan" in node["Node Type"]
        ]  # fmt: skip
        assert [node for node in scans if "job_id =" not in node.get("Index Cond", "")] == [], statement[:80]
