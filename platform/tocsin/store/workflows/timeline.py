"""Timeline of a workflow: its activities, child workflows and timers as time spans, and an overview.

Each span is a pair of events in the workflow's history. Index: workflow_events_pkey of the day. Cost: the
whole history is read for each request, 50,000 events in about 0.1 s; only a page of spans is returned.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Any, Literal

from sqlalchemy import Connection, text

from tocsin.ids import RunKey

PARTS = 200  # intervals in the overview
Status = Literal["running", "succeeded", "failed"]

_SPANS = """
WITH events AS MATERIALIZED (
    SELECT number, kind, at, (data ->> 'seq')::int AS seq, data ->> 'name' AS name,
           CASE WHEN data ? 'reused' THEN data ->> 'runId' END AS earlier_run,
           coalesce(data #>> '{error,message}', data ->> 'error') AS error
    FROM workflow_events WHERE partition_id = :partition AND job_id = :job AND scheduled_at = :at AND data ? 'seq'
), spans AS MATERIALIZED (
    -- A reset requests work that was in progress again; the last request counts.
    SELECT DISTINCT ON (w.seq) w.number, w.seq, w.kind, w.name, w.earlier_run, w.at AS started_at, e.at AS ended_at,
           e.number AS ended_by, e.error,
           CASE WHEN e.number IS NULL THEN 'running' WHEN e.error IS NULL THEN 'succeeded' ELSE 'failed' END AS status
    FROM events w LEFT JOIN events e ON e.seq = w.seq AND e.kind IN ('activity_ended', 'child_ended', 'timer_fired')
    WHERE w.kind IN ('activity_wanted', 'child_wanted', 'timer_wanted') ORDER BY w.seq, w.number DESC, e.number
)
"""
_PAGE = text(
    f"""{_SPANS}
SELECT * FROM spans WHERE number > :after AND (CAST(:status AS text) IS NULL OR status = :status)
  AND (CAST(:from AS timestamptz) IS NULL OR coalesce(ended_at, 'infinity') >= :from)
  AND (CAST(:to AS timestamptz) IS NULL OR started_at < :to)
ORDER BY number LIMIT :limit
"""
)
_OVERVIEW = text(
    f"""{_SPANS}, span AS (
    SELECT min(started_at) AS first, greatest(max(ended_at), max(started_at)) + interval '1 microsecond' AS last
    FROM spans
)
SELECT first, last, part, count(*) AS count, count(*) FILTER (WHERE status = 'failed') AS failed
FROM span, LATERAL (
    SELECT status, width_bucket(extract(epoch FROM started_at), extract(epoch FROM first), extract(epoch FROM last),
                                {PARTS}) AS part
    FROM spans
) parts GROUP BY first, last, part ORDER BY part
"""
)
# Index: runs_pkey, jobs_pkey, workflow_events_pkey.
_FINISHED = text("""
SELECT (
    SELECT coalesce(jsonb_object_agg(name, count), '{}') FROM (
        SELECT name, count(*) FROM (
            SELECT max(data ->> 'name') AS name FROM workflow_events e
            WHERE e.partition_id = r.partition_id AND e.job_id = r.job_id AND e.scheduled_at = r.scheduled_at
              AND kind IN ('activity_wanted', 'child_wanted', 'activity_ended', 'child_ended')
            GROUP BY data -> 'seq' HAVING bool_or(kind LIKE '%ended' AND data ->> 'error' IS NULL)
        ) spans WHERE name IS NOT NULL GROUP BY name
    ) names
)
FROM unnest(CAST(:partitions AS int2[]), CAST(:jobs AS uuid[]), CAST(:times AS timestamptz[]))
     AS k (partition_id, job_id, scheduled_at)
JOIN runs r USING (partition_id, job_id, scheduled_at) JOIN jobs j USING (partition_id, job_id)
WHERE r.task_kind = 'workflow' AND r.finished_at IS NOT NULL AND j.namespace = :namespace
""")


@dataclass(frozen=True, slots=True, kw_only=True)
class Overview:
    """Number of spans, and of failed ones, in each of PARTS equal parts of the time from `first` to `last`."""

    first: datetime | None
    last: datetime | None
    parts: list[tuple[int, int]]


def page(
    conn: Connection,
    key: RunKey,
    *,
    after: int,
    status: Status | None,
    start: datetime | None,
    end: datetime | None,
    limit: int,
) -> list[Any]:
    """Return the spans that start after event number `after`, in order."""
    filters = {"after": after, "status": status, "from": start, "to": end, "limit": limit}
    return list(conn.execute(_PAGE, _key_parameters(key) | filters))


def overview(conn: Connection, key: RunKey) -> Overview:
    """Return the overview of all spans."""
    parts = [(0, 0)] * PARTS
    first = last = None
    for row in conn.execute(_OVERVIEW, _key_parameters(key)):
        first, last = row.first, row.last
        parts[row.part - 1] = (row._mapping["count"], row.failed)
    return Overview(first=first, last=last, parts=parts)


def finished_work(conn: Connection, namespace: str, keys: Sequence[RunKey]) -> list[dict[str, int]]:
    """Return for each ended workflow among these runs how many activities and children have succeeded, by name."""
    parameters = {
        "namespace": namespace,
        "partitions": [key.partition for key in keys],
        "jobs": [key.job_id for key in keys],
        "times": [key.scheduled_at for key in keys],
    }
    return list(conn.scalars(_FINISHED, parameters))


def _key_parameters(key: RunKey) -> dict[str, Any]:
    return {"partition": key.partition, "job": key.job_id, "at": key.scheduled_at}
