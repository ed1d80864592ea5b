"""Interface of the publishers: batches go in, a callback reports when each is confirmed.

A publisher loses no run while the process lives: after any failure it publishes the same run IDs again until they are
confirmed. A run may reach the broker twice; its second claim has no effect.

`Lanes` keeps a busy team from delaying a team with few runs. A queue is first come, first served: behind 50,000 runs
of one team, a single run of another team would wait for all of them. So each tier of a pool has a second queue, from
which workers consume as well. A team's runs go there when the team has had less than a tenth of the runs that the
tier was sent lately. A team that is alone never qualifies, and teams with similar shares use the normal queue in
turn.

Weaknesses: a node counts only the runs that it has sent itself since it started, over the last one to two HALF
periods. Workflows, activities and containers have no second queue.
"""

from __future__ import annotations

import logging
import queue
import threading
from abc import ABC, abstractmethod
from collections import Counter, deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from itertools import cycle
from random import random, randrange
from typing import Protocol

from msgspec.structs import replace

from beatshard.publishing.bundles import Message, messages_of
from tocsin.clock import monotonic
from tocsin.model.tasks.task_kinds import OWN_QUEUES
from tocsin.store.triggers.partitions import QueuedRun
from tocsin.telemetry.liveness import WatchedThread, note_progress

Marks = dict[int, tuple[int, datetime]]  # partition → (epoch, fired_at)
HALF = 1800.0  # seconds
SMALL = 10  # a team is small when all teams together had more than this many times its runs
_Lane = tuple[str, str]  # tier, pool


@dataclass(slots=True, kw_only=True, eq=False)
class Batch:
    """Runs committed together; `left` of them are not confirmed yet."""

    runs: list[QueuedRun]
    marks: Marks
    left: int = field(init=False)
    made_at: float = field(default_factory=monotonic)

    def __post_init__(self) -> None:
        self.left = len(self.runs)


class Tracker:
    """Registered batches of one shard; `register` is called by the shard's thread, `confirm` by the publisher's."""

    def __init__(self) -> None:
        self._lock = threading.Condition()
        self._batches: deque[Batch] = deque()
        self._ready: Marks = {}

    def register(self, batch: Batch) -> None:
        """Add a committed batch that is about to go to the publisher."""
        with self._lock:
            self._batches.append(batch)

    def confirm(self, batch: Batch) -> None:
        """Mark the batch as confirmed."""
        with self._lock:
            batch.left = 0
            while self._batches and self._batches[0].left == 0:
                self._ready.update(self._batches.popleft().marks)
            if not self._batches:
                self._lock.notify_all()

    def take(self) -> Marks:
        """Return the marks that may be written now; each is returned once."""
        with self._lock:
            ready = self._ready
            self._ready = {}
            return ready

    def wait_closed(self, timeout: float) -> bool:
        """Wait until every batch is confirmed, at most `timeout` seconds."""
        with self._lock:
            return self._lock.wait_for(lambda: not self._batches, timeout)

    @property
    def open(self) -> int:
        """Return the number of unconfirmed batches."""
        with self._lock:
            return len(self._batches)


def marks_of(runs: list[QueuedRun], fired_at: datetime, epochs: Mapping[int, int]) -> Marks:
    """Return the marks of a batch that was fired in one transaction."""
    return {run.partition: (epochs[run.partition], fired_at) for run in runs}


log = logging.getLogger(__name__)


_MAX_PAUSE = 5.0  # seconds between two attempts to connect


Confirmed = Callable[[Batch], None]


PendingBatch = tuple[Batch, Confirmed]
PendingMessage = tuple[Message, PendingBatch]


@dataclass(slots=True, kw_only=True)
class Counts:
    """Totals since the publisher was created; written by its thread only."""

    confirmed: int = 0
    refused: int = 0  # nacks
    returned: int = 0  # messages that came back because their queue did not exist
    connections: int = 0
    failures: int = 0  # connections lost or not established
    blocked: int = 0  # times that the broker stopped accepting messages because its memory or disk was low


def in_turn(urls: Sequence[str]) -> Iterator[str]:
    """Cycle through the brokers from a random start, so that the nodes spread over them."""
    start = randrange(len(urls))
    return cycle([*urls[start:], *urls[:start]])


class Publisher(Protocol):
    """Publisher with a thread of its own."""

    @property
    def counts(self) -> Counts:
        """Return the totals since it was created."""

    @property
    def connected(self) -> bool:
        """Return whether it can publish at this moment."""

    @property
    def blocked(self) -> bool:
        """Return whether the broker has stopped accepting messages because of an alarm."""

    @property
    def backlog(self) -> int:
        """Return the number of runs that are not confirmed yet."""

    def start(self) -> None:
        """Start the thread, which connects; return immediately."""

    def publish(self, batch: Batch, confirmed: Confirmed) -> None:
        """Queue a batch; `confirmed` is called from the publisher's thread."""

    def flush(self, timeout: float) -> bool:
        """Wait until every queued run is confirmed; False if that took longer than `timeout` seconds."""

    def close(self) -> None:
        """Stop without waiting; the next owner of the partitions finds unconfirmed runs."""


