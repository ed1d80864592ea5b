"""Runs of one shard that wait for admission: briefly in memory, and then in the table `overflow`.

Messages leave the memory after HOLD_SECONDS, so that they do not fill the prefetch window.
Used only by the claimer's loop.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Collection, Iterator
from dataclasses import dataclass, field
from math import inf

from tocsin import clock
from tocsin.ids import RunKey
from tocsin.store.attempts.overflow import Line, Message
from tocsin_tasks.execution.admission import Admission, rank_of
from tocsin_tasks.execution.pg_listener import Notification
from tocsin_tasks.execution.run_store import RunStore
from tocsin_tasks.messages.acknowledgements import Acknowledgements, Verdict
from tocsin_tasks.messages.strategy import Delivery

HOLD_SECONDS = 0.25
SEARCH_SECONDS = 5.0  # between two searches for the lines of other workers, if no notification arrives
MIN_SEARCH_SECONDS = 0.1
DELETE_SECONDS = 1.0  # for which deletions are gathered


@dataclass(slots=True)
class _Waiting:
    """Runs of one line, in the order of their turns. Stored messages come after the taken ones."""

    taken: deque[Delivery] = field(default_factory=deque)
    has_stored: bool = False
    received: deque[Delivery] = field(default_factory=deque)

    def in_memory(self) -> deque[Delivery]:
        return self.taken or self.received


class StoredMessage(Notification):
    """Message that was taken from the overflow of the shard of `lines`."""

    def __init__(self, queue: str, lines: Lines) -> None:
        super().__init__(queue)
        self.lines = lines


class Lines:
    """Lines of one shard and group of slots."""

    def __init__(
        self, admission: Admission, store: RunStore, acks: Acknowledgements, queues: Collection[str]
    ) -> None:
        self._admission, self._store, self._acks, self._queues = admission, store, acks, queues
        self._lines: dict[Line, _Waiting] = {}  # the line with the next turn first
        self._searched_at, self._search_at = -inf, 0.0 if queues else inf
        self._claimed: list[RunKey] = []  # whose stored messages are not deleted yet
        self._delete_at = inf

    def __bool__(self) -> bool:
        return bool(self._lines)

    @property
    def size(self) -> int:
        """Number of runs in memory."""
        return sum(len(runs.taken) + len(runs.received) for runs in self._lines.values())

    def has_admissible(self) -> bool:
        """Return whether a waiting run could begin."""
        return any(map(self._admission.has_room, self._lines))

    def due_at(self) -> float:
        """Return the monotonic time at which `maintain` has work."""
        heads = (held[0] for runs in self._lines.values() for held in (runs.taken, runs.received) if held)
        return min(self._search_at, self._delete_at, *(head.arrived + HOLD_SECONDS for head in heads))

    def search_soon(self) -> None:
        """Look for new lines, because a worker has stored messages."""
        self._search_at = min(self._search_at, self._searched_at + MIN_SEARCH_SECONDS)

    def admit(self, delivery: Delivery) -> bool:
        """Give the delivery a slot, or add it to its line."""
        delivery.slot = self._admission.admit(Line(delivery.queue, delivery.kind, delivery.target))
        if delivery.slot is None and not delivery.notified:  # a node sends a message for a notified run
            line = self._admission.line_of(delivery.queue, delivery.kind, delivery.target)
            runs = self._lines.get(line) or self._lines.setdefault(line, _Waiting())
            runs.received.append(delivery)
        return delivery.slot is not None

    def admit_waiting(self, rank: int, limit: int) -> list[Delivery]:
        """Return up to `limit` waiting runs of one tier with their slots; the lines take turns."""
        admitted: list[Delivery] = []
        turns = deque(line for line in self._lines if rank_of(line.queue) == rank)
        while turns and len(admitted) < limit:
            line = turns.popleft()
            if (runs := self._lines[line].in_memory()) and self._admission.has_room(line):
                if self.admit(delivery := runs.popleft()):
                    admitted.append(delivery)
                self._lines[line] = self._lines.pop(line)
                turns.append(line)
        return admitted

    async def take_stored(self, limit: int) -> None:
        """Take as many stored messages as can begin."""
        counts = self._admission.plan(self._lines, limit)
        missing = {
            line: count - len(runs.taken)
            for line, count in counts.items()
            if (runs := self._lines[line]).has_stored and count > len(runs.taken)
        }
        for line, key, attempt, hint in await self._store.take_overflow(missing) if missing else ():
            message = StoredMessage(line.queue, self)
            delivery = Delivery(message=message, key=key, attempt=attempt, kind=line.kind, target=hint)
            self._lines[line].taken.append(delivery)
            missing[line] -= 1
        for line, count in missing.items():
            self._lines[line].has_stored = count == 0

    def acknowledge(self, delivery: Delivery) -> None:
        """Acknowledge a message of the broker or of any shard's overflow."""
        if isinstance(delivery.message, StoredMessage):
            delivery.message.lines.delete_later(delivery.key)
        else:
            self._acks.settle(delivery.message, Verdict.ACK)

    def delete_later(self, key: RunKey) -> None:
        """Delete a taken message with the next batch."""
        self._claimed.append(key)
        self._delete_at = min(self._delete_at, clock.monotonic() + DELETE_SECONDS)

    async def maintain(self) -> None:
        """Store the messages that have waited long enough, delete claimed ones, and search for lines."""
        now = clock.monotonic()
        if self._lines:
            await self._store_messages(now - HOLD_SECONDS)
            self._lines = {
                line: runs for line, runs in self._lines.items() if runs.has_stored or runs.in_memory()
            }
        if now >= self._delete_at:
            keys, self._claimed, self._delete_at = self._claimed, [], inf
            await self._store.delete_overflow(keys)
        if now >= self._search_at:
            self._searched_at, self._search_at = now, now + SEARCH_SECONDS
            # A spare shard may have no tables yet.
            for line in await self._store.overflow_lines(self._queues) if self._store.partitions() else ():
                self._lines.setdefault(line, _Waiting()).has_stored = True

    async def _store_messages(self, arrived_before: float) -> None:
        """Store the lines whose first message is too old, and the messages that wait behind stored ones."""
        leaving = [
            (line, held)
            for line, runs in self._lines.items()
            for held, is_behind in ((runs.taken, False), (runs.received, runs.has_stored))
            if held and (is_behind or held[0].arrived <= arrived_before)
        ]
        if leaving:
            await self._store.add_overflow(
                [Message(line, d.key, d.attempt, d.target) for line, held in leaving for d in held]
            )
        for line, held in leaving:
            self._lines[line].has_stored = True
            while held:
                self.acknowledge(held.popleft())

    def remove(self, arrived_before: float) -> Iterator[Delivery]:
        """Remove and yield the runs in memory that have arrived before this time."""
        for runs in self._lines.values():
            for held in (runs.taken, runs.received):
                while held and held[0].arrived <= arrived_before:
                    yield held.popleft()
