"""Events of jobs, read in the shards of the jobs. Their ends are in `recoveries`, and the notices in `records`.

Events are read from the records that other parts write anyway, after a cursor. Thousands of failures become one row
for each job, cause and channel. No message is sent from the transaction that ends a run. Failed and skipped runs are
found by their keys in `dead_runs` and `skipped_runs`, so only the days on which something has happened are read.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from typing import Any
from uuid import UUID

from psycopg import Connection

from tocsin.store.run_sql.related_runs import key_at, of_backfills
from tocsin.store.run_sql.targets import TARGET_SQL
from tocsin.store.shards.connections import named_rows
from tocsin.store.shards.day_ranges import Days, groups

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
_KEYS = """
    SELECT partition_id, job_id, scheduled_at, failed_at AS since, true AS is_failure FROM dead_runs
    WHERE failed_at > %(start)s AND failed_at <= %(end)s
    UNION ALL
    SELECT partition_id, job_id, scheduled_at, skipped_at, false FROM skipped_runs
    WHERE skipped_at > %(start)s AND skipped_at <= %(end)s"""
_ENDED_RUNS = f"""FROM ({_KEYS}) k CROSS JOIN LATERAL (
        SELECT * FROM runs r WHERE r.partition_id = k.partition_id AND r.job_id = k.job_id
          AND r.scheduled_at = k.scheduled_at AND ON_DAYS(r.scheduled_at) LIMIT 1
    ) r WHERE ON_DAYS(k.scheduled_at)"""
# Index: gaps_created, breaches_newest, jobs_notify.
_OTHER_RECORDS = """
    SELECT partition_id, job_id, last_at, NULL::timestamptz, last_at, 'missed', 'missed', 'missed',
           'dropped by the catch-up policy', count, NULL
    FROM gaps WHERE created_at > %(start)s AND created_at <= %(end)s AND reason IS NULL
    UNION ALL
    SELECT partition_id, job_id, scheduled_at, NULL, deadline_at, 'breach', 'breach', cause,
           concat('did not ', level, ' by ', to_char(deadline_at, 'YYYY-MM-DD HH24:MI:SS'), ' UTC'), count, level
    FROM breaches WHERE created_at > %(start)s AND created_at <= %(end)s
    UNION ALL
    SELECT partition_id, job_id, updated_at, NULL, updated_at, 'pause', 'pause', 'paused', pause_reason, 1, NULL
    FROM jobs WHERE namespace = %(team)s AND extras ? 'notify' AND deleted_at IS NULL AND paused
      AND updated_at > %(start)s AND updated_at <= %(end)s"""
# The only statement while nothing happens. One run for each day with events, and a row of NULLs for other events.
_SOURCES = f"""
(SELECT DISTINCT ON (date_trunc('day', scheduled_at, 'UTC')) job_id, scheduled_at FROM ({_KEYS}) k)
UNION ALL SELECT NULL, NULL WHERE EXISTS ({_OTHER_RECORDS})
"""
_FAILED_RERUNS = f"SELECT r.job_id, r.scheduled_at {_ENDED_RUNS} AND k.is_failure AND r.rerun_of IS NOT NULL"
# Index: dead_runs_newest, skipped_runs_newest, runs_pkey. The arrays have the failed repairs of backfilled workflows.
_RUN_RECORDS = f"""
    SELECT r.partition_id, r.job_id, r.scheduled_at,
           CASE WHEN k.is_failure OR r.reason = 'upstream' THEN r.stands_for END,
           k.since, CASE WHEN k.is_failure OR r.reason = 'upstream' THEN 'failure' ELSE 'missed' END,
           CASE WHEN NOT k.is_failure THEN replace(r.reason, 'replaced', 'missed')
                WHEN r.origin = 'backfill' OR (r.job_id, r.scheduled_at) IN (
                    SELECT * FROM unnest(%(jobs)s::uuid[], %(times)s::timestamptz[])) THEN 'backfill'
                ELSE 'failure' END,
           CASE WHEN k.is_failure THEN coalesce(r.reason, 'failed') ELSE replace(r.reason, 'replaced', 'missed') END,
           r.error, 1::int8, NULL::text
    {_ENDED_RUNS} AND (k.is_failure OR r.status = 'skipped' AND r.finished_at = k.since)"""
# A breach says less than the failure that caused it.
_LATEST = "ORDER BY e.kind = 'breach', coalesce(e.stands_for, e.scheduled_at) DESC"
# Index: jobs_pkey. Cost: the events since the cursor. Channel and cause become part of an index, so their lengths are
# limited.
_EVENTS = f"""
WITH records (partition_id, job_id, scheduled_at, stands_for, since, topic, kind, reason, error, count, level)
AS MATERIALIZED (RECORDS)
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
_RUN_EVENTS, _OTHER_EVENTS = (
    _EVENTS.replace("RECORDS", records) for records in (_RUN_RECORDS, _OTHER_RECORDS)
)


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
    arguments = {"team": team, "start": start, "end": end}
    sources = conn.execute(_SOURCES, arguments).fetchall()
    rows = named_rows(conn, _OTHER_EVENTS, arguments) if (None, None) in sources else []
    for group in groups([key_at(job_id, at) for job_id, at in sources if job_id], lambda key: key):
        rows += _run_events(conn, Days.of_keys(group), arguments)
    merged: dict[tuple[str, str, UUID], Event] = {}
    for event in (Event(**row._asdict()) for row in rows):
        key = event.channel, event.cause, event.job_id
        merged[key] = _merged(merged[key], event) if key in merged else event
    return list(merged.values())


def _run_events(conn: Connection, days: Days, arguments: dict[str, Any]) -> list[Any]:
    reruns = [key_at(*row) for row in conn.execute(days.bind(_FAILED_RERUNS), arguments)]
    repairs = list(of_backfills(conn, reruns))
    keys = {"jobs": [key.job_id for key in repairs], "times": [key.scheduled_at for key in repairs]}
    return named_rows(conn, days.bind(_RUN_EVENTS), arguments | keys)


def _merged(first: Event, second: Event) -> Event:
    """Combine the rows of two statements as `_EVENTS` combines records."""
    latest = max(
        first, second, key=lambda event: (event.kind != "breach", event.stands_for or event.scheduled_at)
    )
    return replace(
        latest,
        since=max(first.since, second.since),
        events=first.events + second.events,
        late_starts=first.late_starts + second.late_starts,
        late_successes=first.late_successes + second.late_successes,
        is_lasting=first.is_lasting or second.is_lasting,
    )
