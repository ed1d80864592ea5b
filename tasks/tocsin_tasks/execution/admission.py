"""Admission: the only place that gives slots to attempts. docs/internals/design.md has the rules.

Used only on the executor's loop.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass
from functools import cache
from math import inf

from tocsin.config.queues import parse_queue
from tocsin.model.status import Tier
from tocsin.model.tasks.task_kinds import kinds_that
from tocsin.store.attempts.overflow import Line

TIER_RESERVE = 0.1  # part of the slots that is left to each higher tier
URGENT_RESERVE = 0.02
SLOTS_PER_FREE_SLOT = 4  # that one target may have
UNKNOWN_TARGET = "?"  # of a run that was admitted without reading its target
_TIERS = tuple(Tier)  # the highest first
_URGENT_KINDS = frozenset(kinds_that(lambda kind: kind.is_urgent))


@dataclass(slots=True)
class Slot:
    """Slot of an admitted attempt. It counts for its target until the work has ended."""

    queue: str
    target: str
    has_thread: bool = False  # see ActivityAdmission


@cache
def _ranks(queue: str) -> tuple[int, ...]:
    """Return the ranks of the higher tiers, and then the rank of the queue's own tier."""
    tier = parse_queue(queue)[0]
    return tuple(range(_TIERS.index(Tier(tier) if tier in _TIERS else Tier.DEFAULT) + 1))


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
        ranks = {_ranks(queue)[-1] for queue in queues}
        step, urgent = int(slots * TIER_RESERVE + 0.5), int(slots * URGENT_RESERVE + 0.5) * has_urgent_kinds
        # By rank: slots that are free for this tier together with the lower ones.
        self._tier_room = [
            slots - max(step * sum(other < rank for other in ranks), urgent) for rank in range(len(_TIERS))
        ]
        self._max_per_target = max_per_target or {}
        self._lowered_limits: dict[str, int] = {}  # by target
        self._held: dict[str, int] = {}  # by target
        self._is_available = True
        self._returning: deque[asyncio.Future[None]] = deque()
        self._watchers: set[asyncio.Event] = set()

    @property
    def free(self) -> int:
        """Number of free slots."""
        return max(0, self._free) if self._is_available else 0

    def room(self, queue: str, kind: str) -> int:
        """Return the number of slots that are free for the runs of this queue and kind."""
        room = self._free if self._is_available else 0
        if kind not in _URGENT_KINDS:
            for rank in _ranks(queue):
                if self._tier_room[rank] < room:
                    room = self._tier_room[rank]
        return room if room > 0 else 0

    def has_room(self, line: Line) -> bool:
        """Return whether a run of this line may begin."""
        queue, kind, target = line
        room = self.room(queue, kind)
        if not room or not target or target == UNKNOWN_TARGET:
            return room > 0
        held = self._held.get(target, 0) + self._held.get(UNKNOWN_TARGET, 0)
        return (
            held < SLOTS_PER_FREE_SLOT * room
            and held < self._max_per_target.get(kind, inf)
            and held < self._lowered_limits.get(target, inf)
        )

    def fits(self, count: int, queues: Collection[str]) -> bool:
        """Return whether this many runs of these queues stay within all limits, whatever their targets are."""
        held = max(self._held.values(), default=0) + self._held.get(UNKNOWN_TARGET, 0) + count
        room = min(self.room(queue, "") for queue in queues) - count
        limits = (*self._max_per_target.values(), *self._lowered_limits.values())
        return held <= min((SLOTS_PER_FREE_SLOT * room, *limits))

    def line_of(self, queue: str, kind: str, target: str) -> Line:
        """Return the line for a refused run. Idle targets share a line, which limits the number of lines."""
        waits_for_target = target in self._held or target in self._lowered_limits or self.room(queue, kind)
        return Line(queue, kind, target if waits_for_target and target != UNKNOWN_TARGET else "")

    def admit(self, line: Line) -> Slot | None:
        """Return a slot for a run of this line, or None if the run must wait."""
        if not self.has_room(line):
            return None
        slot = Slot(line.queue, line.target)
        self._count(slot, 1)
        return slot

    def plan(self, lines: Collection[Line], limit: int) -> dict[Line, int]:
        """Return how many runs of each line could begin now, if the lines take turns."""
        counts: dict[Line, int] = {}
        turns, slots = deque(lines), list[Slot]()
        while turns and len(slots) < limit:
            if slot := self.admit(line := turns.popleft()):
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
        self._count_target(slot.target, -1)
        self._count_target(target, 1)
        slot.target = target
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
        """Lower the limit of a target that is in trouble; None restores it."""
        if limit is None:
            self._lowered_limits.pop(target, None)
        else:
            self._lowered_limits[target] = limit
        self._notify()

    def watch(self, event: asyncio.Event) -> None:
        """Set the event once, when there may be more room."""
        self._watchers.add(event)

    def _notify(self) -> None:
        while self._watchers:
            self._watchers.pop().set()

    def _count(self, slot: Slot, change: int) -> None:
        self._free -= change
        for rank in _ranks(slot.queue):
            self._tier_room[rank] -= change
        self._count_target(slot.target, change)

    def _count_target(self, target: str, change: int) -> None:
        if target and (held := self._held.pop(target, 0) + change):
            self._held[target] = held


class ActivityAdmission(Admission):
    """Slots of activities. An activity that needs a thread must also be admitted to the fewer `threads`."""

    def __init__(
        self, slots: int, threads: int, queues: Collection[str], needs_thread: Callable[[str], bool]
    ) -> None:
        super().__init__(slots, queues)
        self._threads, self._needs_thread = Admission(threads, queues), needs_thread

    def has_room(self, line: Line) -> bool:
        if line.target and self._needs_thread(line.target) and not self._threads.has_room(line):
            return False
        return super().has_room(line)

    def fits(self, count: int, queues: Collection[str]) -> bool:
        return super().fits(count, queues) and self._threads.fits(count, queues)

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
