"""Support for the live processes of 0.6.0, and for the rows and cursors that earlier releases have left.

Each part names the release that it serves. The index gate_queue_requested serves only the nodes of 0.6.0.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from uuid import UUID

    from psycopg import Connection

# Nodes of 0.6.0 put several runs into one message only if all workers of its queue report this name.
FEATURE_NAMES = ("bundles",)
# The kinds of tasks that workers of 0.6.0 execute. Any other kind is a feature.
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


def cursor_filters(filters: Mapping[str, object], in_use: Collection[str]) -> Iterator[dict[str, object]]:
    """Yield the filters as the checksum of a cursor included them before 0.1.0: all of the list, even unset ones."""
    for names in _LIST_FILTERS:
        if all(name in names for name in in_use):
            yield {spelling: filters[name] for name, spelling in names.items() if name in filters}
