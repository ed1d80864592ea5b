"""Events and states in the shards of jobs and channels. The notices themselves are in `records`.

Events are read from the records that other parts write anyway, after a cursor. Thousands of failures become one row
for each job, cause and channel. Nothing is written when a run ends, and no message is sent from its transaction.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any
from uuid import UUID

import psycopg

from tocsin.ids import partition_of_name
from tocsin.model.status import FINAL
from tocsin.store.shards.connections import named_rows

Connection = psycopg.Connection[Any]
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
_TARGET = """
CASE WHEN e.reason IN ('missed', 'paused', 'late_node', 'late_worker', 'lease_expired') THEN NULL
     WHEN e.reason = 'limit' THEN j.definition #>> '{concurrency,key}'
     ELSE coalesce(substring(j.definition #>> '{task,http,url}' FROM '^[a-z]+://([^/?#]+)'),
                   j.definition #>> '{task,docker,image}', j.definition #>> '{task,celery,name}',
                   j.definition #>> '{task,workflow,name}') END
"""
# Index: dead_runs_newest, gaps_created, breaches_newest, jobs_notify; then runs_pkey and jobs_pkey. Cost: the events
# since the cursor.
_EVENTS = f"""
WITH records AS (
    SELECT d.partition_id, d.job_id, d.scheduled_at, d.failed_at AS since, 'failure' AS kind,
           coalesce(r.reason, 'failed') AS reason, 1::int8 AS count
    FROM dead_runs d CROSS JOIN LATERAL (
        SELECT reason FROM runs WHERE partition_id = d.partition_id AND job_id = d.job_id
          AND scheduled_at = d.scheduled_at LIMIT 1
    ) r
    WHERE d.failed_at > %(start)s AND d.failed_at <= %(end)s
    UNION ALL
    SELECT g.partition_id, g.job_id, g.last_at, g.last_at, 'missed', 'missed', g.count FROM gaps g
    WHERE g.created_at > %(start)s AND g.created_at <= %(end)s AND to_jsonb(g) ->> 'reason' IS NULL
    UNION ALL
    SELECT b.partition_id, b.job_id, b.scheduled_at, b.deadline_at, 'breach', b.cause, b.count FROM breaches b
    WHERE b.created_at > %(start)s AND b.created_at <= %(end)s
    UNION ALL
    SELECT j.partition_id, j.job_id, j.updated_at, j.updated_at, 'pause', 'paused', 1 FROM jobs j
    WHERE j.namespace = %(team)s AND j.extras ? 'notify' AND j.deleted_at IS NULL AND j.paused
      AND j.updated_at > %(start)s AND j.updated_at <= %(end)s
), events AS MATERIALIZED (
    SELECT partition_id, job_id, kind, reason, max(since) AS since, max(scheduled_at) AS scheduled_at,
           sum(count) AS count
    FROM records GROUP BY partition_id, job_id, kind, reason
)
SELECT channel, concat_ws(' ', e.reason, {_TARGET}) AS cause, j.job_id, j.name, max(e.since), max(e.scheduled_at),
       sum(e.count)::int8, bool_or(j.extras #> '{{notify,on}}' ? 'recovery'), bool_or(e.kind IN ('missed', 'breach'))
FROM events e
JOIN jobs j ON j.partition_id = e.partition_id AND j.job_id = e.job_id
CROSS JOIN LATERAL jsonb_array_elements_text(j.extras #> '{{notify,to}}') AS channel
WHERE j.namespace = %(team)s AND j.extras ? 'notify' AND j.deleted_at IS NULL AND j.extras #> '{{notify,on}}' ? e.kind
  AND (e.kind = 'pause' OR NOT j.paused)
GROUP BY channel, cause, j.job_id, j.name
"""

# Index: jobs_pkey, runs_pkey of the days since the event.
_RECOVERED = """
SELECT k.n
FROM unnest(%(partitions)s::int2[], %(jobs)s::uuid[], %(paused)s::bool[], %(since)s::timestamptz[],
            %(scheduled_times)s::timestamptz[])
     WITH ORDINALITY AS k (partition_id, job_id, paused, since, scheduled_at, n)
LEFT JOIN jobs j ON j.partition_id = k.partition_id AND j.job_id = k.job_id AND j.deleted_at IS NULL
WHERE j.job_id IS NULL OR j.paused <> k.paused OR NOT k.paused AND EXISTS (
    SELECT FROM runs r WHERE r.partition_id = k.partition_id AND r.job_id = k.job_id
      AND r.scheduled_at >= k.scheduled_at AND r.status = 'succeeded' AND r.finished_at > k.since)
"""

# Index: jobs_name.
_CHANNEL = """
SELECT job_id, paused, definition #> '{task,notice,quiet}' AS quiet FROM jobs
WHERE partition_id = %s AND namespace = %s AND name = %s AND deleted_at IS NULL AND task_kind = 'notice'
"""
# As `store/runs/manual` does. Index: jobs_pkey, runs_pkey.
_START = """
WITH job AS (
    SELECT * FROM jobs WHERE partition_id = %(partition)s AND job_id = %(job)s AND deleted_at IS NULL FOR SHARE
), run AS (
    INSERT INTO runs (partition_id, job_id, scheduled_at, status, origin, attempt, job_version, tier, task_kind,
                      limited)
    SELECT partition_id, job_id, %(at)s, 'scheduled', 'manual', 0, version, tier, task_kind, overlap <> 'allow'
    FROM job
    ON CONFLICT DO NOTHING
    RETURNING *
)
INSERT INTO triggers (partition_id, fire_at, job_id, scheduled_at, kind, job_version, attempt, limited)
SELECT partition_id, clock_timestamp(), job_id, scheduled_at, 'run', job_version, 1, limited FROM run
"""
_STATUS = "SELECT status FROM runs WHERE partition_id = %s AND job_id = %s AND scheduled_at = %s"


@dataclass(frozen=True, slots=True, kw_only=True)
class Event:
    """Failures of one job with the same cause, for one channel."""

    channel: str
    cause: str
    job_id: UUID
    name: str
    since: datetime  # a later success is a recovery
    scheduled_at: datetime
    count: int
    closing: bool  # the job wants a message about its recovery
    is_lasting: bool  # a missed time or deadline, which is reported even if the job succeeds soon afterwards


@dataclass(frozen=True, slots=True, kw_only=True)
class Affected:
    """Job that was still failing at the last check."""

    partition: int
    job_id: UUID
    channel: str
    cause: str
    namespace: str
    home: int
    since: datetime
    scheduled_at: datetime


@dataclass(frozen=True, slots=True, kw_only=True)
class Channel:
    """Current state of a notification channel."""

    partition: int
    job_id: UUID
    paused: bool
    quiet: dict[str, Any] | None


def teams(conn: Connection) -> list[str]:
    """Return the teams that have jobs with `notify` in this shard."""
    return [team for (team,) in conn.execute(_TEAMS)]


def shard_now(conn: Connection) -> tuple[UUID, datetime]:
    """Return the identity of the shard and the time up to which its events are complete."""
    identity, now = conn.execute(_SHARD).fetchall()[0]
    return identity, now - LAG


def between(conn: Connection, team: str, start: datetime, end: datetime) -> list[Event]:
    """Return the events of a team after `start`, up to `end`."""
    rows = conn.execute(_EVENTS, {"team": team, "start": start, "end": end})
    names = ("channel", "cause", "job_id", "name", "since", "scheduled_at", "count", "closing", "is_lasting")
    return [Event(**dict(zip(names, row, strict=True))) for row in rows]


def recovered(conn: Connection, jobs: Sequence[Affected]) -> list[Affected]:
    """Return the jobs that have succeeded since, or were paused, resumed or deleted."""
    arguments = {
        "partitions": [job.partition for job in jobs],
        "jobs": [job.job_id for job in jobs],
        "paused": [job.cause == "paused" for job in jobs],
        "since": [job.since for job in jobs],
        "scheduled_times": [job.scheduled_at for job in jobs],
    }
    return [jobs[number - 1] for (number,) in conn.execute(_RECOVERED, arguments)]


def channel_of(conn: Connection, namespace: str, name: str) -> Channel | None:
    """Return a channel; None if no job of this name is one."""
    partition = partition_of_name(namespace, name)
    rows = named_rows(conn, _CHANNEL, (partition, namespace, name))
    return Channel(partition=partition, **rows[0]._asdict()) if rows else None


def start_run(conn: Connection, channel: Channel, at: datetime) -> None:
    """Start the channel's run for this time, unless it exists."""
    conn.execute(_START, {"partition": channel.partition, "job": channel.job_id, "at": at})
    conn.execute("SELECT pg_notify('tocsin', %s)", (str(channel.partition),))


def outcome(conn: Connection, channel: Channel, at: datetime) -> str | None:
    """Return the final status of a channel's run, `live`, or None if there is no such run."""
    row = conn.execute(_STATUS, (channel.partition, channel.job_id, at)).fetchone()
    return row and (str(row[0]) if row[0] in FINAL else "live")
