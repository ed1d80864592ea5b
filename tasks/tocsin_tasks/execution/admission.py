"""Admission: the only place that gives slots to attempts. docs/internals/design.md has the rules.

Used only on the executor's loop.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass, field
from functools import cache
from itertools import groupby
from math import inf

from tocsin.config.queues import parse_queue
from tocsin.model.status import Tier
from tocsin.model.tasks.task_kinds import kinds_that
from tocsin.store.attempts.overflow import Line

TIER_RESERVE = 0.1  # part of the slots, and of a target's limit, that is left to each higher tier
URGENT_RESERVE = 0.02
SLOTS_PER_FREE_SLOT = 4  # that one target may have
# While calls wait long for connections, the targets share this many attempts without a connection.
CONGESTED_ATTEMPTS = 256
MIN_CONGESTED_ATTEMPTS = 4  # of one target
_URGENT_KINDS = frozenset(kinds_that(lambda kind: kind.is_urgent))


@dataclass(slots=True)
class Slot:
    """Slot of an admitted attempt. It counts for its target until the work has ended."""

    queue: str
    target: str
    has_thread: bool = False  # see ActivityAdmission
    is_connected: bool = False  # see `Admission.set_limit`


@dataclass(slots=True)
class _Usage:
    """Slots of one target."""

    by_rank: list[int] = field(
        default_factory=lambda: [0] * len(Tier)
    )  # of a tier together with the lower ones
    unconnected: list[int] = field(default_factory=lambda: [0] * len(Tier))  # by rank


_UNUSED = _Usage()


@cache
def rank_of(queue: str) -> int:
    """Return the rank of a queue's tier."""
    tier = parse_queue(queue)[0]
    return (Tier(tier) if tier in tuple(Tier) else Tier.DEFAULT).rank


def _by_tier(lines: Iterable[Line]) -> list[deque[Line]]:
    """Return the lines of each tier in their order, the highest tier first."""

    def rank(line: Line) -> int:
        return rank_of(line.queue)

    return [deque(group) for _, group in groupby(sorted(lines, key=rank), rank)]


def _shares(total: int, served_ranks: Collection[int]) -> list[int]:
    """Return by rank how much of a total a tier may use together with the lower ones."""
    reserve = int(total * TIER_RESERVE + 0.5)
    return [total - reserve * sum(rank < tier.rank for rank in served_ranks) for tier in Tier]


