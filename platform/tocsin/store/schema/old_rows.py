"""Delete expired rows during maintenance: idempotency keys, lost workers, jobs of old workflows, unread answers,
takeovers of partitions.
"""

from __future__ import annotations

from datetime import timedelta
from typing import Any

import psycopg

RETENTION = timedelta(hours=24)
LEVEL_DAYS = 400  # a year and a month, to compare a month with that of the year before

# Index: idempotency_keys_age, then the primary key.
_PURGE_KEYS = """
DELETE FROM idempotency_keys k USING (
    SELECT partition_id, key FROM idempotency_keys WHERE created_at < clock_timestamp() - %s
    LIMIT %s FOR UPDATE SKIP LOCKED
) old WHERE k.partition_id = old.partition_id AND k.key = old.key
"""


def purge_keys(conn: psycopg.Connection[Any], limit: int = 10_000) -> int:
    """Delete at most `limit` expired keys; return how many were deleted."""
    return conn.execute(_PURGE_KEYS, (RETENTION, limit)).rowcount


# Index: workflow_jobs_age, then runs_pkey of each day. A sleeping workflow keeps its job, however old it is.
# A job that the previous release has given a schedule or another task is still marked as started, and is kept.
_PURGE_JOBS = """
WITH old AS (
    DELETE FROM workflow_jobs w USING (
        SELECT o.partition_id, o.job_id FROM workflow_jobs o
        WHERE o.sort <> 'job' AND o.created_at < clock_timestamp() - %s
          AND NOT EXISTS (SELECT FROM runs r WHERE r.partition_id = o.partition_id AND r.job_id = o.job_id)
          AND NOT EXISTS (SELECT FROM jobs j WHERE j.partition_id = o.partition_id AND j.job_id = o.job_id
                          AND j.deleted_at IS NULL AND (j.spec_id IS NOT NULL OR j.task_kind <> 'workflow'))
        LIMIT %s FOR UPDATE SKIP LOCKED
    ) o WHERE w.partition_id = o.partition_id AND w.job_id = o.job_id RETURNING w.partition_id, w.job_id
)
DELETE FROM jobs j USING old WHERE j.partition_id = old.partition_id AND j.job_id = old.job_id
"""


def purge_jobs(conn: psycopg.Connection[Any], retention: timedelta, limit: int = 10_000) -> int:
    """Delete the jobs of workflows whose last run is past the retention; return how many were deleted."""
    return conn.execute(_PURGE_JOBS, (retention, limit)).rowcount


def purge_answers(conn: psycopg.Connection[Any]) -> int:
    """Delete answers to queries that no client has read within an hour; return their number.

    Unanswered queries are deleted as well if their workflow has ended.
    """
    return conn.execute(
        "DELETE FROM workflow_inbox i WHERE i.at < clock_timestamp() - interval '1 hour' AND (i.answer IS NOT NULL "
        "OR i.kind = 'query' AND EXISTS (SELECT FROM runs r WHERE r.partition_id = i.partition_id "
        "AND r.job_id = i.job_id AND r.scheduled_at = i.scheduled_at "
        "AND r.status IN ('succeeded', 'failed', 'cancelled', 'skipped')))"
    ).rowcount


def purge_audit(conn: psycopg.Connection[Any], days: int) -> int:
    """Delete older audit events; return how many were deleted. Index: audit_events_age."""
    older = timedelta(days=days)
    return conn.execute("DELETE FROM audit_events WHERE at < clock_timestamp() - %s", (older,)).rowcount


def purge_takeovers(conn: psycopg.Connection[Any], retention: timedelta) -> int:
    """Delete takeovers past the retention; return how many were deleted. The table has some rows per node start."""
    return conn.execute(
        "DELETE FROM takeovers WHERE taken_at < clock_timestamp() - %s", (retention,)
    ).rowcount


def purge_levels(conn: psycopg.Connection[Any], retention: timedelta) -> int:
    """Delete breaches past the retention and daily counts of service levels after LEVEL_DAYS; return their number.

    Index: breaches_newest, level_days_day.
    """
    breaches = conn.execute("DELETE FROM breaches WHERE created_at < clock_timestamp() - %s", (retention,))
    days = conn.execute("DELETE FROM level_days WHERE day < current_date - %s::int", (LEVEL_DAYS,))
    return breaches.rowcount + days.rowcount


def purge_backfills(conn: psycopg.Connection[Any], retention: timedelta) -> int:
    """Delete backfills that ended before the retention; return how many were deleted. The table is small."""
    return conn.execute(
        "DELETE FROM backfills WHERE ended_at < clock_timestamp() - %s", (retention,)
    ).rowcount


def purge_workers(conn: psycopg.Connection[Any]) -> int:
    """Delete workers that were lost a day ago; return how many were deleted. The table is small."""
    return conn.execute(
        "DELETE FROM workers WHERE expires_at < clock_timestamp() - interval '1 day'"
    ).rowcount
