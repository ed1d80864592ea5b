"""Limits for each origin: a circuit breaker, and the number of concurrent calls.

With the breaker an origin that does not answer takes no slots from the others.

The breaker counts connections that are being opened, since a host that answers, however slowly or badly, accepts
connections.

- closed: connections open concurrently up to the allowance, which starts at FIRST and doubles with each success.
- open: TRIPS connections in a row have failed. No call is made during a pause, which grows.
- half open: after the pause one call is made. Success closes the breaker, failure opens it for longer.

Calls that may not connect wait without a slot (`Attempt.without_slot`) for up to WAIT_SECONDS, and then fail as if
they had tried. A run against a dead host therefore still uses its attempts and its backoff, but takes no slot.

Weakness: each worker learns the state of a host for itself. A host that accepts connections and never answers is not
dead for this breaker; `TOCSIN_HTTP_PER_HOST` limits the slots that it takes.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Callable, Hashable
from contextlib import AbstractAsyncContextManager, AbstractContextManager, asynccontextmanager, nullcontext
from dataclasses import dataclass, field

from tocsin import clock
from tocsin_tasks.http.target import Origin

FIRST = 32  # connections opened concurrently to an unknown origin
TRIPS = 5
GRACE_SECONDS = 0.1  # a busy host accepts some connections within this time
WAIT_SECONDS = 10.0
PAUSES = (1.0, 2.0, 5.0, 10.0, 30.0)  # seconds
MAX_IDLE_ORIGINS = 4096  # origins kept without calls in progress
_UNLIMITED = nullcontext()


class NotAnsweringError(ConnectionError):
    """Error: the call was not made, because other connections to the origin have failed."""


@dataclass(slots=True)
class _Host:
    opening: int = 0
    allowance: int = FIRST
    failures: int = 0  # in a row
    silent: bool = False  # a call has waited for longer than GRACE_SECONDS, and no connection succeeded since
    rests: int = 0  # since the last success
    rest_until: float = 0.0  # on the monotonic clock
    waiting: deque[asyncio.Future[None]] = field(default_factory=deque)

    @property
    def free(self) -> int:
        """Number of connections that may be opened now."""
        if self.failures < TRIPS:
            return self.allowance - self.opening
        return 1 if self.opening == 0 and clock.monotonic() >= self.rest_until else 0


class HostBreaker:
    """Circuit breakers used on one event loop."""

    def __init__(self) -> None:
        self._hosts: dict[Origin, _Host] = {}

    def down(self) -> list[str]:
        """Return the hosts whose breaker is not closed, as `host:port`."""
        hosts = {f"{o.host}:{o.port}" for o, host in self._hosts.items() if host.failures >= TRIPS}
        return sorted(hosts)

    @asynccontextmanager
    async def opening(
        self, origin: Origin, waiting: Callable[[], AbstractContextManager[None]] = nullcontext
    ) -> AsyncIterator[None]:
        """Allow the caller to open a connection; `waiting` is entered while it waits. Raises NotAnsweringError."""
        host = self._hosts.get(origin)
        if host is None:
            host = self._hosts[origin] = _Host()
        if host.free > 0 and not host.waiting:
            host.opening += 1
        else:
            await self._wait(origin, host, waiting)
        try:
            yield
        except BaseException:
            self._ended(origin, host, failed=True)
            raise
        self._ended(origin, host, failed=False)

    async def _wait(
        self, origin: Origin, host: _Host, waiting: Callable[[], AbstractContextManager[None]]
    ) -> None:
        """Wait until this caller is counted among those that open a connection."""
        turn = asyncio.get_running_loop().create_future()
        host.waiting.append(turn)
        try:
            if not host.silent:
                await asyncio.wait({turn}, timeout=GRACE_SECONDS)
            if not turn.done():
                host.silent = True
                with waiting():
                    async with asyncio.timeout(WAIT_SECONDS):
                        await turn
        except BaseException as error:
            if turn.done() and not turn.cancelled():  # admitted at the moment of the timeout or cancellation
                host.opening -= 1
                self._admit(origin, host)
            elif turn in host.waiting:
                host.waiting.remove(turn)
            if isinstance(error, TimeoutError):
                state = f"{host.opening} other calls wait for a connection, {host.failures} failed in a row"
                raise NotAnsweringError(f"the host does not respond: {state}") from None
            raise

    def _ended(self, origin: Origin, host: _Host, *, failed: bool) -> None:
        host.opening -= 1
        if failed:
            host.failures += 1
            host.allowance = FIRST
            if host.failures >= TRIPS and clock.monotonic() >= host.rest_until:
                pause = PAUSES[min(host.rests, len(PAUSES) - 1)]
                host.rests, host.rest_until = host.rests + 1, clock.monotonic() + pause
                asyncio.get_running_loop().call_later(pause + 0.001, self._admit, origin, host)
        else:
            host.failures = host.rests = 0
            host.silent = False
            host.allowance = min(2 * host.allowance, 1 << 20)
        self._admit(origin, host)

    def _admit(self, origin: Origin, host: _Host) -> None:
        """Admit waiting callers up to the number of free connections."""
        while host.waiting and host.free > 0:
            turn = host.waiting.popleft()
            if not turn.done():
                host.opening += 1
                turn.set_result(None)
        if (
            not host.opening
            and not host.waiting
            and (not host.failures or len(self._hosts) > MAX_IDLE_ORIGINS)
        ):
            self._hosts.pop(origin, None)


class PerHostLimit:
    """Limit of concurrent uses per key, first come first served; 0 means unlimited. Unused keys are dropped."""

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self._semaphores: dict[Hashable, tuple[asyncio.Semaphore, int]] = {}  # with its users and waiters

    def __len__(self) -> int:
        """Return the number of keys in use."""
        return len(self._semaphores)

    def turn(self, key: Hashable) -> AbstractAsyncContextManager[None]:
        """Wait for a free place, and release it at the end."""
        return self._turn(key) if self._limit else _UNLIMITED

    @asynccontextmanager
    async def _turn(self, key: Hashable) -> AsyncIterator[None]:
        semaphore, users = self._semaphores.get(key) or (asyncio.Semaphore(self._limit), 0)
        self._semaphores[key] = (semaphore, users + 1)
        try:
            async with semaphore:
                yield
        finally:
            semaphore, users = self._semaphores.pop(key)
            if users > 1:
                self._semaphores[key] = (semaphore, users - 1)
