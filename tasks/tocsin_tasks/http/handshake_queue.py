"""Queue that saves TLS handshakes in a burst, where one handshake costs as much CPU as several calls.

A call without an idle connection waits for the end of another call to its origin and takes over that connection. A
timer admits waiting calls for new connections. The first call to an origin never waits.

Up to FREE_CALLS concurrent calls to an origin are admitted with the next tick. More connections help only while the
worker has spare time, which a punctual timer shows, and they are urgent only if no call has ended for STALL_SECONDS.
A tick admits FREE_CALLS more calls if both are true, and one call if either is.

A worker that shares its cores looks idle while it waits for the others, and all of them would open a connection for
every call. `HandshakeRate` therefore limits the admissions, and the origin with the greatest need comes first.
That limit is lifted for an origin if none of its calls has ended for LONG_CALL_SECONDS, or if one has waited for
MAX_WAIT_SHARE of its time. A burst that lasts longer than that still opens a connection for most calls in progress.

The duration of handshakes is deliberately not used: a host whose handshakes are slow need not be busy with them.
"""

from __future__ import annotations

import asyncio
from collections import deque
from dataclasses import dataclass, field
from math import inf
from typing import NamedTuple

from tocsin import clock
from tocsin_tasks.http.handshake_rate import HandshakeRate
from tocsin_tasks.http.target import Origin

FREE_CALLS = 16
TICK_SECONDS = 0.005
STALL_SECONDS = 0.05  # after a shorter pause of a target, further handshakes would only prolong it
BUSY_DELAY_SECONDS = 0.002  # a timer of an idle event loop is at most a millisecond late
LONG_CALL_SECONDS = 3.0
MAX_WAIT_SHARE = 0.2


class _Waiter(NamedTuple):
    admission: asyncio.Future[None]
    overdue_at: float


@dataclass(slots=True, eq=False)
class _Calls:
    advanced_at: float  # when the last call ended
    active: int = 0
    waiting: deque[_Waiter] = field(default_factory=deque)

    def room(self, now: float, *, is_idle: bool) -> int:
        """Return the number of calls that a tick admits without a limit of the rate."""
        is_stalled = now - self.advanced_at > STALL_SECONDS
        count = FREE_CALLS if is_idle and is_stalled else int(is_idle or is_stalled)
        return min(max(count, FREE_CALLS - self.active), len(self.waiting))

    def is_urgent(self, now: float) -> bool:
        """Return whether waiting for the ends of calls takes too long."""
        return now - self.advanced_at > LONG_CALL_SECONDS or now > self.waiting[0].overdue_at

    def need(self) -> float:
        """Return the waiting calls for each connection."""
        return len(self.waiting) / (self.active + 1)

    def admit_next(self) -> None:
        """Admit the first call that still waits."""
        while self.waiting:
            if not (admission := self.waiting.popleft().admission).cancelled():
                admission.set_result(None)
                self.active += 1
                return


class HandshakeQueue:
    """Active and waiting calls by origin; used on one event loop."""

    def __init__(self) -> None:
        self._origins: dict[Origin, _Calls] = {}
        self._queued: set[_Calls] = set()  # with waiting calls; the timer runs while there are any

    async def enter(self, origin: Origin, *, has_idle_connection: bool, deadline: float = inf) -> None:
        """Wait until the call may begin. The caller must call `leave` at its end."""
        now = clock.monotonic()
        calls = self._origins.get(origin) or self._origins.setdefault(origin, _Calls(now))
        if not calls.waiting and (has_idle_connection or not calls.active):
            calls.active += 1
            return
        admission = asyncio.get_running_loop().create_future()
        calls.waiting.append(_Waiter(admission, now + MAX_WAIT_SHARE * (deadline - now)))
        if not self._queued:
            self._schedule_tick(HandshakeRate(now))
        self._queued.add(calls)
        try:
            await admission
        except asyncio.CancelledError:
            if not admission.cancelled():
                self.leave(origin)
            raise

    def leave(self, origin: Origin) -> None:
        """End a call, and admit the next one."""
        calls = self._origins[origin]
        calls.active -= 1
        calls.advanced_at = clock.monotonic()
        calls.admit_next()
        if not calls.active:
            del self._origins[origin]

    def _schedule_tick(self, rate: HandshakeRate) -> None:
        loop = asyncio.get_running_loop()
        due = loop.time() + TICK_SECONDS
        loop.call_at(due, lambda: self._tick(rate, loop.time() - due))

    def _tick(self, rate: HandshakeRate, delay: float) -> None:
        now, is_idle = clock.monotonic(), delay < BUSY_DELAY_SECONDS
        rate.note_tick(now, delay)
        rooms: dict[_Calls, int] = {}
        for calls in self._queued:
            if calls.waiting and calls.is_urgent(now):
                for _ in range(calls.room(now, is_idle=is_idle)):
                    calls.admit_next()
            elif rate.allowance >= 1 and (room := calls.room(now, is_idle=is_idle)):
                rooms[calls] = room
        while rooms and rate.allowance >= 1:
            for calls in sorted(rooms, key=_Calls.need, reverse=True)[: int(rate.allowance)]:
                calls.admit_next()
                rate.allowance -= 1
                rooms[calls] -= 1
            rooms = {calls: room for calls, room in rooms.items() if room}
        self._queued = {calls for calls in self._queued if calls.waiting}
        if self._queued:
            self._schedule_tick(rate)
