"""SQL that appends to the account of a run (`tocsin.model.account`), and reads maintenance."""

from __future__ import annotations

from datetime import datetime
from typing import Any

import psycopg

from tocsin.model.account import Window

# Whether the schedule created the run `r`; a backfill that repeats it replaces its origin.
IS_FIRED = """(r.origin = 'schedule' OR (r.account @> '[{"origin": "schedule"}]') IS TRUE)"""
# Whether a user has named the time in the key of the manual run `r`.
HAS_REQUESTED_TIME = (
    "r.origin = 'manual' AND r.scheduled_at NOT BETWEEN r.created_at AND r.created_at + interval '1 ms'"
)
# Whether the run `r` has a scheduled time that was requested, instead of the instant of its start.
HAS_OWN_TIME = f"""(r.origin IN ('schedule', 'backfill') AND r.stands_for IS NULL AND r.rerun_of IS NULL
    OR {HAS_REQUESTED_TIME})"""
# Whether a worker has begun the run `r`. The repair of a workflow has `started_at` from its creation.
HAS_BEGUN = "(r.started_at IS NOT NULL AND r.attempt_started_at IS NOT NULL)"
# Stricter than NOT HAS_BEGUN, which also holds for a poison run between its claim and its isolated start.
IS_UNBEGUN = """(r.started_at IS NULL OR r.attempt_started_at IS NULL AND r.task_kind = 'workflow'
    AND r.attempt <= 1 AND r.reason IS DISTINCT FROM 'handed_over')"""
# Whether the run `r` is queued for its first attempt, and could wait for its limits again.
IS_QUEUED_FOR_START = f"r.status = 'queued' AND {IS_UNBEGUN} AND NOT r.cancel_requested"
WAS_PAUSED = """(r.account @> '[{"paused": true}]') IS TRUE"""
# Whether the run `r` belongs to a backfill, was held by a pause, or is a workflow that was started with a `delay`.
IS_LATE_ON_PURPOSE = f"""(r.origin = 'backfill' OR {WAS_PAUSED}
    OR (r.origin = 'manual' AND r.account -> 0 ->> 'wait' = 'jitter') IS TRUE)"""
# When the run `r` was first allowed to start. The time of a child or an activity derives from its workflow's.
_INTENDED_WAITS = '$[*] ? (@.wait == "jitter" || @.wait == "upstream" || exists(@.again)).until'
DUE_AT = f"""greatest(r.scheduled_at, CASE WHEN r.origin <> 'schedule' THEN r.created_at END,
    (jsonb_path_query_array(r.account, '{_INTENDED_WAITS}') ->> -1)::timestamptz)"""
# When the run `r` first succeeded; a backfill may have repeated it since.
SUCCEEDED_AT = """coalesce(
    (jsonb_path_query_first(r.account, '$[*] ? (@.status == "succeeded").finishedAt') #>> '{}')::timestamptz,
    CASE WHEN r.status = 'succeeded' THEN r.finished_at END)"""

# Both tables are small. An older release records only the last maintenance, in `shard_identity`.
_MAINTENANCE = """
SELECT DISTINCT ON (began_at) * FROM (
    SELECT began_at, ended_at, reason FROM maintenance_windows
    UNION ALL SELECT last_halted_at, resumed_at, NULL FROM shard_identity
    UNION ALL SELECT halted_at, NULL, halt_reason FROM shard_identity
) w WHERE began_at IS NOT NULL AND coalesce(ended_at, 'infinity') > {since} ORDER BY began_at, reason
"""
# Entry for a run that its job's pause has held until now.
PAUSE_WAIT = "jsonb_build_object('wait', 'unknown', 'paused', true, 'until', clock_timestamp())"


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
    """Return the entries that keep the ended execution of the run `r` when it is started again. `by` is SQL."""
    return f"""jsonb_build_array(jsonb_build_object(
        'again', {by}, 'until', clock_timestamp(), 'origin', r.origin, 'status', r.status, 'reason', r.reason,
        'firedAt', r.fired_at, 'startedAt', r.started_at, 'finishedAt', r.finished_at))"""


def appended(entries: str) -> str:
    """Return the account of the run `r` with these entries; NULL leaves it unchanged."""
    return f"coalesce(coalesce(r.account, '[]') || {entries}, r.account)"


def maintenance_sql(since: str) -> str:
    """Return the query of `maintenance_since` for an SQL expression."""
    return _MAINTENANCE.format(since=since)


def maintenance_since(conn: psycopg.Connection[Any], since: datetime) -> list[Window]:
    """Return the maintenance of this shard that had not ended at that time, oldest first."""
    return [Window(*row) for row in conn.execute(maintenance_sql("%s").encode(), (since,))]
