"""Support for the live processes of 0.5.0, and for the rows and cursors that earlier releases have left.

Each part names the release that it serves.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from typing import TYPE_CHECKING

from tocsin.store.shards.arrays import columns

if TYPE_CHECKING:
    from datetime import datetime
    from uuid import UUID

    from psycopg import Connection

# For API processes of 0.5.0, which refuse a job with one of these features unless all nodes and workers report it.
FEATURE_NAMES = ("notify.output",)
# The kinds of tasks that workers of 0.5.0 execute. Any other kind is a feature.
JOB_KINDS = ("celery", "command", "docker", "function", "http", "kubernetes", "notice", "workflow")

# Programs of all releases can recognize an attempt that awaits a callback by this prefix in `attempts[].worker`.
CALLBACK_OWNER = (
    "CASE WHEN r.suspension = 'callback' THEN r.lease_owner ELSE 'callback:' || r.lease_owner END"
)

# Index: notice_cursors_pkey. Since 0.4.0, nodes store the same time in `batch` and `read_to`.
_READ_BY_TIME = """
SELECT read_to FROM notice_cursors
WHERE partition_id = %s AND namespace = %s AND shard = %s AND batch IS DISTINCT FROM read_to
"""
# Index: job_events_team.
_DELETE_UNTIL = """
DELETE FROM job_events WHERE namespace = %s AND created_at <= %s
  AND partition_id NOT IN (SELECT partition_id FROM shard_moves WHERE moved_to IS NOT NULL)
"""
# Index: triggers_job. A worker of 0.5.0 reserves a trigger by postponing it for up to 30 s, and then fires it itself.
END_RESERVATIONS = """
WITH reserved AS MATERIALIZED (
    SELECT t.ctid AS row, t.partition_id, t.job_id
    FROM (SELECT DISTINCT * FROM unnest(%s::int2[], %s::uuid[])) AS k (partition_id, job_id)
    JOIN triggers t USING (partition_id, job_id)
    WHERE t.kind = 'schedule' AND t.jitter_us = 0 AND t.fire_at > t.scheduled_at
      AND t.fire_at <= t.scheduled_at + interval '30 s'
), free AS MATERIALIZED (
    SELECT r.* FROM reserved r
    CROSS JOIN LATERAL (SELECT FROM triggers t WHERE t.ctid = r.row FOR UPDATE SKIP LOCKED) t
), ended AS (
    UPDATE triggers t SET fire_at = t.scheduled_at FROM free f
    WHERE t.ctid = f.row AND t.partition_id = f.partition_id RETURNING t.job_id, t.fire_at
)
SELECT r.partition_id, r.job_id, e.fire_at FROM reserved r LEFT JOIN ended e USING (job_id)
"""

_JOBS = ("owner", "name", "label", "paused", "list")
_RUNS = ("status", "origin", "list")
# Filters of each list before 0.1.0, with their names at that time.
_LIST_FILTERS: tuple[dict[str, str], ...] = (
    {name: name for name in _JOBS},
    {name: name for name in (*_JOBS, "kind", "text", "from_", "to")},
    {**{name: name for name in _RUNS}, "from_": "from", "to": "to"},
    {name: name for name in (*_RUNS, "from_", "to")},
)


def delete_read_events(conn: Connection, shard: UUID, team: str, *, home_conn: Connection, home: int) -> None:
    """Delete the team's events in a shard that a node up to 0.3.0 has already reported.

    Migration 0059 copies recent events to `job_events`. It cannot omit the reported ones, because the team's cursor
    may be in another shard, that of the partition `home`.
    """
    if cursor := home_conn.execute(_READ_BY_TIME, (home, team, shard)).fetchone():
        conn.execute(_DELETE_UNTIL, (team, cursor[0]))


def end_reservations(
    conn: Connection, jobs: Collection[tuple[int, UUID]]
) -> dict[tuple[int, UUID], datetime | None]:
    """Take back the triggers of these jobs that workers of 0.5.0 have reserved.

    Returns when each of these triggers is due, or None if it is locked: a worker may be starting its run.
    """
    if not jobs:
        return {}
    rows = conn.execute(END_RESERVATIONS, columns(jobs))
    return {(partition, job_id): fire_at for partition, job_id, fire_at in rows}


def cursor_filters(filters: Mapping[str, object], in_use: Collection[str]) -> Iterator[dict[str, object]]:
    """Yield the filters as the checksum of a cursor included them before 0.1.0: all of the list, even unset ones."""
    for names in _LIST_FILTERS:
        if all(name in names for name in in_use):
            yield {spelling: filters[name] for name, spelling in names.items() if name in filters}
