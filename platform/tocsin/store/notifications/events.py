"""Events of jobs, read in the shards of the jobs. Their ends are in `recoveries`, and the notices in `records`.

The key of each failure, skipped, unserved or stuck run, gap, breach, pause and output is added to `job_events` in the
transaction that writes the record, so it does not matter when that commits. A node marks the rows of a team as a
batch, adds the batch to the notices, and deletes it. Thousands of failures become one row for each job, cause and
channel. No message is sent from the transaction that ends a run.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from datetime import datetime
from typing import Any
from uuid import UUID

from psycopg import Connection

from tocsin.model.notice_message import MAX_OUTPUT_BYTES
from tocsin.store.run_sql.related_runs import OF_KEYS, key_at, of_backfills, read_runs
from tocsin.store.run_sql.targets import TARGET_SQL
from tocsin.store.shards.connections import named_rows
from tocsin.store.shards.day_ranges import Days, groups

# Rows that a move has copied are read in the shard that has their partition.
_IS_HERE = "partition_id NOT IN (SELECT partition_id FROM shard_moves WHERE moved_to IS NOT NULL)"
# Index: job_events_team; one probe for each team. The only statement while nothing happens.
_TEAMS = """
WITH RECURSIVE teams AS (
    (SELECT namespace FROM job_events ORDER BY namespace LIMIT 1)
    UNION ALL
    SELECT (SELECT e.namespace FROM job_events e WHERE e.namespace > t.namespace ORDER BY e.namespace LIMIT 1)
    FROM teams t WHERE t.namespace IS NOT NULL
)
SELECT namespace FROM teams WHERE namespace IS NOT NULL
"""
_OF_TEAM = f"namespace = %(team)s AND {_IS_HERE}"
# Index: job_events_team. A batch that a failed round has left comes first.
_NEXT_BATCH = f"""
WITH unfinished AS MATERIALIZED (SELECT min(batch) AS batch FROM job_events WHERE {_OF_TEAM}), marked AS (
    UPDATE job_events SET batch = (SELECT clock_timestamp())
    WHERE {_OF_TEAM} AND batch IS NULL AND (SELECT batch FROM unfinished) IS NULL RETURNING batch
)
SELECT coalesce((SELECT batch FROM unfinished), (SELECT min(batch) FROM marked))
"""
_DELETE_BATCH = f"DELETE FROM job_events WHERE {_OF_TEAM} AND batch = %(batch)s"

# The host, image or name that the task uses. Causes that lie in tocsin have none: they affect all jobs alike.
_TARGET = f"""
CASE WHEN e.reason IN ('missed', 'paused', 'late_node', 'late_worker', 'lease_expired', 'upstream', 'maintenance',
                       'unknown', 'queue_full', 'overlap') THEN NULL
     WHEN e.reason = 'no_worker' THEN j.pool
     WHEN e.reason = 'limit' THEN j.definition #>> '{{concurrency,key}}'
     ELSE {TARGET_SQL} END
