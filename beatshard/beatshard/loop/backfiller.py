"""Start the runs of backfills (`tocsin.store.backfills`), a few at a time.

One daemon thread per node makes the steps of all backfills in its partitions, on connections of its own, so that
firing never waits for it. Each step is a short transaction that checks the partition's epoch. The runs have triggers,
which the shard's loop fires like any other. The thread also starts runs whose upstream jobs have ended
(`tocsin.store.upstreams`).
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Sequence
from datetime import timedelta
from typing import TYPE_CHECKING

import psycopg

from beatshard.loop.shard_loop import ShardLoop
from tocsin.config.settings import Settings
from tocsin.errors import TocsinError
from tocsin.store.backfills import steps
from tocsin.store.shards import Shard
from tocsin.store.shards.connections import KeptConnections
from tocsin.store.triggers.sql import HAS_WAITS

if TYPE_CHECKING:
    from tocsin.model.upstream import UpstreamState
    from tocsin.store.upstreams import Wait

log = logging.getLogger(__name__)
EVERY = 1.0  # seconds between two rounds when there is no backfill
ACTIVE = 0.25  # seconds between two rounds during a backfill
_SESSION = {
    "statement_timeout": "10s",
    "lock_timeout": "5s",
    "idle_in_transaction_session_timeout": "3s",
    "enable_seqscan": "off",
}


class Backfiller:
    """Thread that makes the steps of backfills."""

    def __init__(self, loops: Sequence[ShardLoop], settings: Settings) -> None:
        self._loops = loops
        self._shards = settings.shards
        self._retention = timedelta(days=settings.retention_days)
        self._connections = KeptConnections(_SESSION)
        self._last_waits: dict[Shard, Wait | None] = {}  # where the next round continues if one is not enough
        self._stopping = threading.Event()
        self.thread = threading.Thread(target=self._run, name="backfills", daemon=True)

    def stop(self) -> None:
        self._stopping.set()

    def _run(self) -> None:
        pause = EVERY
        while not self._stopping.wait(pause):
            pause = EVERY
            for loop in self._loops:
                try:
                    if not loop.down and not loop.halted:
                        self.settle_waits(loop)
                        if self.run_once(loop):
                            pause = ACTIVE
                except psycopg.Error as error:  # the shard is unreachable or a partition is moving
                    log.info(
                        "backfills_wait shard=%s error=%s", loop.shard.name, " ".join(str(error).split())
                    )
                except Exception as error:  # if this thread died, backfills would wait for ever
                    log.exception("backfills_failed shard=%s", loop.shard.name, exc_info=error)

    def settle_waits(self, loop: ShardLoop) -> int:
        """Start the runs whose upstream jobs have ended; return their number, with those that waited too long."""
        owned, changed = loop.epochs, 0
        if not owned:
            return 0
        with self._connections.use(loop.shard) as conn:
            if conn.execute(HAS_WAITS, (list(owned),)).fetchone() == (False,):
                return 0
            # Imported here, because it needs SQLAlchemy, which other nodes do without.
            from tocsin.store import upstreams

            waits = upstreams.open_waits(conn, list(owned), self._last_waits.get(loop.shard))
            # Otherwise the oldest runs, which may wait for days, would keep all others from being examined.
            self._last_waits[loop.shard] = waits[-1] if len(waits) == upstreams.MOST else None
            known: dict[upstreams.Period, UpstreamState] = {}
            for wait in waits:
                if self._stopping.is_set():
                    break
                try:
                    states = upstreams.states_of(self._shards, wait, known)
                except (
                    TocsinError
                ) as error:  # the shard of an upstream job is unreachable: retried next round
                    log.info("upstreams_wait shard=%s error=%s", loop.shard.name, error)
                    continue
                changed += upstreams.settle(conn, owned[wait.partition], wait, states).changed
        return changed

    def run_once(self, loop: ShardLoop) -> int:
        """Make one step of every backfill in the partitions of this loop; return their number."""
        owned = loop.epochs
        if not owned:
            return 0
        with self._connections.use(loop.shard) as conn:
            backfills = steps.open_backfills(conn, list(owned))
            for partition, backfill_id in backfills:
                if self._stopping.is_set():
                    break
                steps.step(conn, owned, partition, backfill_id, self._retention, self._shards)
        return len(backfills)
