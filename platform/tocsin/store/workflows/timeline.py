"""Timeline of a workflow: its activities, child workflows and timers as time spans, their groups, and an overview.

Each span is a pair of events in the workflow's history. Without the second event, the run of the activity or child
has the outcome. A history does not record that a timer was cancelled: `wait_state` has the time for the last ones,
and the spans of others end at the latest possible time.

Index: workflow_events_pkey of the day, runs_pkey. Cost: the whole history is read once for each request, 50,000
events in about 0.1 s; only a page of spans is returned.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime
from types import SimpleNamespace
from typing import Any, Literal

from sqlalchemy import Connection, text

from tocsin.ids import RunKey, own_run, parse_run_id
from tocsin.store.shards.day_ranges import Days, read_in_groups
from tocsin.store.shards.transactions import driver
from tocsin.workflows.history.events import MAX_STORED_NAMES
from tocsin.workflows.values.exact_json import from_text

PARTS = 200  # intervals in the overview
MAX_GROUPS = 50
MAX_ARGUMENT_BYTES = 1500  # of the event whose arguments a span shows
UNFOLDED = (
    5  # spans of one name that are not a group; also the failed and the running ones that a group still lists
)
Status = Literal["running", "succeeded", "failed", "cancelled"]

_READ = f"""
WITH history AS NOT MATERIALIZED (
    SELECT * FROM workflow_events
    WHERE partition_id = :partition AND job_id = :job AND scheduled_at = :at AND number > 0
), workflow AS MATERIALIZED (
    SELECT r.finished_at, last.at AS last_at, r.wait_state -> 'cancelled' AS cancelled, CASE
        WHEN (r.wait_state ->> 'events')::int = last.number
            AND coalesce(json_array_length(r.wait_state -> 'timers'), 0) < {MAX_STORED_NAMES}
        THEN ARRAY(SELECT json_array_elements_text(r.wait_state -> 'timers')::int) END AS timers
    FROM runs r, (SELECT number, at FROM history ORDER BY number DESC LIMIT 1) last
    WHERE r.partition_id = :partition AND r.job_id = :job AND r.scheduled_at = :at
), chapter AS MATERIALIZED (
    SELECT max(number) AS number, max(at) AS at FROM history WHERE kind IN ('continued', 'failed')
), pairs AS (
    -- A reset requests work that was in progress again; the last request counts.
    SELECT (data ->> 'seq')::int AS seq, max(number) FILTER (WHERE is_start) AS number,
           max(kind) FILTER (WHERE is_start) AS kind,
           max(coalesce(data -> 'task' -> 'celery' ->> 'name', data ->> 'name')) FILTER (WHERE is_start) AS name,
           max(at) FILTER (WHERE is_start) AS started_at, min(at) FILTER (WHERE NOT is_start) AS ended_at,
           min(number) FILTER (WHERE NOT is_start) AS ended_by, max(data ->> 'fireAt')::timestamptz AS fires_at,
           max(coalesce(data ->> 'firstRun', data ->> 'runId')) FILTER (WHERE data ? 'reused') AS earlier_run,
           max(coalesce(data #>> '{{error,message}}', data ->> 'error')) AS error
    -- OFFSET 0: a large event is decompressed once, and not for each of its fields.
    FROM (SELECT number, kind, at,
                 CASE WHEN pg_column_size(data) < {MAX_ARGUMENT_BYTES} THEN data ELSE data - 'exact' END AS data,
                 kind IN ('activity_wanted', 'child_wanted', 'timer_wanted') AS is_start FROM history OFFSET 0) e
    WHERE is_start OR kind IN ('activity_ended', 'child_ended', 'timer_fired') GROUP BY 1 HAVING bool_or(is_start)
), spans AS MATERIALIZED (
    SELECT p.number, p.seq, p.kind, p.name, p.earlier_run, p.started_at, p.ended_by, p.fires_at,
           coalesce(p.ended_at, r.finished_at, given_up.at) AS ended_at,
           coalesce(p.error, CASE WHEN r.status = 'failed' THEN r.error END) AS error,
           CASE WHEN p.ended_by IS NOT NULL THEN CASE WHEN p.error IS NULL THEN 'succeeded' ELSE 'failed' END
                WHEN r.status IN ('succeeded', 'failed') THEN r.status
                WHEN coalesce(r.finished_at, given_up.at) IS NOT NULL THEN 'cancelled' ELSE 'running' END AS status
    FROM pairs p CROSS JOIN workflow w CROSS JOIN chapter c
    LEFT JOIN LATERAL (
        SELECT status, error, finished_at FROM runs WHERE p.ended_by IS NULL AND partition_id = :partition
          AND job_id = :own_job AND scheduled_at = CAST(:at AS timestamptz) + p.seq * interval '1 microsecond'
          AND ON_DAYS(scheduled_at) LIMIT 1
    ) r ON true
    CROSS JOIN LATERAL (SELECT CASE
        WHEN r.status IS NOT NULL OR p.ended_by IS NOT NULL THEN NULL
        WHEN w.cancelled ->> p.seq::text IS NOT NULL THEN to_timestamp((w.cancelled ->> p.seq::text)::float8)
        WHEN p.number < c.number THEN least(c.at, p.fires_at)
        WHEN w.finished_at IS NOT NULL THEN least(w.finished_at, p.fires_at)
        WHEN p.kind = 'timer_wanted' AND p.seq <> ALL(w.timers) THEN least(w.last_at, p.fires_at) END AS at) given_up
), axis AS MATERIALIZED (
    SELECT least(min(started_at), (SELECT at FROM history ORDER BY number LIMIT 1)) AS first, greatest(
        max(ended_at), max(started_at),
        (SELECT greatest(last_at, coalesce(finished_at, clock_timestamp())) FROM workflow),
        CASE WHEN bool_or(status = 'running') THEN clock_timestamp() END) + interval '1 microsecond' AS last
    FROM spans
), chosen AS MATERIALIZED (
    SELECT * FROM spans WHERE (CAST(:status AS text) IS NULL OR status = :status)
      AND (CAST(:name AS text) IS NULL OR coalesce(name, 'timer') = :name)
      AND (CAST(:from AS timestamptz) IS NULL OR coalesce(ended_at, 'infinity') >= :from)
      AND (CAST(:to AS timestamptz) IS NULL OR started_at < :to)
), groups AS MATERIALIZED (
    SELECT min(number) AS number, kind, name, count(*), count(*) FILTER (WHERE status = 'failed') AS failed,
           count(*) FILTER (WHERE status = 'running') AS running, min(started_at) AS started_at,
           CASE WHEN bool_and(status <> 'running') THEN max(ended_at) END AS ended_at,
           (array_agg(number ORDER BY number DESC) FILTER (WHERE status = 'failed'))[1 : {UNFOLDED}]
           || (array_agg(number ORDER BY number) FILTER (WHERE status = 'running'))[1 : {UNFOLDED}] AS listed
    FROM chosen WHERE :fold GROUP BY kind, name HAVING count(*) > {UNFOLDED}
    ORDER BY count(*) DESC, 1 LIMIT {MAX_GROUPS}
), page AS (
    SELECT s.*, request.data -> 'args' AS args, request.data -> 'kwargs' AS kwargs,
           coalesce(request.data ->> 'exact', '{{}}') AS exact,
           request.data -> 'recordArgs' IS NULL AS record_args,
           s.earlier_run IS NOT NULL OR EXISTS (
        SELECT FROM runs WHERE partition_id = :partition AND job_id = :own_job AND ON_DAYS(scheduled_at)
          AND scheduled_at = CAST(:at AS timestamptz) + s.seq * interval '1 microsecond' OFFSET 0) AS has_run
    FROM (
        SELECT * FROM chosen WHERE number > :after AND (
            (kind, coalesce(name, '')) NOT IN (SELECT kind, coalesce(name, '') FROM groups)
            OR number IN (SELECT unnest(listed) FROM groups))
        ORDER BY number LIMIT :limit
    ) s LEFT JOIN LATERAL (
        SELECT data FROM history WHERE number = s.number AND pg_column_size(data) < {MAX_ARGUMENT_BYTES} LIMIT 1
    ) request ON true
), parts AS (
    SELECT width_bucket(date_part('epoch', started_at - first), 0, date_part('epoch', last - first), {PARTS}) AS part,
           count(*), count(*) FILTER (WHERE status = 'failed') AS failed
    FROM spans, axis GROUP BY 1
)
SELECT first, last, (SELECT json_agg(page ORDER BY number) FROM page) AS spans,
       (SELECT json_agg(groups ORDER BY number) FROM groups) AS groups, (SELECT json_agg(parts) FROM parts) AS parts
FROM axis
"""
# Index: runs_pkey, jobs_pkey, workflow_events_pkey.
_FINISHED = """
SELECT k.n, r.own IS NOT NULL OR r.finished_at IS NOT NULL AS is_repeatable, work.*
FROM unnest(CAST(:partitions AS int2[]), CAST(:jobs AS uuid[]), CAST(:times AS timestamptz[]))
     WITH ORDINALITY AS k (partition_id, job_id, scheduled_at, n)
JOIN runs r USING (partition_id, job_id, scheduled_at) JOIN jobs j USING (partition_id, job_id), LATERAL (
    WITH spans AS (
        SELECT data -> 'seq' AS seq, max(data ->> 'name') AS name, bool_or(kind = 'child_wanted') AS is_child,
               max(coalesce(data ->> 'firstRun', data ->> 'runId')) FILTER (WHERE data ? 'reused') AS earlier_run,
               bool_or(kind LIKE '%ended' AND data ->> 'error' IS NULL) AS has_succeeded
        FROM workflow_events e
        WHERE e.partition_id = r.partition_id AND e.job_id = r.job_id AND e.scheduled_at = r.scheduled_at
          AND ON_DAYS(e.scheduled_at) AND kind IN ('activity_wanted', 'child_wanted', 'activity_ended', 'child_ended')
        GROUP BY 1
    )
    SELECT (SELECT coalesce(jsonb_object_agg(name, count), '{}') FROM (
               SELECT name, count(*) FROM spans WHERE has_succeeded AND name IS NOT NULL GROUP BY name) names
           ) AS counts,
           (SELECT jsonb_agg(jsonb_build_array(seq, earlier_run)) FROM spans WHERE is_child AND NOT has_succeeded)
               AS unfinished_children
) work
WHERE r.task_kind = 'workflow' AND j.namespace = :namespace AND ON_DAYS(r.scheduled_at)
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class SpanFilter:
    """Selection of spans. With `fold`, spans of a frequent name are replaced by their group."""

    status: Status | None = None
    name: str | None = None
    start: datetime | None = None
    end: datetime | None = None
    fold: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Timeline:
    """Page of spans. `parts` counts all spans and the failed ones in equal intervals from `first` to `last`."""

    spans: list[Any]
    groups: list[Any]
    first: datetime | None
    last: datetime | None
    parts: list[tuple[int, int]]


def read(conn: Connection, key: RunKey, chosen: SpanFilter, *, after: int, limit: int) -> Timeline:
    """Return the timeline with the spans that start after event number `after`, in order."""
    parameters = {
        "partition": key.partition,
        "job": key.job_id,
        "at": key.scheduled_at,
        "own_job": own_run(key, 0).job_id,
        "status": chosen.status,
        "name": chosen.name,
        "from": chosen.start,
        "to": chosen.end,
        "fold": chosen.fold,
        "after": after,
        "limit": limit,
    }
    row = conn.execute(text(Days.with_children([key]).bind(_READ)), parameters).one()
    parts = [(0, 0)] * PARTS
    for part in row.parts or ():
        parts[part["part"] - 1] = (part["count"], part["failed"])
    spans, groups = ([_with_times(fields) for fields in items or ()] for items in (row.spans, row.groups))
    return Timeline(spans=spans, groups=groups, first=row.first, last=row.last, parts=parts)


def _with_times(fields: dict[str, Any]) -> SimpleNamespace:
    times = {
        name: datetime.fromisoformat(text) for name, text in fields.items() if name.endswith("_at") and text
    }
    return SimpleNamespace(**from_text(fields) | times)


def finished_work(conn: Connection, namespace: str, keys: Sequence[RunKey]) -> tuple[int, Counter[str]]:
    """Return how many of these runs are ended workflows or children, and their succeeded work by name.

    A child that has not succeeded counts with its own succeeded work, since a new start repeats that as well.
    """

    def read_group(group: Sequence[RunKey]) -> list[tuple[RunKey, Any]]:
        parameters = {
            "namespace": namespace,
            "partitions": [key.partition for key in group],
            "jobs": [key.job_id for key in group],
            "times": [key.scheduled_at for key in group],
        }
        rows = conn.execute(text(Days.of_keys(group).bind(_FINISHED)), parameters)
        return [(group[row.n - 1], row) for row in rows if row.is_repeatable]

    workflow_count = None
    counts = Counter[str]()
    while keys:
        workflows = read_in_groups(driver(conn), keys, lambda key: key, read_group)
        workflow_count = workflow_count or len(workflows)
        for _, row in workflows:
            counts.update(row.counts)
        keys = [
            parse_run_id(earlier_run or "") or own_run(key, seq)
            for key, row in workflows
            for seq, earlier_run in row.unfinished_children or ()
        ]
    return workflow_count or 0, counts
