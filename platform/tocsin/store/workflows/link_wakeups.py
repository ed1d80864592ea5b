"""Wake the links of workflows that have ended; see `links`. Each step may be repeated."""

from __future__ import annotations

from collections.abc import Collection
from typing import Any, NamedTuple
from uuid import UUID

from psycopg import Connection

from tocsin.clock import to_micros
from tocsin.ids import RunKey
from tocsin.store.shards.arrays import array

BATCH = 500
# Index: workflow_links_due.
_DUE = f"""
SELECT lineage, job_id, scheduled_at, link_job, link_at FROM workflow_links
WHERE is_due AND (partition_id = ANY(%s::int2[])) IS TRUE LIMIT {BATCH}
"""
# The item has a number of its own, because the link may be about to delete an earlier one that it has read.
_WAKE = "SELECT tell_workflow(%s::int2, %s, %s, 'child_ended', (random() * 1e9)::int8::text, NULL)"
# Index: workflow_links_pkey.
_WOKEN = """
UPDATE workflow_links SET is_due = false
WHERE partition_id = %s AND lineage = %s AND scheduled_at = %s AND link_at = %s
"""


class DueLink(NamedTuple):
    """Link whose workflow has ended."""

    lineage: UUID
    workflow: RunKey
    link: RunKey


def due(conn: Connection[Any], partitions: Collection[int]) -> list[DueLink]:
    """Return the links to wake, of workflows in these partitions."""
    rows = conn.execute(_DUE, (array(list(partitions)),)).fetchall()
    return [
        DueLink(lineage, RunKey(job, to_micros(at)), RunKey(link_job, to_micros(link_at)))
        for lineage, job, at, link_job, link_at in rows
    ]


def wake(conn: Connection[Any], item: DueLink) -> None:
    """Wake a link, in its own shard."""
    conn.execute(_WAKE, (item.link.partition, item.link.job_id, item.link.scheduled_at))


def mark_woken(conn: Connection[Any], item: DueLink) -> None:
    """Note that a link was woken, in the shard of its workflow."""
    conn.execute(
        _WOKEN, (item.workflow.partition, item.lineage, item.workflow.scheduled_at, item.link.scheduled_at)
    )