class Backlog:
    """Queue of batches, with a count of unconfirmed runs that `flush` waits on."""

    def __init__(self) -> None:
        self._incoming: queue.SimpleQueue[PendingBatch] = queue.SimpleQueue()
        self._changed = threading.Condition()
        self._count = 0

    @property
    def count(self) -> int:
        return self._count

    def put(self, pending: PendingBatch) -> None:
        with self._changed:
            self._count += len(pending[0].runs)
        self._incoming.put(pending)

    def get(self, timeout: float) -> PendingBatch | None:
        """Return the next batch; None after `timeout` seconds without one. Zero does not wait."""
        try:
            return self._incoming.get(timeout > 0, timeout or None)
        except queue.Empty:
            return None

    def settle(self, pending: PendingBatch, runs: int = 1) -> None:
        """Count `runs` more runs of the batch as confirmed; the last one calls back."""
        batch, confirmed = pending
        batch.left -= runs
        if batch.left == 0:
            confirmed(batch)
        with self._changed:
            self._count -= runs
            self._changed.notify_all()

    def wait_empty(self, timeout: float) -> bool:
        deadline = monotonic() + timeout
        with self._changed:
            return self._changed.wait_for(lambda: self._count == 0, max(0.0, deadline - monotonic()))


class ThreadedPublisher(ABC):
    """Base class of the publishers: a thread that connects, works in rounds, and reconnects after any error."""

    def __init__(self, spread: int) -> None:
        self.counts = Counts()
        self._spread = spread
        self._backlog = Backlog()
        self._lanes = Lanes()
        self._stopping = threading.Event()
        self._thread = WatchedThread(target=self._run, name="publisher", daemon=True)

    @property
    @abstractmethod
    def connected(self) -> bool:
        """Return whether it can publish at this moment."""

    @abstractmethod
    def _connect(self) -> None:
        """Connect and declare the queues."""

    @abstractmethod
    def _disconnect(self) -> None:
        """Close without raising; unconfirmed messages will be published again."""

    @abstractmethod
    def _round(self) -> None:
        """Do one bounded piece of work; may wait up to half a second for some."""

    @property
    def blocked(self) -> bool:
        return False

    @property
    def backlog(self) -> int:
        return self._backlog.count

    def start(self) -> None:
        self._thread.start()

    def publish(self, batch: Batch, confirmed: Confirmed) -> None:
        self._lanes.assign(batch.runs)
        self._backlog.put((batch, confirmed))

    def flush(self, timeout: float) -> bool:
        return self._backlog.wait_empty(timeout)

    def close(self) -> None:
        self._stopping.set()
        self._thread.join(10)

    def _messages(self, pending: PendingBatch) -> list[PendingMessage]:
        return [(message, pending) for message in messages_of(pending[0].runs, self._spread)]

    def _settle(self, pending: PendingBatch, runs: int = 1) -> None:
        """Count runs of the batch as confirmed."""
        self.counts.confirmed += runs
        self._backlog.settle(pending, runs)

    def _run(self) -> None:
        pause = 0.1
        while not self._stopping.is_set():
            note_progress()
            try:
                if not self.connected:
                    self._connect()
                    self.counts.connections += 1
                    pause = 0.1
                self._round()
            except Exception as error:
                self.counts.failures += 1
                log.warning(
                    "publisher_reconnects unconfirmed=%d error_type=%s error=%s",
                    self.backlog,
                    type(error).__name__,
                    error,
                )
                self._disconnect()
                self._stopping.wait(pause * (0.5 + random() / 2))
                pause = min(pause * 2, _MAX_PAUSE)
        self._disconnect()


class Lanes:
    """Run counts by team; used by the threads of all shards."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._since = monotonic()
        self._teams: tuple[Counter[tuple[_Lane, str]], Counter[tuple[_Lane, str]]] = (Counter(), Counter())

    def assign(self, runs: list[QueuedRun]) -> None:
        """Mark the runs that go to the second queue."""
        counts: Counter[tuple[_Lane, str]] = Counter()
        for run in runs:
            if run.task_kind not in OWN_QUEUES:
                counts[(run.tier, run.pool), run.namespace] += 1
        small = self._small(counts)
        if small:
            runs[:] = [
                replace(run, quiet=True)
                if ((run.tier, run.pool), run.namespace) in small and run.task_kind not in OWN_QUEUES
                else run
                for run in runs
            ]

    def _small(self, counts: Counter[tuple[_Lane, str]]) -> set[tuple[_Lane, str]]:
        """Add these counts and return the teams that have had few runs."""
        with self._lock:
            if monotonic() - self._since > HALF:
                self._since, self._teams = monotonic(), (Counter(), self._teams[0])
            self._teams[0].update(counts)
            totals = self._teams[0] + self._teams[1]
        lane_totals: Counter[_Lane] = Counter()
        for (lane, _), count in totals.items():
            lane_totals[lane] += count
        return {key for key in counts if totals[key] * SMALL < lane_totals[key[0]]}
