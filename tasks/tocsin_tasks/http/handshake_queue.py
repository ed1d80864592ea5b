"""Queue that saves TLS handshakes in a burst, where one handshake costs as much CPU as several calls.

A call without an idle connection waits for the end of another call to its origin and takes over that connection. A
timer admits waiting calls for new connections. The first call to an origin never waits.

Up to FREE_CALLS concurrent calls to an origin are admitted with the next tick. More connections help only while the
worker has spare time, which a punctual timer shows, and they are urgent only if no call has ended for STALL_SECONDS.
A tick admits FREE_CALLS more calls if both are true, and one call if either is.

A worker that shares its cores looks idle while it waits for the others, and all of them would open a connection for
every call. `HandshakeRate` therefore limits the admissions, and the origin with the greatest need comes first.
Whatever that rate is, the queue advances by MIN_CALL_RATE, in equal parts for the origins. Those that fall behind
open connections, MAX_HANDSHAKES at a time, so that a host that is busy with handshakes gets no more of them.

The only worker of an installation ignores that rate, which would just delay its calls.
The rate is not lowered while calls are so long that none leaves a connection to another.

The wait counts towards a call's timeout, so the rate no longer applies after MAX_WAIT_SHARE of that time, or
within URGENT_SECONDS of its end. While a lowered rate makes waits long, the queue reports congestion, and the worker
claims fewer runs.
"""

from __future__ import annotations

import asyncio
import heapq
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from itertools import count
from math import inf
from typing import NamedTuple

from tocsin import clock
from tocsin_tasks.http.handshake_rate import HandshakeRate
from tocsin_tasks.http.target import Origin

FREE_CALLS = 16
TICK_SECONDS = 0.005
REST_SECONDS = 0.03  # before a tick at a low rate, because wake-ups are costly on shared cores
STALL_SECONDS = 0.05  # after a shorter pause of a target, further handshakes would only prolong it
BUSY_DELAY_SECONDS = 0.002  # a timer of an idle event loop is at most a millisecond late
MIN_CALL_RATE = 50  # calls per second
MAX_LEAD_SECONDS = 1.0  # that an origin can gain on its part of that rate
MAX_HANDSHAKES = 4
MAX_UNPROVEN = 2  # of one origin, whose hanging handshakes would otherwise hold back the others
HANDSHAKE_SECONDS = 1.0  # a longer handshake is no longer counted, because it may hang
LONG_CALL_SECONDS = 1.5
MAX_WAIT_SHARE = 0.1
URGENT_SECONDS = 30.0  # before the deadline
CONGESTED_WAIT_SECONDS = 0.5
CONGESTION_SECONDS = 2.0  # after the last such wait


class _Waiter(NamedTuple):
    """Waiting call; the smallest has the next turn."""

    rank: int
    urgent_at: float
    number: int
    since: float
    admission: asyncio.Future[None]


@dataclass(slots=True, eq=False)
class _Calls:
    """Calls to one origin."""

    advanced_at: float  # when the last call ended
    due_at: float  # when MIN_CALL_RATE requires the next admission
    active: int = 0
    unproven: int = 0  # overdue calls admitted since a handshake or a call last ended
    waiting: list[_Waiter] = field(default_factory=list)  # a heap

    def room(self, now: float, *, is_idle: bool) -> int:
        """Return the number of calls that a tick admits without a limit of the rate."""
        is_stalled = now - self.advanced_at > STALL_SECONDS
        further_calls = FREE_CALLS if is_idle and is_stalled else int(is_idle or is_stalled)
        return min(max(further_calls, FREE_CALLS - self.active), len(self.waiting))

    def is_urgent(self, now: float) -> bool:
        """Return whether the next call has waited for too much of its timeout."""
        return bool(self.waiting) and self.waiting[0].urgent_at < now

    def is_overdue(self, now: float) -> bool:
        """Return whether the origin is behind MIN_CALL_RATE, and another connection is likely to help."""
        return self.due_at < now and bool(self.waiting) and self.unproven < MAX_UNPROVEN

    def need(self) -> float:
        """Return the waiting calls for each connection."""
        return len(self.waiting) / (self.active + 1)


