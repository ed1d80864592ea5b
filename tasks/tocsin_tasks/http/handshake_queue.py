"""Queue that saves TLS handshakes in a burst, where one handshake costs as much CPU as several calls.

Beyond FREE_CALLS concurrent calls to an origin, a call without an idle connection waits for the end of another call
and takes over its connection. More connections help only while the worker has spare time, which a punctual timer
shows, and they are urgent only if no call has ended for STALL_SECONDS. A tick admits FREE_CALLS more calls if both
are true, and one call if either is.
"""

from __future__ import annotations

import asyncio
from collections import deque
from dataclasses import dataclass, field

from tocsin import clock
from tocsin_tasks.http.target import Origin

FREE_CALLS = 16
TICK_SECONDS = 0.005
STALL_SECONDS = 0.05  # after a shorter pause of a target, further handshakes would only prolong it
BUSY_DELAY_SECONDS = 0.002  # a timer of an idle event loop is at most a millisecond late


@dataclass(slots=True)
class _Calls:
    active: int = 0
    waiting: deque[asyncio.Future[None]] = field(default_factory=deque)
    timer: asyncio.TimerHandle | None = None
    advanced_at: float = field(default_factory=clock.monotonic)  # when the last call ended


class HandshakeQueue:
    """Active and waiting calls by origin; used on one event loop."""

    def __init__(self) -> None:
        self._origins: dict[Origin, _Calls] = {}

    async def enter(self, origin: Origin, *, has_idle_connection: bool) -> None:
        """Wait until the call may begin. The caller must call `leave` at its end."""
        calls = self._origins.get(origin) or self._origins.setdefault(origin, _Calls())
        if not calls.waiting and (has_idle_connection or calls.active < FREE_CALLS):
            calls.active += 1
            return
        admission = asyncio.get_running_loop().create_future()
        calls.waiting.append(admission)
        if calls.timer is None:
            _schedule_tick(calls)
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
        _admit(calls, 1)
        if not calls.active:
            del self._origins[origin]


def _admit(calls: _Calls, count: int) -> None:
    while count and calls.waiting:
        admission = calls.waiting.popleft()
        if not admission.cancelled():
            admission.set_result(None)
            calls.active += 1
            count -= 1


def _schedule_tick(calls: _Calls) -> None:
    loop = asyncio.get_running_loop()
    due = loop.time() + TICK_SECONDS

    def tick() -> None:
        is_idle = loop.time() - due < BUSY_DELAY_SECONDS
        is_stalled = clock.monotonic() - calls.advanced_at > STALL_SECONDS
        if is_idle and is_stalled:
            _admit(calls, FREE_CALLS)
        elif is_idle or is_stalled:
            _admit(calls, 1)
        calls.timer = None
        if calls.waiting:
            _schedule_tick(calls)

    calls.timer = loop.call_at(due, tick)
