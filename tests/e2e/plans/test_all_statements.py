"""No statement of a broad workload reads far more rows than it receives, returns or changes.

Each connection has the settings of its real process, so those of the worker use generic plans.
A statement that the workload does not execute is only planned, on the same tables.
"""

from __future__ import annotations

import pytest

from tests.e2e.combined.deployment import DAY, START, deployed
from tests.e2e.plans import recording
from tests.e2e.plans.generic_plans import Planner
from tests.e2e.plans.workload import IDLE_JOBS, Workload
from tests.support.postgres import StockPostgres
from tocsin.store.schema.migrate import upgrade
from tocsin.store.shards import connect

ROWS_PER_USEFUL_ROW = 20
PART_OF_A_TABLE, WHOLE_TABLE = IDLE_JOBS * 3 // 4, IDLE_JOBS * 3  # rows
# Statements that may read a whole table even with statistics, by reason.
SCANS = {
    "counts rows, up to a limit above this database's size": (
        "runs.hourly._matching", "runs.hourly.count", "runs.lateness._waits", "runs.lateness.measure",
        "runs.recent._by_time", "scheduled_times.calendar._NEXT_BY_TIME", "scheduled_times.calendar.jobs_by_spec",
    ),
    "belongs to the hourly retention, which examines whole days": (
        "SELECT FROM runs x WHERE NOT EXISTS (SEL", "SELECT c.oid::regclass::text FROM pg_des",
        "schema.live_runs._UNCOPIED", "schema.old_rows._WITH_RUNS",
    ),
    "joins by key, and one pass over a table of this size is cheaper than the expected lookups": (
        "jobs.listing.partial", "runs.summary.delayed_by_team", "service_levels.reading._merged",
        "transitions.edits.ADMIT_AGAIN", "transitions.edits.RECALL", "workflows.live_histories._TASKS",
        "runs.reading._past_attempts", "transitions.edits.UNQUEUE", "INSERT INTO old_live_runs (partition_id,",
    ),
}  # fmt: skip
# Statements that have no useful plan of their own, with the reason.
NOT_PLANNED = {
    "dead_letters.dead_messages._PUT": "the count stops at a limit",
    "delayed.sql.REVOKE_STAMPED": "its transaction allows the bitmap scan that its index needs",
    "notifications.records._SHOWN_JOBS": "it is a part of _PRESENT",
    "tocsin.diagnosis.services._HAS_DELAYED": "it reads one row",
}


def run_workload(*, has_statistics: bool) -> tuple[list[recording.Execution], dict[str, set[str]]]:
    """Return the executions, and the whole tables that each other statement would read."""
    with StockPostgres(settings={**recording.SETTINGS, "autovacuum": False, "fsync": False}) as server:
        upgrade(server.url, days_ahead=0)
        with connect(server.url) as conn:
            conn.execute("ALTER ROLE CURRENT_USER SET auto_explain.log_min_duration = 0")
        with recording.named_callers(), deployed(server.url, Workload) as workload:
            workload.fill()
            if has_statistics:
                workload.db.execute("ANALYZE")  # the day of the bursts is still empty, as after midnight
                server.log_path.write_text("")
            workload.run()
            executions = list(recording.executions(server.log_path.read_text()))
            workload.fill_today()
            return executions, planned_scans(Planner(workload.db, START + 5 * DAY), executions)


def planned_scans(planner: Planner, executions: list[recording.Execution]) -> dict[str, set[str]]:
    executed = {name for execution in executions for name in recording.statements_in(execution.query)}
    return {
        name: tables
        for name, statement in recording.statements().items()
        if name not in executed and name not in NOT_PLANNED and (tables := planner.whole_tables(statement))
    }


def wasteful(executions: list[recording.Execution], allowance: int) -> dict[str, str]:
    return {
        recording.name_of(query): f"{step} has read {read} rows for {useful}"
        for query, read, useful, step in executions
        if read > allowance + ROWS_PER_USEFUL_ROW * useful
    }


@pytest.mark.slow
def test_without_statistics_no_table_is_read_repeatedly():
    executions, scans = run_workload(has_statistics=False)
    assert wasteful(executions, WHOLE_TABLE) == {}
    assert scans == {}


@pytest.mark.long
@pytest.mark.gate
def test_with_statistics_no_whole_table_is_read():
    executions, _ = run_workload(has_statistics=True)
    assert wasteful(executions, WHOLE_TABLE) == {}
    excused = set().union(*SCANS.values())
    assert {
        name: text for name, text in wasteful(executions, PART_OF_A_TABLE).items() if name not in excused
    } == {}
