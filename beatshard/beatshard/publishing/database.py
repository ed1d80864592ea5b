"""Messages that go to the database, in the transaction that queues their runs.

Without a broker, these are all messages. A node with a broker stores those of the queues whose workers have none, so
that the processes of an installation can change their broker in any order.
"""

from __future__ import annotations

from msgspec.structs import replace
from psycopg import Connection

from beatshard.publishing.encoding import queue_of
from beatshard.publishing.publisher import Batch, Confirmed, Counts, Lanes
from tocsin.config.queues import queue_name
from tocsin.config.settings import Settings
from tocsin.store.attempts import overflow
from tocsin.store.attempts.overflow import Line, Message
from tocsin.store.cluster import brokers
from tocsin.store.triggers.partitions import QueuedRun


class DatabaseQueues:
    """Queues whose messages a node stores; used by the threads of all shards."""

    def __init__(self, settings: Settings, *, has_parking: bool = True) -> None:
        self.report = {"broker": settings.broker_kind, "has_parking": has_parking}  # for the other processes
        self._has_earlier_workers = False
        self.has_all = not settings.has_broker
        self.names = frozenset[str]()  # only those of a node with a broker
        self._lanes = Lanes()

    def refresh(self, conn: Connection) -> None:
        """Read the workers from the first shard."""
        self._has_earlier_workers = brokers.has_earlier_workers(conn)
        if not self.has_all:
            self.names = brokers.queues_without_broker(conn)

    def store(self, conn: Connection, runs: list[QueuedRun]) -> None:
        """Write the messages of these queues, and mark their runs in the list."""
        if not (self.has_all or self.names):
            return
        stored = []
        for_broker = []
        for run in runs:
            if self.has_all or queue_name(run.tier, run.pool, kind=run.task_kind) in self.names:
                stored.append(replace(run, is_stored=True))
            else:
                for_broker.append(run)
        if stored:
            self._lanes.assign(stored)
            overflow.send(conn, [_message(run) for run in stored])
            if self._has_earlier_workers:
                overflow.request_search(conn, {queue_of(run) for run in stored})
            runs[:] = stored + for_broker


def _message(run: QueuedRun) -> Message:
    return Message(Line(queue_of(run), run.task_kind), run.key, run.attempt, run.target)


class NoPublisher:
    """Publisher of a node without a broker, which is always ready and never gets a run."""

    connected = True
    blocked = False
    backlog = 0

    def __init__(self) -> None:
        self.counts = Counts()

    def start(self) -> None:
        """Do nothing."""

    def publish(self, batch: Batch, confirmed: Confirmed) -> None:
        raise RuntimeError("a node without a broker must store all messages")

    def flush(self, timeout: float) -> bool:
        return True

    def close(self) -> None:
        """Do nothing."""