class Admission:
    """Slots of one group, with the limits of tiers and targets."""

    def __init__(
        self,
        slots: int,
        queues: Collection[str] = (),
        *,
        has_urgent_kinds: bool = False,
        max_per_target: Mapping[str, int] | None = None,
    ) -> None:
        """Leave slots to the higher tiers among `queues`. `max_per_target` is by kind of task."""
        self.slots = self._free = slots
        ranks = {rank_of(queue) for queue in queues}
        urgent = int(slots * URGENT_RESERVE + 0.5) * has_urgent_kinds
        # By rank: slots that are free for this tier together with the lower ones.
        self._tier_room = [min(share, slots - urgent) for share in _shares(slots, ranks)]
        self._target_limits = {kind: _shares(limit, ranks) for kind, limit in (max_per_target or {}).items()}
        self._lowered_limits: dict[str, int] = {}  # by target
        self._usage: dict[str, _Usage] = {}  # by target
        self._is_available = True
        self._congested_kind: str | None = None
        self._returning: deque[asyncio.Future[None]] = deque()
        self._watchers: set[asyncio.Event] = set()

    @property
    def free(self) -> int:
        """Number of free slots."""
        return max(0, self._free) if self._is_available else 0

    @property
    def is_congested(self) -> bool:
        """Whether calls wait long for connections; see `set_congested`."""
        return self._congested_kind is not None

    def room(self, queue: str, kind: str) -> int:
        """Return the number of slots that are free for the runs of this queue and kind."""
        room = self._free if self._is_available else 0
        if kind not in _URGENT_KINDS:
            for rank in range(rank_of(queue) + 1):
                if self._tier_room[rank] < room:
                    room = self._tier_room[rank]
        return room if room > 0 else 0

    def has_room(self, line: Line) -> bool:
        """Return whether a run of this line may begin."""
        queue, kind, target = line
        room = self.room(queue, kind)
        if not room or not target:
            return room > 0
        usage = self._usage.get(target, _UNUSED)
        if limits := self._target_limits.get(kind):
            for rank in range(rank_of(queue) + 1):
                if usage.by_rank[rank] >= limits[rank]:
                    return False
        if kind == self._congested_kind and self._is_crowded(usage, rank_of(queue)):
            return False
        has_share = usage.by_rank[0] < SLOTS_PER_FREE_SLOT * room
        return has_share and sum(usage.unconnected) < self._lowered_limits.get(target, inf)

    def line_of(self, queue: str, kind: str, target: str) -> Line:
        """Return the line for a refused run, which has no room either.

        While no slot is free, idle targets share a line, which limits the number of lines.
        """
        waits_for_target = target in self._usage or target in self._lowered_limits or self.room(queue, kind)
        return Line(queue, kind, target if waits_for_target else "")

    def admit(self, line: Line) -> Slot | None:
        """Return a slot for a run of this line, or None if the run must wait."""
        if not self.has_room(line):
            return None
        slot = Slot(line.queue, line.target)
        self._count(slot, 1)
        return slot

    def plan(self, lengths: Mapping[Line, float], limit: int) -> dict[Line, int]:
        """Return how many runs could begin now from lines of these lengths, if those of each tier take turns."""
        counts: dict[Line, int] = {}
        slots: list[Slot] = []
        for turns in _by_tier(lengths):
            while turns and len(slots) < limit:
                line = turns.popleft()
                if counts.get(line, 0) < lengths[line] and (slot := self.admit(line)):
                    slots.append(slot)
                    counts[line] = counts.get(line, 0) + 1
                    turns.append(line)
        for slot in slots:
            self._count(slot, -1)
        return counts

    def release(self, slot: Slot) -> None:
        """Free a slot."""
        self._count(slot, -1)
        while self._returning and len(self._returning) > -self._free:
            if not (turn := self._returning.popleft()).done():
                turn.set_result(None)
        self._notify()

    def set_target(self, slot: Slot, target: str) -> None:
        """Count a slot for another target, or for none."""
        if target != slot.target:
            self._count_target(slot, -1)
            slot.target = target
            self._count_target(slot, 1)
            self._notify()

    def set_connected(self, slot: Slot) -> None:
        """Record that an attempt has a connection to its target."""
        if not slot.is_connected and slot.target:
            slot.is_connected = True
            self._usage[slot.target].unconnected[rank_of(slot.queue)] -= 1
            if self.is_congested or slot.target in self._lowered_limits:
                self._notify()

    def take_back(self, slot: Slot) -> None:
        """Count a released slot again, even if none is free. The attempt must then `wait_until_free`."""
        self._count(slot, 1)

    async def wait_until_free(self) -> None:
        """Return when the slot that was just taken back is free. No run is admitted meanwhile."""
        if self._free < 0:
            self._returning.append(turn := asyncio.get_running_loop().create_future())
            await turn

    def set_available(self, is_available: bool) -> None:
        """Admit runs only while their runner is available."""
        self._is_available = is_available
        self._notify()

    def set_limit(self, target: str, limit: int | None) -> None:
        """Limit the attempts of a target that have no connection yet; None removes the limit."""
        if limit is None:
            self._lowered_limits.pop(target, None)
        else:
            self._lowered_limits[target] = limit
        self._notify()

    def set_congested(self, kind: str, is_congested: bool) -> None:
        """Admit only as many calls of this kind as will get a connection soon; other workers can take the rest."""
        self._congested_kind = kind if is_congested else None
        self._notify()

    def has_long_queue(self) -> bool:
        """Return whether enough calls wait for connections to keep a congested worker busy."""
        unconnected = (sum(usage.unconnected) for usage in self._usage.values())
        return self.is_congested and sum(unconnected) > CONGESTED_ATTEMPTS // 4

    def watch(self, event: asyncio.Event) -> None:
        """Set the event once, when there may be more room."""
        self._watchers.add(event)

    def _is_crowded(self, usage: _Usage, rank: int) -> bool:
        """Return whether a further call would wait behind too many; it passes those of lower tiers."""
        limit = max(CONGESTED_ATTEMPTS // (len(self._usage) or 1), MIN_CONGESTED_ATTEMPTS)
        return sum(usage.unconnected[: rank + 1]) >= limit

    def _notify(self) -> None:
        while self._watchers:
            self._watchers.pop().set()

    def _count(self, slot: Slot, change: int) -> None:
        self._free -= change
        for rank in range(rank_of(slot.queue) + 1):
            self._tier_room[rank] -= change
        self._count_target(slot, change)

    def _count_target(self, slot: Slot, change: int) -> None:
        if not slot.target:
            return
        usage = self._usage.get(slot.target) or self._usage.setdefault(slot.target, _Usage())
        for rank in range(rank_of(slot.queue) + 1):
            usage.by_rank[rank] += change
        if not slot.is_connected:
            usage.unconnected[rank_of(slot.queue)] += change
        if not usage.by_rank[0]:
            del self._usage[slot.target]


class ActivityAdmission(Admission):
    """Slots of activities. An activity that needs a thread must also be admitted to the fewer `threads`."""

    def __init__(
        self, slots: int, threads: int, queues: Collection[str], needs_thread: Callable[[str], bool]
    ) -> None:
        super().__init__(slots, queues)
        self._threads = Admission(threads, queues)
        self._needs_thread = needs_thread

    def has_room(self, line: Line) -> bool:
        if line.target and self._needs_thread(line.target) and not self._threads.has_room(line):
            return False
        return super().has_room(line)

    def set_target(self, slot: Slot, target: str) -> None:
        self._count_thread(slot, -1)
        super().set_target(slot, target)
        self._count_thread(slot, 1)

    def _count(self, slot: Slot, change: int) -> None:
        super()._count(slot, change)
        self._count_thread(slot, change)

    def _count_thread(self, slot: Slot, change: int) -> None:
        if change > 0:
            slot.has_thread = bool(slot.target) and self._needs_thread(slot.target)
        if slot.has_thread:
            self._threads._count(slot, change)