class HandshakeQueue:
    """Active and waiting calls by origin; used on one event loop."""

    def __init__(
        self,
        on_congestion: Callable[[bool], None] = lambda _: None,
        has_peers: Callable[[], bool] = lambda: False,
    ) -> None:
        self._has_peers = has_peers
        self._on_congestion = on_congestion
        self._origins: dict[Origin, _Calls] = {}
        self._queued: set[_Calls] = set()  # with waiting calls
        self._handshakes: dict[object, float] = {}  # starts of those in progress, the newest last
        self._rate: HandshakeRate | None = None  # while the timer runs
        self._numbers = count()
        self._ended_at = -inf  # of the last call, or the start of the burst
        self._congested_until = -inf
        self._is_congested = False

    async def enter(
        self, origin: Origin, *, has_idle_connection: bool, rank: int = 0, deadline: float = inf
    ) -> None:
        """Wait until the call may begin; the rank is that of its tier. The caller must call `leave` at its end."""
        now = clock.monotonic()
        calls = self._origins.get(origin) or self._origins.setdefault(origin, _Calls(now, now))
        urgent_at = min(now + MAX_WAIT_SHARE * (deadline - now), deadline - URGENT_SECONDS)
        if not self._has_peers():
            urgent_at = now
        free_calls = FREE_CALLS if urgent_at <= now else 1
        if not calls.waiting and (has_idle_connection or calls.active < free_calls):
            calls.active += 1
            return
        if not calls.waiting:
            calls.due_at = max(calls.due_at, now)
        admission = asyncio.get_running_loop().create_future()
        heapq.heappush(calls.waiting, _Waiter(rank, urgent_at, next(self._numbers), now, admission))
        self._queued.add(calls)
        if self._rate is None:
            self._rate = HandshakeRate(now)
            self._ended_at = now
            self._schedule_tick(self._rate)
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
        calls.unproven = 0
        calls.advanced_at = self._ended_at = clock.monotonic()
        self._admit_next(calls, calls.advanced_at)
        if not calls.active:
            del self._origins[origin]

    @contextmanager
    def handshake(self, origin: Origin) -> Iterator[None]:
        """Count the connection that an admitted call is opening."""
        self._handshakes[key := object()] = clock.monotonic()
        try:
            yield
        finally:
            del self._handshakes[key]
            self._origins[origin].unproven = 0

    def _admit_next(self, calls: _Calls, now: float) -> None:
        while calls.waiting:
            if not (admission := heapq.heappop(calls.waiting).admission).cancelled():
                admission.set_result(None)
                calls.active += 1
                due_at = max(calls.due_at, now - MAX_LEAD_SECONDS) + len(self._queued) / MIN_CALL_RATE
                calls.due_at = min(due_at, now + MAX_LEAD_SECONDS)
                return

    def _schedule_tick(self, rate: HandshakeRate) -> None:
        loop = asyncio.get_running_loop()
        rate.note_timer(clock.monotonic())
        due = loop.time() + TICK_SECONDS
        loop.call_at(due, lambda: self._tick(rate, loop.time() - due))

    def _tick(self, rate: HandshakeRate, delay: float) -> None:
        now = clock.monotonic()
        is_idle = delay < BUSY_DELAY_SECONDS
        rate.note_tick(now, 0.0 if self._has_only_long_calls(now) else delay)
        self._admit_urgent(now, is_idle=is_idle)
        self._admit_by_rate(rate, now, is_idle=is_idle)
        self._queued = {calls for calls in self._queued if calls.waiting}
        self._report_congestion(rate, now)
        self._admit_overdue(now)
        if not self._queued and not self._is_congested:
            self._rate = None
        elif rate.per_second * REST_SECONDS < 1 and not any(calls.is_urgent(now) for calls in self._queued):
            asyncio.get_running_loop().call_later(REST_SECONDS, self._schedule_tick, rate)
        else:
            self._schedule_tick(rate)

    def _has_only_long_calls(self, now: float) -> bool:
        """Return whether no call has ended for a long time, although the hosts finish their handshakes."""
        oldest_start = next(iter(self._handshakes.values()), now)
        return now - self._ended_at > LONG_CALL_SECONDS and now - oldest_start < HANDSHAKE_SECONDS

    def _admit_urgent(self, now: float, *, is_idle: bool) -> None:
        for calls in self._queued:
            room = calls.room(now, is_idle=is_idle) if calls.is_urgent(now) else 0
            while room and calls.is_urgent(now):
                self._admit_next(calls, now)
                room -= 1

    def _admit_by_rate(self, rate: HandshakeRate, now: float, *, is_idle: bool) -> None:
        if rate.allowance < 1:
            return
        rooms = {
            calls: calls.room(now, is_idle=is_idle) for calls in self._queued if not calls.is_urgent(now)
        }
        while rate.allowance >= 1 and (rooms := {calls: room for calls, room in rooms.items() if room}):
            for calls in sorted(rooms, key=_Calls.need, reverse=True)[: int(rate.allowance)]:
                self._admit_next(calls, now)
                rate.allowance -= 1
                rooms[calls] -= 1

    def _admit_overdue(self, now: float) -> None:
        room = MAX_HANDSHAKES
        for began in reversed(self._handshakes.values()):
            if not room or now - began > HANDSHAKE_SECONDS:
                break
            room -= 1
        for _ in range(room):
            if not (overdue := [calls for calls in self._queued if calls.is_overdue(now)]):
                return
            calls = min(overdue, key=lambda calls: calls.due_at)
            calls.unproven += 1
            self._admit_next(calls, now)

    def _report_congestion(self, rate: HandshakeRate, now: float) -> None:
        waits = (now - calls.waiting[0].since for calls in self._queued)
        if self._has_peers() and rate.is_lowered and max(waits, default=0.0) > CONGESTED_WAIT_SECONDS:
            self._congested_until = now + CONGESTION_SECONDS
        if self._is_congested != (now < self._congested_until):
            self._is_congested = not self._is_congested
            self._on_congestion(self._is_congested)
