"""SQL that appends to the account of a run (`tocsin.model.account`), finds its repairs, and reads maintenance."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime
from typing import Any
from uuid import UUID

import psycopg

from tocsin.ids import partition_of
from tocsin.model.account import COLUMNS, Window
from tocsin.store.shards.connections import named_rows

# Whether the schedule created the run `r`; a backfill that repeats it replaces its origin.
IS_FIRED = """(r.origin = 'schedule' OR (r.account @> '[{"origin": "schedule"}]') IS TRUE)"""
# Whether the run `r` has a scheduled time that was requested, instead of the instant of its start.
HAS_OWN_TIME = """(r.origin IN ('schedule', 'backfill') AND r.stands_for IS NULL AND r.rerun_of IS NULL
    OR r.origin = 'manual' AND r.scheduled_at NOT BETWEEN r.created_at AND r.created_at + interval '1 ms')"""
# Whether a worker has begun the run `r`. The repair of a workflow has `started_at` from its creation.
HAS_BEGUN = "(r.started_at IS NOT NULL AND r.attempt_started_at IS NOT NULL)"
WAS_PAUSED = """(r.account @> '[{"paused": true}]') IS TRUE"""
# Whether the run `r` belongs to a backfill, was held by a pause, or is a workflow that was started with a `delay`.
IS_LATE_ON_PURPOSE = f"""(r.origin = 'backfill' OR {WAS_PAUSED}
    OR (r.origin = 'manual' AND r.account -> 0 ->> 'wait' = 'jitter') IS TRUE)"""
# The runs `r` that backfills made for times older than the history, from `low` to `high`. Each has the instant of its
# start in its key. Index: backfills_pkey, runs_pkey of the days on which these backfills ran.
STAND_INS = """FROM backfills b CROSS JOIN LATERAL (
    SELECT * FROM runs r WHERE r.partition_id = b.partition_id AND r.job_id = b.job_id
      AND r.scheduled_at BETWEEN b.created_at AND coalesce(b.ended_at, 'infinity')
      AND r.stands_for BETWEEN %(low)s AND %(high)s AND r.rerun_of IS NULL
    OFFSET 0
) r WHERE b.partition_id = %(partition)s AND b.job_id = %(job)s AND b.from_at <= %(high)s AND b.to_at >= %(low)s
      AND b.from_at < coalesce(b.ended_at, 'infinity') - interval '1 day'"""
_OF_RUN = "(e.partition_id, e.job_id, e.scheduled_at) = (r.partition_id, r.job_id, r.scheduled_at)"
# Whether a reset has created the run `r`, unlike a plain rerun. Releases up to 0.2.0 set no `stands_for`, so their
# repairs are recognized by the event. Index: workflow_events_pkey, workflow_inbox_pkey.
IS_REPAIR = f"""(r.rerun_of IS NOT NULL AND (r.stands_for IS NOT NULL OR r.task_kind = 'workflow' AND EXISTS (
    SELECT FROM workflow_events e WHERE {_OF_RUN} AND e.kind = 'reset'
    UNION ALL SELECT FROM workflow_inbox e WHERE {_OF_RUN} AND e.kind IN ('reset', 'repair'))))"""

# Both tables are small. An older release records only the last maintenance, in `shard_identity`.
_MAINTENANCE = """
SELECT DISTINCT ON (began_at) * FROM (
    SELECT began_at, ended_at, reason FROM maintenance_windows
    UNION ALL SELECT last_halted_at, resumed_at, NULL FROM shard_identity
    UNION ALL SELECT halted_at, NULL, halt_reason FROM shard_identity
) w WHERE began_at IS NOT NULL AND coalesce(ended_at, 'infinity') > {since} ORDER BY began_at, reason
"""


def wait(cause: str, until: str, when: str = "true") -> str:
    """Return the entries for a wait that has ended, none unless `when` holds. `until` and `when` are SQL."""
    entry = f"jsonb_build_array(jsonb_build_object('wait', '{cause}', 'until', ({until})::timestamptz))"
    return entry if when == "true" else f"CASE WHEN {when} THEN {entry} END"


def node_wait(fire_at: str) -> str:
    """Return the entries for the run `r`, whose trigger was due at `fire_at` and is fired at `now`.

    A prompt node leaves none, so manual runs do not pay for an account.
    """
    is_late = (
        f"r.started_at IS NULL AND r.own IS NULL AND {fire_at} < %(now)s::timestamptz - interval '1 second'"
    )
    return wait("node", "%(now)s", is_late)


def jitter_wait(job_id: str, scheduled_at: str, jitter_us: str) -> str:
    """Return the first entries of a run that is created `now`: its jitter, unless an edit has cut that short."""
    until = f"least({scheduled_at} + jitter_of({job_id}, {scheduled_at}, {jitter_us}), %(now)s::timestamptz)"
    return wait("jitter", until, f"{jitter_us} > 0")


def delay(until: str) -> str:
    """Return the first entries of a workflow that starts at `until`, if that is not NULL.

    The entry is that of a jitter, which earlier releases can read.
    """
    return wait("jitter", until, f"{until} IS NOT NULL")


def again(by: str) -> str:
    """Return the entries that keep the ended execution of the run `r` when it is started again."""
    return f"""jsonb_build_array(jsonb_build_object(
        'again', '{by}', 'until', clock_timestamp(), 'origin', r.origin, 'status', r.status, 'reason', r.reason,
        'firedAt', r.fired_at, 'startedAt', r.started_at, 'finishedAt', r.finished_at))"""


def appended(entries: str) -> str:
    """Return the account of the run `r` with these entries; NULL leaves it unchanged."""
    return f"coalesce(coalesce(r.account, '[]') || {entries}, r.account)"


def repairs_sql(partition: str, job: str, since: str) -> str:
    """Return the query for the repairs of the job's runs that were created from `since` on. The arguments are SQL.

    A repair has a row for each run before it in its chain, whose key has the time `repaired_at`.
    Index: runs_pkey. Cost: the job's runs since then, so callers use it only for workflows.
    """
    return f"""WITH RECURSIVE repairs AS MATERIALIZED (
        SELECT r.scheduled_at, r.rerun_of, {", ".join(f"r.{name}" for name in COLUMNS)} FROM runs r
        WHERE r.partition_id = {partition} AND r.job_id = {job} AND r.scheduled_at >= {since} AND {IS_REPAIR}
    ), chains AS (
        SELECT rerun_of AS repaired_at, * FROM repairs
        UNION ALL SELECT c.repaired_at, r.* FROM chains c JOIN repairs r ON r.rerun_of = c.scheduled_at
    ) SELECT * FROM chains"""


def newest_repairs_sql(partition: str, job: str, since: str) -> str:
    """Return `repairs_sql` with only the outcome of each repaired run: the repair that is live or has ended last.

    A run that was started again after its repairs is its own outcome, and has no row.
    """
    return f"""SELECT DISTINCT ON (repaired_at) * FROM ({repairs_sql(partition, job, since)}) repair
    WHERE NOT EXISTS (
        SELECT FROM runs r WHERE r.partition_id = {partition} AND r.job_id = {job}
          AND r.scheduled_at = repair.repaired_at AND coalesce(r.finished_at, 'infinity') > repair.finished_at
        OFFSET 0
    ) ORDER BY repaired_at, finished_at DESC, scheduled_at DESC"""


def repairs_of(conn: psycopg.Connection[Any], job_id: UUID, at: datetime, run: Any) -> list[Any]:
    """Return the repairs of the run with this time in its key, oldest first."""
    if run.task_kind != "workflow":
        return []
    statement = f"{repairs_sql('%s', '%s', '%s')} WHERE repaired_at = %s ORDER BY scheduled_at"
    return named_rows(conn, statement, (partition_of(job_id), job_id, run.created_at, at))


def with_newest_repairs(conn: psycopg.Connection[Any], job_id: UUID, runs: Sequence[Any]) -> list[Any]:
    """Return these runs of a job, with the newest repair in the place of each repaired one."""
    since = min((run.created_at for run in runs if run.task_kind == "workflow"), default=None)
    if since is None:
        return list(runs)
    arguments = {"partition": partition_of(job_id), "job": job_id, "since": since}
    rows = named_rows(conn, newest_repairs_sql("%(partition)s", "%(job)s", "%(since)s"), arguments)
    repairs = {row.repaired_at: row for row in rows}
    return [repairs.get(run.scheduled_at, run) for run in runs]


def maintenance_sql(since: str) -> str:
    """Return the query of `maintenance_since` for an SQL expression."""
    return _MAINTENANCE.format(since=since)


def maintenance_since(conn: psycopg.Connection[Any], since: datetime) -> list[Window]:
    """Return the maintenance of this shard that had not ended at that time, oldest first."""
    return [Window(*row) for row in conn.execute(maintenance_sql("%s").encode(), (since,))]
