"""Search for sleeping workflows that wait for an activity or child without a run.

Invariant: each open request of a live workflow has a live run, or its end is in the inbox, or the workflow itself
has a lease or is due. Workers up to 0.5.0 could break it after a failed commit. Any workflow task restores it, so the
search only wakes such a workflow. It skips workflows whose last task a newer worker has stored. Those older workers
cannot run next to this release, so a node searches each of its partitions only once.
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
_START: Position = (datetime.fromtimestamp(0, UTC), UUID(int=0), datetime.fromtimestamp(0, UTC))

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


class Search:
    """Progress of a node's search in one shard."""

    def __init__(self) -> None:
        self._position = _START
        self._in_progress: set[int] = set()
        self._searched: set[int] = set()

    def advance(self, conn: Connection[Any], owned: Collection[int]) -> int:
        """Examine the next page of live workflows, unless all partitions are searched; return the number woken."""
        if self._position == _START:
            self._in_progress = set(owned) - self._searched
            if not self._in_progress:
                return 0
        self._in_progress.intersection_update(owned)
        with session_settings(conn):
            rows = conn.execute(_LIVE.encode(), self._position).fetchall()
        keys = [RunKey(job, to_micros(at)) for _, job, at in rows]
        count = _wake(conn, [key for key in keys if key.partition in self._in_progress])
        if len(rows) == PAGE:
            self._position = rows[-1]
        else:
            self._position = _START
            self._searched |= self._in_progress
        return count


def _wake(conn: Connection[Any], keys: Sequence[RunKey]) -> int:
    count = 0
    for group in groups(keys, lambda key: key):
        with session_settings(conn):
            count += conn.execute(Days.with_children(group).bind(_WAKE), key_arguments(group)).rowcount
    return count
