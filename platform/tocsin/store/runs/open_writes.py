"""Age of the oldest open transaction that changes runs.

A change has its time before it commits, and a commit can take long, for example while a synchronous standby restarts.
A reader that continues from a time must therefore stay behind every transaction that is still open.
"""

from __future__ import annotations

import threading
from datetime import timedelta
from functools import cache

from sqlalchemy import Connection, text

from tocsin import clock
from tocsin.store.schema.days import MOVE_LOCK
from tocsin.store.shards import ShardMap, transactions

# Shared memory of the server. Locks end after the commit is visible. A node reads its time when it locks
# `partitions`. Moves and retention only copy and delete runs. The start is hidden for the sessions of other roles.
_OPEN = text(f"""
WITH locks AS MATERIALIZED (
    SELECT * FROM pg_locks WHERE database = (SELECT oid FROM pg_database WHERE datname = current_database())
)
SELECT DISTINCT l.virtualtransaction, date_part('epoch', pg_catalog.statement_timestamp() - a.xact_start)
FROM locks l LEFT JOIN pg_stat_activity a USING (pid)
WHERE (l.relation, l.mode) IN (('runs'::regclass, 'RowExclusiveLock'), ('partitions'::regclass, 'RowShareLock'))
  AND NOT EXISTS (SELECT FROM locks m WHERE m.pid = l.pid AND m.locktype = 'advisory' AND m.objid = {MOVE_LOCK}::oid)
""")
MAX_SAMPLE_AGE = 10.0  # seconds for which the previous sample is a useful bound for a hidden start


class _Writers:
    """Open transactions of one shard, each with a monotonic time before its first change; None if unknown."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._starts: dict[str, float | None] = {}
        self._sampled_at = float("-inf")

    def oldest_age(self, conn: Connection) -> float | None:
        with self._lock:
            now = clock.monotonic()
            previous = self._sampled_at if now - self._sampled_at < MAX_SAMPLE_AGE else None
            self._starts = {
                name: self._starts.get(name, previous) if age is None else now - age
                for name, age in conn.execute(_OPEN)
            }
            self._sampled_at = now
            starts = [start for start in self._starts.values() if start is not None]
            return now - min([now, *starts]) if len(starts) == len(self._starts) else None


@cache
def _writers_of(url: str) -> _Writers:
    return _Writers()


def oldest_age(shards: ShardMap) -> timedelta | None:
    """Return for how long a change of a run may have been uncommitted; None if that is not known yet."""
    ages = [
        transactions.run(shard, _writers_of(shard.url).oldest_age)
        for shard in shards.shards
        if shards.partitions_of(shard)
    ]
    return None if None in ages else timedelta(seconds=max(filter(None, ages), default=0))
