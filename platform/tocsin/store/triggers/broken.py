"""Triggers that cannot be fired: their job or spec is missing, or their spec cannot be read or planned.

They would stay due, be read in every round, and hide the later triggers of their partition. So they are postponed.
They keep their scheduled time: a newer release may be able to read the spec, and then applies the catch-up policy.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from uuid import UUID

from psycopg import Connection

from tocsin.store.shards.arrays import array
from tocsin.store.shards.connections import session_settings
from tocsin.store.triggers.partitions import Owned, fenced
from tocsin.store.triggers.plans import PlanCache

DELAY = timedelta(seconds=60)
# Index: triggers_pkey, jobs_pkey. Cost: the triggers that are over a second late, at most 1,000 of a partition.
_BROKEN = """
FROM unnest(%(partitions)s::int2[]) AS o (partition_id) CROSS JOIN LATERAL (
    SELECT ctid AS row, * FROM triggers t
    WHERE t.partition_id = o.partition_id AND t.fire_at <= (SELECT clock_timestamp()) - interval '1 s'
    ORDER BY t.fire_at LIMIT 1000
) t
WHERE t.kind = 'schedule' AND (
    t.spec_id IS NULL
    OR (t.spec_id, t.scheduled_at) IN (SELECT * FROM unnest(%(specs)s::int8[], %(times)s::timestamptz[]))
    OR NOT EXISTS (SELECT FROM jobs j WHERE (j.partition_id, j.job_id) = (t.partition_id, t.job_id) OFFSET 0))"""
_PARTITIONS = f"SELECT DISTINCT t.partition_id {_BROKEN}"
_SET_ASIDE = f"""
UPDATE triggers SET fire_at = %(now)s + %(delay)s
WHERE partition_id = ANY(%(partitions)s::int2[]) AND ctid = ANY(ARRAY(SELECT t.row {_BROKEN})) RETURNING job_id
"""
# Index: triggers_pkey, jobs_pkey. Cost: the triggers of the next minute, at most 200 of a partition.
_POSTPONED = """
SELECT t.job_id, j.name FROM partitions p CROSS JOIN LATERAL (
    SELECT * FROM triggers t WHERE t.partition_id = p.partition_id AND t.fire_at <= now() + %(delay)s
    ORDER BY t.fire_at LIMIT 200
) t LEFT JOIN jobs j ON (j.partition_id, j.job_id) = (t.partition_id, t.job_id)
WHERE t.kind = 'schedule' AND t.fire_at >= t.scheduled_at + t.jitter_us * interval '1 microsecond' + %(delay)s
ORDER BY j.name
"""


@dataclass(slots=True)
class SetAside:
    """Result of `set_aside`."""

    fired_at: datetime | None = None
    fenced: list[int] = field(default_factory=list)
    job_ids: list[UUID] = field(default_factory=list)


def set_aside(conn: Connection, plans: PlanCache, owned: Owned) -> SetAside:
    """Postpone the overdue triggers that lack a job or a spec, or whose plan has failed since the last call.

    First checks without locks whether there are any, because the lock of each partition is written to the WAL.
    """
    result = SetAside()
    keys = list(plans.failed)
    plans.failed.clear()
    failed = {"specs": [key[0] for key in keys], "times": [key[1] for key in keys]}
    with session_settings(conn):
        rows = conn.execute(_PARTITIONS, failed | {"partitions": array(list(owned))}).fetchall()
    if not rows:
        return result
    with fenced(conn, {partition: owned[partition] for (partition,) in rows}, result) as arguments:
        if arguments is not None:
            postponed_rows = conn.execute(_SET_ASIDE, arguments | failed | {"delay": DELAY})
            result.job_ids = [job_id for (job_id,) in postponed_rows]
    return result


def postponed(conn: Connection) -> Sequence[tuple[UUID, str | None]]:
    """Return the IDs and names of the jobs whose triggers are set aside."""
    return conn.execute(_POSTPONED, {"delay": DELAY}).fetchall()
