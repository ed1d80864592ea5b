"""Runs of one shard that wait for admission: briefly in memory, and then in the table `overflow`.

Messages leave the memory after HOLD_SECONDS, so that they do not fill the prefetch window. The messages that a node
has stored arrive through the lines without a target.
Used only by the claimer's loop.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Collection, Iterator
from dataclasses import dataclass, field
from datetime import datetime
from math import inf

from tocsin import clock
from tocsin.store.attempts.overflow import FRONT, Line, Message, Taken
from tocsin_tasks.execution.admission import Admission, rank_of
from tocsin_tasks.execution.pg_listener import Notification
from tocsin_tasks.execution.run_store import RunStore
from tocsin_tasks.messages.acknowledgements import Acknowledgements, Verdict
from tocsin_tasks.messages.strategy import Delivery

HOLD_SECONDS = 0.25
SEARCH_SECONDS = 5.0  # between two searches for the lines of other workers, if no notification arrives
POLL_SECONDS = 1.0  # the same without a broker
MIN_SEARCH_SECONDS = 0.1
# An old snapshot makes a search slow. The pause after it is this multiple of its duration, up to the maximum.
SEARCH_PAUSE_FACTOR = 20
MAX_SEARCH_PAUSE = 10.0
DELETE_SECONDS = 1.0  # for which deletions are gathered


@dataclass(slots=True)
class _Waiting:
    """Runs of one line, in the order of their turns. Stored messages come after the taken ones."""

    taken: deque[Delivery] = field(default_factory=deque)
    has_stored: bool = False
    since: datetime = FRONT  # no stored message that this worker knows of is older
    received: deque[Delivery] = field(default_factory=deque)

    def note_stored(self, since: datetime) -> None:
        self.since = min(self.since, since) if self.has_stored else since
        self.has_stored = True

    def in_memory(self) -> deque[Delivery]:
        return self.taken or self.received

    @property
    def length(self) -> float:
        """Number of runs, which is unlimited while the number of stored ones is unknown."""
        return inf if self.has_stored else len(self.taken) + len(self.received)


class StoredMessage(Notification):
    """Message that was taken from the overflow of the shard of `lines`."""

    def __init__(self, taken: Taken, lines: Lines) -> None:
        super().__init__(taken.message.line.queue)
        self.taken = taken
        self.lines = lines


class Lines:
    """Lines of one shard and group of slots."""

    def __init__(
        self,
        admission: Admission,
        store: RunStore,
        acks: Acknowledgements,
        queues: Collection[str],
        *,
        has_broker: bool = True,
    ) -> None:
        self._admission = admission
        self._store = store
        self._acks = acks
        self._queues = queues
        self._lines: dict[Line, _Waiting] = {}  # the line with the next turn first
        self._announced: dict[Line, datetime] = {}  # by nodes, since the last round
        self._search_seconds = SEARCH_SECONDS if has_broker else POLL_SECONDS
        self._earliest_search = -inf
        self._search_at = 0.0 if queues else inf
        self._claimed: list[Taken] = []  # that are not deleted yet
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

    def announce(self, line: Line, added_at: datetime | None) -> None:
        """Note the messages that a node has stored; without a time, search for those of a worker."""
        if added_at is None:
            self._search_at = min(self._search_at, self._earliest_search)
        else:
            self._announced[line] = min(added_at, self._announced.get(line, added_at))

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
        # The slots of a line that was shorter than planned are planned again, or a lower tier could get them.
        while any(runs.has_stored for runs in self._lines.values()):
            if await self._take_planned(limit):
                return

    async def _take_planned(self, limit: int) -> bool:
        """Take the stored messages of one plan; return whether each line had enough."""
        counts = self._admission.plan({line: runs.length for line, runs in self._lines.items()}, limit)
        missing = {
            line: count - len(runs.taken)
            for line, count in counts.items()
            if (runs := self._lines[line]).has_stored and count > len(runs.taken)
        }
        since = {line: self._lines[line].since for line in missing}
        for taken in await self._store.take_overflow(missing, since) if missing else ():
            line, key, attempt, hint = taken.message
            message = StoredMessage(taken, self)
            runs = self._lines[line]
            runs.taken.append(
                Delivery(message=message, key=key, attempt=attempt, kind=line.kind, target=hint)
            )
            runs.since = taken.added_at
            missing[line] -= 1
        for line, count in missing.items():
            self._lines[line].has_stored = count == 0
        return not any(missing.values())

    def acknowledge(self, delivery: Delivery) -> None:
        """Acknowledge a message of the broker or of any shard's overflow."""
        if isinstance(delivery.message, StoredMessage):
            delivery.message.lines.delete_later(delivery.message.taken)
        else:
            self._acks.settle(delivery.message, Verdict.ACK)

    def delete_later(self, taken: Taken) -> None:
        """Delete a taken message with the next batch."""
        self._claimed.append(taken)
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
            claimed = self._claimed
            self._claimed = []
            self._delete_at = inf
            await self._store.delete_overflow(claimed)
        if now >= self._search_at:
            await self._search()
        while self._announced:
            line, added_at = self._announced.popitem()
            self._lines.setdefault(line, _Waiting()).note_stored(added_at)

    async def _search(self) -> None:
        began = clock.monotonic()
        self._earliest_search = began + MIN_SEARCH_SECONDS
        self._search_at = began + self._search_seconds
        if not self._store.partitions():  # a spare shard may have no tables yet
            return
        for line, added_at in (await self._store.overflow_lines(self._queues)).items():
            self._lines.setdefault(line, _Waiting()).note_stored(added_at)
        pause = min(SEARCH_PAUSE_FACTOR * (clock.monotonic() - began), MAX_SEARCH_PAUSE)
        self._earliest_search = max(self._earliest_search, began + pause)
        self._search_at = max(self._search_at, self._earliest_search)

    async def _store_messages(self, arrived_before: float) -> None:
        """Store the lines whose first message is too old, and the messages that wait behind stored ones.

        Taken messages whose slots have gone to other runs return immediately: another worker may have room.
        """
        leaving = [
            (line, held)
            for line, runs in self._lines.items()
            for held, must_leave in (
                (runs.taken, runs.taken and not self._admission.has_room(line)),
                (runs.received, runs.has_stored),
            )
            if held and (must_leave or held[0].arrived <= arrived_before)
        ]
        if leaving:
            await self._store.add_overflow(
                [Message(line, d.key, d.attempt, d.target) for line, held in leaving for d in held]
            )
        for line, held in leaving:
            self._lines[line].note_stored(min(map(_added_at, held)))
            while held:
                self.acknowledge(held.popleft())

    def remove(self, arrived_before: float) -> Iterator[Delivery]:
        """Remove and yield the runs in memory that have arrived before this time."""
        for runs in self._lines.values():
            for held in (runs.taken, runs.received):
                while held and held[0].arrived <= arrived_before:
                    yield held.popleft()


def _added_at(delivery: Delivery) -> datetime:
    """Return a time that is not later than that of the delivery's row, which keeps its time in another line."""
    return delivery.message.taken.added_at if isinstance(delivery.message, StoredMessage) else FRONT