"""
_BATCH = f"SELECT * FROM job_events WHERE {_OF_TEAM} AND batch = %(batch)s"
_SAME_JOB = "r.partition_id = k.partition_id AND r.job_id = k.job_id"
# Index: dead_runs_pkey. A failure that was retried or dismissed meanwhile is over.
_KEYS = f"""
    SELECT partition_id, job_id, scheduled_at, created_at AS since, source = 'failure' AS is_failure FROM ({_BATCH}) k
    WHERE source = 'skip' OR source = 'failure' AND EXISTS (
        SELECT FROM dead_runs r
        WHERE {_SAME_JOB} AND r.scheduled_at = k.scheduled_at AND (r.failed_at = k.created_at) IS TRUE)"""
_ENDED_RUNS = f"""FROM ({_KEYS}) k CROSS JOIN LATERAL (
        SELECT * FROM runs r WHERE {_SAME_JOB} AND r.scheduled_at = k.scheduled_at AND ON_DAYS(r.scheduled_at) LIMIT 1
    ) r WHERE ON_DAYS(k.scheduled_at)"""
# Index: gaps_pkey, breaches_pkey, jobs_pkey.
_OTHER_RECORDS = f"""
    SELECT k.partition_id, k.job_id, details.* FROM ({_BATCH}) k CROSS JOIN LATERAL (
        SELECT last_at, NULL::timestamptz, last_at, 'missed', 'missed', 'missed', 'dropped by the catch-up policy',
               count, NULL
        FROM gaps r WHERE k.source = 'gap' AND {_SAME_JOB} AND r.first_at = k.scheduled_at
        UNION ALL
        SELECT r.scheduled_at, NULL, deadline_at, 'breach', 'breach', cause,
               concat('did not ', level, ' by ', to_char(deadline_at, 'YYYY-MM-DD HH24:MI:SS'), ' UTC'), count, level
        FROM breaches r WHERE {_SAME_JOB} AND r.scheduled_at = k.scheduled_at AND r.level = k.source
        UNION ALL
        SELECT updated_at, NULL, updated_at, 'pause', 'pause', 'paused', pause_reason, 1, NULL
        FROM jobs r WHERE k.source = 'pause' AND {_SAME_JOB} AND r.paused AND r.updated_at = k.created_at
        UNION ALL
        SELECT k.scheduled_at, NULL, k.created_at, 'missed', 'no_worker', 'no_worker',
               'no worker serves its pool', 1, NULL
        WHERE k.source = 'no_worker'
        UNION ALL
        SELECT k.scheduled_at, NULL, k.created_at, 'missed', 'stuck', 'stuck',
               'an activity keeps failing, or no worker has code that fits', 1, NULL
        WHERE k.source = 'stuck'
    ) details WHERE k.source NOT IN ('failure', 'skip', 'output')"""
# One run for each day with events.
_DAYS = f"SELECT DISTINCT ON (date_trunc('day', scheduled_at, 'UTC')) job_id, scheduled_at FROM ({_KEYS}) k"
_FAILED_RERUNS = f"SELECT r.job_id, r.scheduled_at {_ENDED_RUNS} AND k.is_failure AND r.rerun_of IS NOT NULL"
# Index: runs_pkey. The arrays have the failed repairs of backfilled workflows.
_RUN_RECORDS = f"""
    SELECT r.partition_id, r.job_id, r.scheduled_at,
           CASE WHEN k.is_failure OR r.reason = 'upstream' THEN r.stands_for END,
           k.since, CASE WHEN k.is_failure OR r.reason = 'upstream' THEN 'failure' ELSE 'missed' END,
           CASE WHEN NOT k.is_failure THEN replace(r.reason, 'replaced', 'missed')
                WHEN r.origin = 'backfill' OR (r.job_id, r.scheduled_at) IN (
                    SELECT * FROM unnest(%(jobs)s::uuid[], %(times)s::timestamptz[])) THEN 'backfill'
                ELSE 'failure' END,
           CASE WHEN k.is_failure THEN coalesce(r.reason, 'failed') ELSE replace(r.reason, 'replaced', 'missed') END,
           coalesce(r.error, CASE r.reason WHEN 'queue_full' THEN 'too many runs were waiting'
                                           WHEN 'overlap' THEN 'an earlier run has been active for over an hour' END),
           1::int8, NULL::text
    {_ENDED_RUNS} AND (k.is_failure OR r.status = 'skipped' AND r.finished_at = k.since)"""
# A breach says less than the failure that caused it.
_LATEST = "ORDER BY e.kind = 'breach', coalesce(e.stands_for, e.scheduled_at) DESC"
# Index: jobs_pkey. Cost: the events of the batch. Channel and cause become part of an index, so their lengths are
# limited. OFFSET 0 keeps the planner from reading all jobs of the team for each event.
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
       bool_or(e.kind NOT IN ('pause', 'no_worker', 'stuck')
               AND (e.kind <> 'failure' OR j.paused AND e.since > j.updated_at)) AS is_lasting
FROM records e
CROSS JOIN LATERAL (SELECT * FROM jobs WHERE partition_id = e.partition_id AND job_id = e.job_id OFFSET 0) j
CROSS JOIN LATERAL (SELECT DISTINCT jsonb_array_elements_text(j.extras #> '{{notify,to}}')) AS c (channel)
WHERE j.namespace = %(team)s AND j.extras ? 'notify' AND j.deleted_at IS NULL
  AND j.extras #> '{{notify,on}}' ? e.topic AND length(channel) <= 128
GROUP BY 1, 2, j.job_id, j.name
"""
_RUN_EVENTS, _OTHER_EVENTS = (
    _EVENTS.replace("RECORDS", records) for records in (_RUN_RECORDS, _OTHER_RECORDS)
)
_OUTPUT_KEYS = f"SELECT job_id, scheduled_at FROM ({_BATCH}) k WHERE source = 'output'"
# Index: runs_pkey, run_outputs_pkey, jobs_pkey. One byte more than a message shows, so that the cut is marked.
_OUTPUTS = f"""
SELECT channel, r.job_id, j.name, r.scheduled_at, r.stands_for, r.finished_at,
       substring(coalesce(r.output, separate.content) FOR {MAX_OUTPUT_BYTES + 1}) AS content {OF_KEYS}
LEFT JOIN LATERAL (
    SELECT content FROM run_outputs x WHERE x.partition_id = r.partition_id AND x.job_id = r.job_id
      AND x.scheduled_at = r.scheduled_at AND ON_DAYS(x.scheduled_at) AND x.attempt = r.attempt OFFSET 0
) separate ON true
JOIN jobs j ON j.partition_id = r.partition_id AND j.job_id = r.job_id
CROSS JOIN LATERAL (SELECT DISTINCT jsonb_array_elements_text(j.extras #> '{{notify,to}}')) AS c (channel)
WHERE r.status = 'succeeded' AND length(coalesce(r.output, separate.content)) > 0 AND length(channel) <= 128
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
    """Return the teams that have unread events in this shard."""
    return [team for (team,) in conn.execute(_TEAMS)]


def shard_identity(conn: Connection) -> UUID:
    """Return the identity of the shard."""
    identity: UUID = conn.execute("SELECT identity FROM shard_identity").fetchall()[0][0]
    return identity


def next_batch(conn: Connection, team: str) -> datetime | None:
    """Mark the unread events of a team, and return the time that names their batch; None if there are none."""
    batch: datetime | None = conn.execute(_NEXT_BATCH, {"team": team}).fetchall()[0][0]
    return batch


def delete_batch(conn: Connection, team: str, batch: datetime) -> None:
    """Delete the events of a batch that is in the notices."""
    conn.execute(_DELETE_BATCH, {"team": team, "batch": batch})


def of_batch(conn: Connection, team: str, batch: datetime) -> list[Event]:
    """Return the events of a batch."""
    arguments = {"team": team, "batch": batch}
    rows = named_rows(conn, _OTHER_EVENTS, arguments)
    for group in groups([key_at(*row) for row in conn.execute(_DAYS, arguments)], lambda key: key):
        rows += _run_events(conn, Days.of_keys(group), arguments)
    merged: dict[tuple[str, str, UUID], Event] = {}
    for event in [Event(**row._asdict()) for row in rows] + _output_events(conn, arguments):
        key = event.channel, event.cause, event.job_id
        merged[key] = _merged(merged[key], event) if key in merged else event
    return list(merged.values())


def _run_events(conn: Connection, days: Days, arguments: dict[str, Any]) -> list[Any]:
    reruns = [key_at(*row) for row in conn.execute(days.bind(_FAILED_RERUNS), arguments)]
    repairs = list(of_backfills(conn, reruns))
    keys = {"jobs": [key.job_id for key in repairs], "times": [key.scheduled_at for key in repairs]}
    return named_rows(conn, days.bind(_RUN_EVENTS), arguments | keys)


def _output_events(conn: Connection, arguments: dict[str, Any]) -> list[Event]:
    """Return an event for each run that has printed something. Each job has a cause of its own."""
    keys = [key_at(*row) for row in conn.execute(_OUTPUT_KEYS, arguments)]
    return [
        Event(
            channel=row.channel,
            cause=f"output {row.name}",
            job_id=row.job_id,
            name=row.name,
            since=row.finished_at,
            scheduled_at=row.scheduled_at,
            stands_for=row.stands_for,
            kind="output",
            error=row.content.decode(errors="replace").replace("\x00", ""),
            events=1,
            late_starts=0,
            late_successes=0,
            closing=False,
            is_lasting=True,
        )
        for row in read_runs(conn, _OUTPUTS, keys)
    ]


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
