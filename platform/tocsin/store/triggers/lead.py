"""Triggers of a burst before their time: a node announces them, and a worker reserves them and prepares their runs.

A reservation only postpones `fire_at`, so a node of any release fires the trigger as usual if the worker does not.
The next times of the schedules reach the workers through the database, because messages are not trusted.
docs/internals/design.md has the rules.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from uuid import UUID

from psycopg import Connection

from tocsin.store.run_sql.trigger_times import (
    ALLOWS_LEAD,
    IS_RESERVED,
    IS_UNRESERVED,
    MAX_DELAY,
    ROUND,
    rounded,
)
from tocsin.store.shards.arrays import array, text_array
from tocsin.store.shards.connections import named_rows, session_settings
from tocsin.store.triggers.partitions import QueuedRun, queued_run
from tocsin.store.triggers.plans import PlanCache

_PER_PARTITION = 1000  # maximum triggers of a partition that are announced for one instant

# Index: triggers_pkey, one probe per partition. Cost: the triggers that are due within `latest`.
BURSTS = f"""
SELECT {rounded("t.fire_at")}, count(*), (SELECT clock_timestamp())
FROM unnest(%(partitions)s::int2[]) AS o (partition_id)
CROSS JOIN LATERAL (
    SELECT t.fire_at FROM triggers t
    WHERE t.partition_id = o.partition_id AND {IS_UNRESERVED}
      AND t.fire_at BETWEEN (SELECT clock_timestamp()) + %(earliest)s AND (SELECT clock_timestamp()) + %(latest)s
    OFFSET 0
) t
GROUP BY 1 HAVING count(*) >= %(size)s ORDER BY 1
"""

# Index: triggers_pkey, jobs_pkey. Returns the triggers of one instant.
CANDIDATES = f"""
SELECT t.*, 1 AS attempt, j.name, j.tier, j.namespace, j.pool, j.task_kind
FROM unnest(%(partitions)s::int2[]) AS o (partition_id)
CROSS JOIN LATERAL (
    SELECT t.partition_id, t.job_id, t.scheduled_at, t.spec_id, t.job_version FROM triggers t
    WHERE t.partition_id = o.partition_id AND {IS_UNRESERVED}
      AND t.fire_at > %(instant)s::timestamptz - {ROUND} AND t.fire_at <= %(instant)s
    ORDER BY t.fire_at LIMIT {_PER_PARTITION}
) t
CROSS JOIN LATERAL (
    SELECT * FROM jobs j WHERE j.partition_id = t.partition_id AND j.job_id = t.job_id AND {ALLOWS_LEAD} OFFSET 0
) j
"""

# Index: next_times_pkey. Also deletes times that have passed. The order keeps nodes from deadlocking.
STORE_NEXT_TIMES = """
WITH passed AS (
    DELETE FROM next_times WHERE ctid = ANY(ARRAY(
        SELECT ctid FROM next_times WHERE scheduled_at < (SELECT clock_timestamp())
        LIMIT 2 * %(count)s FOR UPDATE SKIP LOCKED))
)
INSERT INTO next_times (scheduled_at, spec_id, next_at)
SELECT * FROM unnest(%(scheduled_times)s::timestamptz[], %(spec_ids)s::int8[], %(nexts)s::timestamptz[])
ORDER BY 1, 2 ON CONFLICT DO NOTHING
"""

# Index: triggers_job. Returns NULL for a trigger that another transaction has locked.
WITHDRAW = f"""
WITH reserved AS MATERIALIZED (
    SELECT t.ctid AS row, t.partition_id, t.job_id
    FROM (SELECT DISTINCT * FROM unnest(%s::int2[], %s::uuid[])) AS k (partition_id, job_id)
    JOIN triggers t USING (partition_id, job_id) WHERE {IS_RESERVED}
), free AS MATERIALIZED (
    SELECT r.* FROM reserved r
    CROSS JOIN LATERAL (SELECT FROM triggers t WHERE t.ctid = r.row FOR UPDATE SKIP LOCKED) t
), withdrawn AS (
    UPDATE triggers t SET fire_at = t.scheduled_at FROM free f
    WHERE t.ctid = f.row AND t.partition_id = f.partition_id RETURNING t.job_id, t.fire_at
)
SELECT r.partition_id, r.job_id, w.fire_at FROM reserved r LEFT JOIN withdrawn w USING (job_id)
"""


@dataclass(frozen=True, slots=True)
class Burst:
    """Triggers of schedules that are due at one instant, in `seconds`, and are not reserved."""

    instant: datetime
    count: int
    seconds: float


def bursts(
    conn: Connection, partitions: Sequence[int], *, size: int, earliest: float, latest: float
) -> list[Burst]:
    """Return the bursts of at least `size` triggers that are due in `earliest` to `latest` seconds."""
    arguments = {
        "partitions": array(partitions),
        "size": size,
        "earliest": timedelta(seconds=earliest),
        "latest": timedelta(seconds=latest),
    }
    with session_settings(conn):
        rows = conn.execute(BURSTS, arguments).fetchall()
    return [Burst(instant, count, (instant - now).total_seconds()) for instant, count, now in rows]


def announce(
    conn: Connection,
    plans: PlanCache,
    partitions: Sequence[int],
    instant: datetime,
    *,
    teams: Sequence[str] = (),
    announced: set[tuple[UUID, int]],
) -> list[QueuedRun]:
    """Return the future runs of an instant that workers may prepare, and store the next times of their schedules.

    `teams` lists the namespaces with a limit of concurrent runs (`*`: all). The jobs and versions in `announced` are
    left out, and the new ones are added to it.
    """
    arguments = {"partitions": array(partitions), "instant": instant, "teams": text_array(teams)}
    with session_settings(conn):
        rows = named_rows(conn, CANDIDATES, arguments)
    rows = [row for row in rows if (row.job_id, row.job_version) not in announced]
    announced.update((row.job_id, row.job_version) for row in rows)
    prepared = plans.prepare(conn, ((row.spec_id, row.scheduled_at, 0) for row in rows), instant)
    next_times = {
        (at, spec_id): plan.next
        for (spec_id, at, _), plan in prepared.items()
        # A reservation delays the trigger, which must not turn its time into a missed one.
        if plan.fire == at and not plan.gap and plans.window(spec_id) >= 2 * MAX_DELAY
    }
    if next_times:
        times = {
            "scheduled_times": array([at for at, _ in next_times]),
            "spec_ids": array([spec_id for _, spec_id in next_times]),
            "nexts": array(list(next_times.values())),
        }
        with session_settings(conn):
            conn.execute(STORE_NEXT_TIMES, {**times, "count": len(next_times)})
    return [queued_run(row) for row in rows if (row.scheduled_at, row.spec_id) in next_times]


def withdraw(conn: Connection, jobs: Collection[tuple[int, UUID]]) -> dict[tuple[int, UUID], datetime | None]:
    """End the reservations of these jobs, before other runs of the jobs are admitted.

    Returns when each reserved trigger is due, or None if it is locked: a worker may be starting its run.
    """
    if not jobs:
        return {}
    rows = conn.execute(WITHDRAW, ([partition for partition, _ in jobs], [job_id for _, job_id in jobs]))
    return {(partition, job_id): fire_at for partition, job_id, fire_at in rows}
