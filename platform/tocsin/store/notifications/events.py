"""Events of jobs and their ends, read in the shards of the jobs. The notices themselves are in `records`.

Events are read from the records that other parts write anyway, after a cursor. Thousands of failures become one row
for each job, cause and channel. Nothing is written when a run ends, and no message is sent from its transaction.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from uuid import UUID

from psycopg import Connection

from tocsin.store.run_sql.accounts import IS_REPAIR, newest_repairs_sql
from tocsin.store.run_sql.targets import TARGET_SQL
from tocsin.store.shards.connections import named_rows

# An event is read after this time, when transactions with earlier events have committed.
LAG = timedelta(seconds=3)

# Index: jobs_notify; one probe for each team.
_TEAMS = """
WITH RECURSIVE teams AS (
    (SELECT namespace FROM jobs WHERE extras ? 'notify' AND deleted_at IS NULL ORDER BY namespace LIMIT 1)
    UNION ALL
    SELECT (SELECT j.namespace FROM jobs j WHERE j.extras ? 'notify' AND j.deleted_at IS NULL
              AND j.namespace > t.namespace ORDER BY j.namespace LIMIT 1)
    FROM teams t WHERE t.namespace IS NOT NULL
)
SELECT namespace FROM teams WHERE namespace IS NOT NULL
"""
_SHARD = "SELECT identity, clock_timestamp() FROM shard_identity"

# The host, image or name that the task uses. Causes that lie in tocsin have none: they affect all jobs alike.
_TARGET = f"""
CASE WHEN e.reason IN ('missed', 'paused', 'late_node', 'late_worker', 'lease_expired', 'upstream', 'maintenance',
                       'unknown') THEN NULL
     WHEN e.reason = 'limit' THEN j.definition #>> '{{concurrency,key}}'
     ELSE {TARGET_SQL} END
