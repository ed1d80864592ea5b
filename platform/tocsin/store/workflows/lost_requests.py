"""Search for sleeping workflows that wait for an activity or child without a run.

Invariant: each open request of a live workflow has a live run, or its end is in the inbox, or the workflow itself
has a lease or is due. Workers up to 0.5.0 could break it after a failed commit. Any workflow task restores it, so the
search only wakes such a workflow. It skips workflows whose last task a newer worker has stored.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from datetime import UTC, datetime
from typing import Any
from uuid import UUID

from psycopg import Connection

from tocsin.clock import to_micros
from tocsin.ids import RunKey
from tocsin.store.schema.live_runs import WORKFLOW_STATE_SQL
from tocsin.store.shards.arrays import key_arguments
from tocsin.store.shards.connections import session_settings
from tocsin.store.shards.day_ranges import Days, groups

PAGE = 1000  # live workflows
COMPLETE_KEY = "hasRuns"  # in `wait_state`
Position = tuple[datetime, UUID, datetime]
START: Position = (datetime.fromtimestamp(0, UTC), UUID(int=0), datetime.fromtimestamp(0, UTC))

_OF_WORKFLOW = "x.partition_id = r.partition_id AND x.job_id = r.job_id AND x.scheduled_at = r.scheduled_at"
# Whether the workflow `r` breaks the invariant. Index: the primary keys, triggers_job. Cost: its history.
HAS_LOST_REQUEST = f"""CASE WHEN r.status = 'scheduled' AND r.reason = 'sleeping'
    AND NOT EXISTS (SELECT FROM triggers x WHERE {_OF_WORKFLOW} AND x.fire_at <= clock_timestamp() OFFSET 0)
THEN EXISTS (
    SELECT FROM (
        SELECT (data ->> 'seq')::int8 AS seq FROM workflow_events x
        WHERE {_OF_WORKFLOW} AND ON_DAYS(x.scheduled_at) AND NOT data ? 'unlessStarted'
          AND kind IN ('activity_wanted', 'child_wanted', 'activity_ended', 'child_ended', 'dropped')
          AND number > (SELECT coalesce(max(number), 0) FROM workflow_events x
                        WHERE {_OF_WORKFLOW} AND ON_DAYS(x.scheduled_at) AND kind IN ('continued', 'failed'))
        GROUP BY 1 HAVING bool_and(kind IN ('activity_wanted', 'child_wanted') AND NOT data @> '{{"awaited": false}}')
    ) request
    WHERE NOT EXISTS (
        SELECT FROM runs x WHERE x.partition_id = r.partition_id
          AND x.job_id = own_job_id(r.partition_id, r.job_id, r.scheduled_at)
          AND x.scheduled_at = r.scheduled_at + request.seq * interval '1 microsecond' AND ON_DAYS(x.scheduled_at)
          AND x.finished_at IS NULL OFFSET 0)
) END"""

# Index: runs_workflows.
_LIVE = f"""
SELECT created_at, job_id, scheduled_at FROM live_runs
WHERE {WORKFLOW_STATE_SQL} = 'live' AND (created_at, job_id, scheduled_at) > (%s, %s, %s)
ORDER BY created_at, job_id, scheduled_at LIMIT {PAGE}
"""
# Index: runs_pkey of the scheduled days.
_WAKE = f"""
INSERT INTO triggers (partition_id, fire_at, job_id, scheduled_at, kind, job_version, attempt)
SELECT r.partition_id, clock_timestamp(), r.job_id, r.scheduled_at, 'run', r.job_version, r.attempt
FROM unnest(%(partitions)s::int2[], %(jobs)s::uuid[], %(scheduled_times)s::timestamptz[])
     AS k (partition_id, job_id, scheduled_at)
CROSS JOIN LATERAL (
    SELECT * FROM runs r WHERE r.partition_id = k.partition_id AND r.job_id = k.job_id
      AND r.scheduled_at = k.scheduled_at AND ON_DAYS(r.scheduled_at) LIMIT 1) r
WHERE CASE WHEN r.wait_state -> '{COMPLETE_KEY}' IS NULL THEN {HAS_LOST_REQUEST} END
ON CONFLICT DO NOTHING
"""


def next_page(conn: Connection[Any], after: Position) -> tuple[list[RunKey], Position]:
    """Return the next live workflows, and the position of the page after them; START after the last page."""
    with session_settings(conn):
        rows = conn.execute(_LIVE.encode(), after).fetchall()
    return [RunKey(job, to_micros(at)) for _, job, at in rows], rows[-1] if len(rows) == PAGE else START


def wake(conn: Connection[Any], keys: Sequence[RunKey], partitions: Collection[int]) -> int:
    """Wake the workflows of these partitions that have lost a request; return their number."""
    count = 0
    for group in groups([key for key in keys if key.partition in partitions], lambda key: key):
        with session_settings(conn):
            count += conn.execute(Days.with_children(group).bind(_WAKE), key_arguments(group)).rowcount
    return count
