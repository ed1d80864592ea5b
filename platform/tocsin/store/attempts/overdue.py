"""Catch-up of scheduled runs that were queued while their pool had no worker.

A worker asks only about first attempts whose scheduled time is before the moment at which it, or an older worker of
its queues, became available. So a busy pool skips nothing, and the usual claim costs nothing. If the outage was
longer than `catchUp.window`, the mode decides about all runs that were queued during it, as after an outage of the
nodes. With `latest`, a run is skipped only if a newer one exists that is not skipped.

Runs that may wait by design are never skipped: those with upstream jobs, a permit or an overlap policy that queues,
and those that a pause has held.

Weakness: replacing all workers of a pool while they are behind by more than the window counts as an outage.
"""

from __future__ import annotations

from collections.abc import Sequence
from datetime import timedelta

from tocsin.clock import to_micros
from tocsin.ids import RunKey
from tocsin.store.shards.arrays import key_arguments
from tocsin.store.shards.async_connections import Connection, session_settings
from tocsin.store.shards.day_ranges import Days
from tocsin.store.transitions import attempts

# For the run before the catch-up window. If that run is older, the one in the window is executed.
_LOOK_BACK = timedelta(days=32)
# Index: none; the table has one row per worker.
_OLDEST_WORKER = """
SELECT date_part('epoch', clock_timestamp() - min(started_at)) FROM workers
WHERE expires_at > clock_timestamp() AND duty = 'serving' AND queues @> %s::text[]
"""


async def served_seconds(conn: Connection, queues: Sequence[str]) -> float:
    """Return the age of the oldest live worker that serves all these queues; `conn` is to the first shard."""
    ((seconds,),) = await (await conn.execute(_OLDEST_WORKER, (list(queues),))).fetchall()
    return float(seconds or 0)


async def mark_missed(conn: Connection, keys: Sequence[RunKey], available: float) -> list[RunKey]:
    """Return the claimed runs that their catch-up policy skips, and remove their start times.

    `available` is the number of seconds for which the worker has been available.
    """
    days = Days.between(min(key.scheduled_at for key in keys) - _LOOK_BACK, None)
    async with session_settings(conn):
        cursor = await conn.execute(
            days.bind(attempts.MARK_MISSED), {**key_arguments(keys), "available": available}
        )
    return [RunKey(job, to_micros(at)) for job, at in await cursor.fetchall()]