"""
# Whether the run `r` belongs to a backfill, or repairs a workflow that does. Index: runs_pkey.
_OF_BACKFILL = f"""(r.origin = 'backfill' OR {IS_REPAIR} AND EXISTS (
    WITH RECURSIVE chain AS (
        SELECT r.origin, r.rerun_of
        UNION ALL SELECT p.origin, p.rerun_of FROM chain c JOIN runs p
            ON (p.partition_id, p.job_id, p.scheduled_at) = (r.partition_id, r.job_id, c.rerun_of)
    ) SELECT FROM chain WHERE origin = 'backfill'))"""
# A breach says less than the failure that caused it.
_LATEST = "ORDER BY e.kind = 'breach', coalesce(e.stands_for, e.scheduled_at) DESC"
# Index: dead_runs_newest, runs_upstream, gaps_created, breaches_newest, jobs_notify; then runs_pkey and jobs_pkey.
# Cost: the events since the cursor. Channel and cause become part of an index, so their lengths are limited.
_EVENTS = f"""
WITH records AS MATERIALIZED (
    SELECT d.partition_id, d.job_id, d.scheduled_at, r.stands_for, d.failed_at AS since, 'failure' AS topic,
           CASE WHEN r.is_of_backfill THEN 'backfill' ELSE 'failure' END AS kind,
           coalesce(r.reason, 'failed') AS reason, r.error, 1::int8 AS count, NULL AS level
    FROM dead_runs d CROSS JOIN LATERAL (
        SELECT {_OF_BACKFILL} AS is_of_backfill, reason, error, stands_for FROM runs r
        WHERE partition_id = d.partition_id AND job_id = d.job_id AND scheduled_at = d.scheduled_at LIMIT 1
    ) r
    WHERE d.failed_at > %(start)s AND d.failed_at <= %(end)s
    UNION ALL
    SELECT partition_id, job_id, scheduled_at, stands_for, finished_at, 'failure', 'upstream', reason, error, 1, NULL
    FROM runs WHERE status = 'skipped' AND reason = 'upstream' AND finished_at > %(start)s AND finished_at <= %(end)s
    UNION ALL
    SELECT partition_id, job_id, scheduled_at, NULL, finished_at, 'missed', 'missed', 'missed', error, 1, NULL
    FROM runs WHERE status = 'skipped' AND reason = 'replaced' AND attempt = 1  -- skipped by a worker
      AND finished_at > %(start)s AND finished_at <= %(end)s
    UNION ALL
    SELECT partition_id, job_id, last_at, NULL, last_at, 'missed', 'missed', 'missed',
           'dropped by the catch-up policy', count, NULL
    FROM gaps WHERE created_at > %(start)s AND created_at <= %(end)s AND reason IS NULL
    UNION ALL
    SELECT partition_id, job_id, scheduled_at, NULL, deadline_at, 'breach', 'breach', cause,
           concat('did not ', level, ' by ', to_char(deadline_at, 'YYYY-MM-DD HH24:MI:SS'), ' UTC'), count, level
    FROM breaches WHERE created_at > %(start)s AND created_at <= %(end)s
    UNION ALL
    SELECT partition_id, job_id, updated_at, NULL, updated_at, 'pause', 'pause', 'paused', pause_reason, 1, NULL
    FROM jobs WHERE namespace = %(team)s AND extras ? 'notify' AND deleted_at IS NULL AND paused
      AND updated_at > %(start)s AND updated_at <= %(end)s
)
SELECT channel, left(concat_ws(' ', CASE WHEN e.kind = 'backfill' THEN e.kind END, e.reason, {_TARGET}),
                     300) AS cause,
       j.job_id, j.name, max(e.since) AS since, (array_agg(e.scheduled_at {_LATEST}))[1] AS scheduled_at,
       (array_agg(e.stands_for {_LATEST}))[1] AS stands_for, (array_agg(e.kind {_LATEST}))[1] AS kind,
       (array_agg(left(e.error, 500) {_LATEST}))[1] AS error,
       coalesce(sum(e.count) FILTER (WHERE e.level IS NULL), 0)::int8 AS events,
       coalesce(sum(e.count) FILTER (WHERE e.level = 'start'), 0)::int8 AS late_starts,
       coalesce(sum(e.count) FILTER (WHERE e.level = 'succeed'), 0)::int8 AS late_successes,
       bool_or(j.extras #> '{{notify,on}}' ? 'recovery') AS closing,
       bool_or(e.kind <> 'pause' AND (e.kind <> 'failure' OR j.paused AND e.since > j.updated_at)) AS is_lasting
FROM records e
JOIN jobs j ON j.partition_id = e.partition_id AND j.job_id = e.job_id
CROSS JOIN LATERAL (SELECT DISTINCT jsonb_array_elements_text(j.extras #> '{{notify,to}}')) AS c (channel)
WHERE j.namespace = %(team)s AND j.extras ? 'notify' AND j.deleted_at IS NULL
  AND j.extras #> '{{notify,on}}' ? e.topic AND length(channel) <= 128
GROUP BY 1, 2, j.job_id, j.name
"""

_OF_JOB = "r.partition_id = k.partition_id AND r.job_id = k.job_id"
# The first reason that applies. Index: jobs_pkey, dead_runs_pkey, runs_pkey of the days since the event; at the end
# of a backfill's failures, of all days. `latest` is the run of the event, or its newest repair.
_CLOSE_REASONS = f"""
SELECT CASE
    WHEN j.job_id IS NULL THEN 'deleted'
    WHEN NOT coalesce(j.extras #> '{{notify,to}}' ? k.channel, false) THEN 'unsubscribed'
    WHEN k.kind = 'pause' THEN CASE WHEN NOT j.paused THEN 'resumed' END
    WHEN k.kind = 'backfill' THEN CASE
        WHEN EXISTS (SELECT FROM dead_runs d JOIN runs r USING (partition_id, job_id, scheduled_at)
                     WHERE {_OF_JOB} AND {_OF_BACKFILL}) THEN NULL
        WHEN EXISTS (SELECT FROM runs r WHERE {_OF_JOB} AND r.finished_at IS NULL
                       AND (r.past_attempts IS NOT NULL OR r.rerun_of IS NOT NULL) AND {_OF_BACKFILL}) THEN NULL
        WHEN latest.is_open THEN NULL
        WHEN latest.status = 'succeeded' THEN 'recovered'
        WHEN latest.status IS NULL THEN 'expired'
        ELSE 'discarded' END
    WHEN EXISTS (SELECT FROM runs r WHERE {_OF_JOB} AND r.scheduled_at >= latest.at AND r.status = 'succeeded'
                   AND r.finished_at > k.since AND coalesce(r.stands_for, r.scheduled_at) >= latest.at)
        THEN CASE WHEN k.kind = 'failure' THEN 'recovered' ELSE 'continued' END
    WHEN j.paused THEN 'paused'
    WHEN k.kind = 'failure' AND latest.status IS NULL THEN 'expired'
    WHEN k.kind = 'failure' AND latest.status IN ('failed', 'cancelled') AND NOT latest.is_open THEN 'discarded'
END
FROM unnest(%(partitions)s::int2[], %(jobs)s::uuid[], %(channels)s::text[], %(kinds)s::text[],
            %(since)s::timestamptz[], %(scheduled_times)s::timestamptz[])
     WITH ORDINALITY AS k (partition_id, job_id, channel, kind, since, scheduled_at, n)
LEFT JOIN jobs j ON j.partition_id = k.partition_id AND j.job_id = k.job_id AND j.deleted_at IS NULL
LEFT JOIN LATERAL (SELECT * FROM runs r WHERE {_OF_JOB} AND r.scheduled_at = k.scheduled_at LIMIT 1) own ON true
LEFT JOIN LATERAL (
    SELECT * FROM ({newest_repairs_sql("k.partition_id", "k.job_id", "own.created_at")}) newest
    WHERE own.task_kind = 'workflow' AND repaired_at = k.scheduled_at OFFSET 0
) repair ON true
CROSS JOIN LATERAL (
    SELECT coalesce(own.stands_for, k.scheduled_at) AS at, coalesce(repair.status, own.status) AS status,
           repair.status IS NOT NULL AND repair.finished_at IS NULL OR EXISTS (
               SELECT FROM dead_runs r WHERE {_OF_JOB}
                 AND r.scheduled_at = coalesce(repair.scheduled_at, k.scheduled_at)
           ) AS is_open
) latest
ORDER BY k.n
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class Event:
    """Events of one job with the same cause, for one channel; with the details of the latest."""

    channel: str
    cause: str
    job_id: UUID
    name: str
    since: datetime  # a later success ends it
    scheduled_at: datetime
    stands_for: datetime | None
    kind: str
    error: str | None
    events: int  # other than breaches
    late_starts: int
    late_successes: int
    closing: bool  # the job wants a message about the end
    is_lasting: bool  # reported even if it is over before the first message


@dataclass(frozen=True, slots=True, kw_only=True)
class AffectedJob:
    """Job that was still affected at the last look."""

    partition: int
    job_id: UUID
    channel: str
    cause: str
    kind: str
    namespace: str
    since: datetime
    scheduled_at: datetime


def teams(conn: Connection) -> list[str]:
    """Return the teams that have jobs with `notify` in this shard."""
    return [team for (team,) in conn.execute(_TEAMS)]


def shard_now(conn: Connection) -> tuple[UUID, datetime]:
    """Return the identity of the shard and the time up to which its events are complete."""
    identity, now = conn.execute(_SHARD).fetchall()[0]
    return identity, now - LAG


def between(conn: Connection, team: str, start: datetime, end: datetime) -> list[Event]:
    """Return the events of a team after `start`, up to `end`."""
    rows = named_rows(conn, _EVENTS, {"team": team, "start": start, "end": end})
    return [Event(**row._asdict()) for row in rows]


def close_reasons(conn: Connection, jobs: Sequence[AffectedJob]) -> dict[AffectedJob, str]:
    """Return the jobs that are no longer affected, each with the reason."""
    arguments = {
        "partitions": [job.partition for job in jobs],
        "jobs": [job.job_id for job in jobs],
        "channels": [job.channel for job in jobs],
        "kinds": [job.kind for job in jobs],
        "since": [job.since for job in jobs],
        "scheduled_times": [job.scheduled_at for job in jobs],
    }
    rows = conn.execute(_CLOSE_REASONS, arguments)
    return {job: reason for job, (reason,) in zip(jobs, rows, strict=True) if reason}
