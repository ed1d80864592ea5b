"""Circuit breaker for each origin: a host that accepts no connections costs few attempts and few slots.

The breaker counts connections that are being opened, since a host that responds, however slowly or badly, accepts
connections. It reports a limit of runs without a connection to the admission, so runs wait for the host before their
attempts begin.

- closed: connections open concurrently up to the allowance, which starts at FIRST and doubles with each success.
- open: TRIPS connections in a row have failed. One trial call is made after each of the PAUSES, however the earlier
  calls go.
- down: the last of the PAUSES has not helped. All runs make their calls, and fail by their retry policy.
- silent: connections hang. FIRST of them may be in progress, and each of the longest pauses adds a trial call.

A new connection closes the breaker, and so does any response to a call that began after the last failure. An older
call shows nothing: a server that shuts down still finishes its calls.
A run that was already admitted waits up to WAIT_SECONDS for its turn, and is then returned without an attempt.

Weakness: each worker learns the state of a host for itself.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from math import inf

from tocsin import clock
from tocsin_tasks.http.target import Origin

FIRST = 32  # connections opened concurrently to an unknown origin
TRIPS = 5
WAIT_SECONDS = 1.0
PAUSES = (1.0, 2.0, 2.0, 5.0)  # seconds
MAX_IDLE_ORIGINS = 4096  # origins kept without calls in progress
OnLimit = Callable[[str, int | None], None]  # see `Admission.set_limit`


class HostUnavailableError(Exception):
    """Error: the call was not made, because other connections to the origin hang or have failed."""


@dataclass(slots=True)
class _Host:
    targets: set[str] = field(default_factory=set)  # its names in the admission
    opening: int = 0
    allowance: int = FIRST
    failures: int = 0  # in a row
    failed_at: float = -inf  # or when a call last waited in vain
    pauses: int = 0  # begun since the last success
    pause: asyncio.TimerHandle | None = None
    has_trial: bool = False
    is_silent: bool = False  # a call has waited in vain, and no connection has succeeded since
    waiting: deque[asyncio.Future[None]] = field(default_factory=deque)

    @property
    def is_open(self) -> bool:
        return 0 < self.pauses <= len(PAUSES)

    @property
    def limit(self) -> int | None:
        """Number of runs that may be without a connection; None for any."""
        if self.is_open:
            return self.opening + self.has_trial
        return max(FIRST, self.opening + self.has_trial) if self.is_silent and self.opening else None

    @property
    def free(self) -> int:
        """Number of connections that may be opened now."""
        return (self.allowance if self.limit is None else self.limit) - self.opening

    def begin(self) -> None:
        """Count a connection that is being opened."""
        self.opening += 1
        self.has_trial = False

    def close(self) -> None:
        """Close the breaker."""
        if self.pause is not None:
            self.pause.cancel()
        self.pause = None
        self.failures = self.pauses = 0
        self.has_trial = self.is_silent = False


class HostBreaker:
    """Circuit breakers used on one event loop."""

    def __init__(self, on_limit: OnLimit) -> None:
        self._hosts: dict[Origin, _Host] = {}
        self._on_limit = on_limit

    def down(self) -> list[str]:
        """Return the hosts whose breaker is not closed, as `host:port`; any thread."""
        return sorted(
            {f"{o.host}:{o.port}" for o, host in list(self._hosts.items()) if host.failures >= TRIPS}
        )

    @asynccontextmanager
    async def opening(self, origin: Origin, target: str, deadline: float) -> AsyncIterator[None]:
        """Allow the caller to open a connection well before its deadline. Raises HostUnavailableError."""
        host = self._hosts.get(origin) or self._hosts.setdefault(origin, _Host())
        host.targets.add(target)
        if host.free > 0 and not host.waiting:
            host.begin()
        else:
            await self._wait(origin, host, min(WAIT_SECONDS, (deadline - clock.monotonic()) / 2))
        try:
            yield
        except BaseException:
            self._ended(origin, host, failed=True)
            raise
        self._ended(origin, host, failed=False)

    def responded(self, origin: Origin, called_at: float) -> None:
        """Close the breaker of an origin that has responded to a new call, also on an old connection."""
        host = self._hosts.get(origin)
        if host is not None and (host.pauses or host.is_silent) and called_at > host.failed_at:
            host.close()
            # New connections are still unproven, so one failure opens the breaker again.
            host.failures = TRIPS - 1
            host.allowance = 1
            self._update(origin, host)

    async def _wait(self, origin: Origin, host: _Host, seconds: float) -> None:
        """Wait until this caller is counted among those that open a connection."""
        turn = asyncio.get_running_loop().create_future()
        host.waiting.append(turn)
        try:
            async with asyncio.timeout(seconds):
                await turn
        except BaseException as error:
            if turn.done() and not turn.cancelled():  # admitted at the moment of the timeout or cancellation
                host.opening -= 1
            elif turn in host.waiting:
                host.waiting.remove(turn)
            if isinstance(error, TimeoutError):
                host.is_silent, host.failed_at = True, clock.monotonic()
            self._update(origin, host)
            if isinstance(error, TimeoutError):
                raise HostUnavailableError from None
            raise

    def _ended(self, origin: Origin, host: _Host, *, failed: bool) -> None:
        host.opening -= 1
        if failed:
            host.failures += 1
            host.failed_at = clock.monotonic()
            host.allowance = FIRST
            if host.failures >= TRIPS and not host.pauses:
                host.pauses = 1
        else:
            host.close()
            host.allowance = min(max(2 * host.allowance, FIRST), 1 << 20)
        self._update(origin, host)

    def _end_pause(self, origin: Origin, host: _Host) -> None:
        host.pause = None
        if host.has_trial and not host.opening:  # no run has needed the host, so its state is unknown
            host.close()
        else:
            host.pauses += host.is_open
            host.has_trial = True
        self._update(origin, host)

    def _update(self, origin: Origin, host: _Host) -> None:
        """Let waiting callers connect, begin the next pause, report the limit, and forget an idle host."""
        while host.waiting and host.free > 0:
            turn = host.waiting.popleft()
            if not turn.done():
                host.begin()
                turn.set_result(None)
        if host.pause is None and host.limit is not None:
            seconds = PAUSES[host.pauses - 1] if host.is_open else PAUSES[-1]
            host.pause = asyncio.get_running_loop().call_later(seconds, self._end_pause, origin, host)
        is_idle = not (host.opening or host.waiting or host.pause)
        if is_forgotten := is_idle and (not host.failures or len(self._hosts) > MAX_IDLE_ORIGINS):
            self._hosts.pop(origin, None)
        for target in host.targets:
            self._on_limit(target, None if is_forgotten else host.limit)
