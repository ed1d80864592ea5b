"""Pool of idle connections to targets.

Taking a connection and putting it back cost the same for any number of connections: each origin has a stack of idle
ones, the most recently used on top. HTTP/1.1 only; docs/internals/design.md gives the reasons.

A server may close an idle connection while a request is being sent on it. If that happens within RACE_SECONDS and no
part of a response has arrived, the request is sent once more on a new connection. A server that closes the connection
later has probably started the work, so the retry policy decides. A request that must not be repeated avoids the race
instead: it only takes a connection that was in use within RECENT_SECONDS.

Limits: `idle_limit` idle connections in total, of which the one that has been idle for the longest time is closed
first. A timer closes each after KEEPALIVE_SECONDS, or one second before the end of a shorter time from the server's
`Keep-Alive` header. The number of connections in use is the number of calls, which the caller limits.
"""

from __future__ import annotations

import asyncio
import re
from collections import OrderedDict
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager, nullcontext
from math import inf

from tocsin import clock
from tocsin_tasks.http.address_guard import GuardedNetwork
from tocsin_tasks.http.connection import Connection, ResponseError, ResponseReceiver
from tocsin_tasks.http.handshake_queue import HandshakeQueue
from tocsin_tasks.http.target import Origin

KEEPALIVE_SECONDS = 4.0  # many servers close after 5
CLOSE_INTERVAL = 0.25  # seconds
RACE_SECONDS = 1.0
RECENT_SECONDS = 0.5
_TIMEOUT = re.compile(rb"(?:^|[,;\s])timeout\s*=\s*\"?(\d{1,9})", re.IGNORECASE)


class ConnectionPool:
    """Connection pool used on one event loop."""

    def __init__(
        self,
        network: GuardedNetwork,
        *,
        idle_limit: int,
        handshakes: HandshakeQueue | None = None,
    ) -> None:
        self._network = network
        self._idle_limit = idle_limit
        self._idle: OrderedDict[Connection, Origin] = OrderedDict()  # the longest idle first
        self._by_origin: dict[Origin, list[Connection]] = {}
        self._handshakes = handshakes or HandshakeQueue()
        self._timer: asyncio.TimerHandle | None = None

    def __len__(self) -> int:
        """Return the number of idle connections."""
        return len(self._idle)

    async def call(
        self,
        origin: Origin,
        request: bytes,
        response: ResponseReceiver,
        *,
        head_only: bool,
        is_repeatable: bool = True,
        rank: int = 0,
        deadline: float = inf,
        opening: Callable[[Origin], AbstractAsyncContextManager[None]] = lambda _: nullcontext(),
        on_connected: Callable[[], None] = lambda: None,
    ) -> None:
        """Send a request on an idle connection of the origin, or on a new one.

        The new connection is opened inside the context manager `opening`. `rank` and `deadline` are for
        `HandshakeQueue.enter`. See `Connection.call`. Raises TargetRefusedError, ResponseError, OSError.
        """
        if is_encrypted := origin.scheme == "https":
            await self._handshakes.enter(
                origin, has_idle_connection=origin in self._by_origin, rank=rank, deadline=deadline
            )
        try:
            connection = self._take(origin, KEEPALIVE_SECONDS if is_repeatable else RECENT_SECONDS)
            if connection is not None:
                sent_at = clock.monotonic()
                on_connected()
                try:
                    await connection.call(request, response, head_only=head_only)
                except ResponseError as error:
                    if error.received or not is_repeatable or clock.monotonic() - sent_at > RACE_SECONDS:
                        raise
                    connection = None
            if connection is None:
                async with opening(origin):
                    with self._handshakes.handshake(origin) if is_encrypted else nullcontext():
                        connection = await self._network.connect(Connection, origin)
                on_connected()
                await connection.call(request, response, head_only=head_only)
            self._put_back(origin, connection, _idle_seconds(connection.keep_alive))
        finally:
            if is_encrypted:
                self._handshakes.leave(origin)

    def close(self) -> None:
        """Close all idle connections."""
        while self._idle:
            self._forget(next(iter(self._idle)))

    def _take(self, origin: Origin, max_idle_seconds: float) -> Connection | None:
        while stack := self._by_origin.get(origin):
            connection = stack[-1]
            expires_at = min(connection.idle_until, connection.idle_since + max_idle_seconds)
            if clock.monotonic() < expires_at and connection.usable():
                self._remove(connection)
                return connection
            self._forget(connection)
        return None

    def _put_back(self, origin: Origin, connection: Connection, seconds: float) -> None:
        if connection.closed:
            return
        connection.idle_since = clock.monotonic()
        connection.idle_until = connection.idle_since + seconds
        self._idle[connection] = origin
        self._by_origin.setdefault(origin, []).append(connection)
        if len(self._idle) > self._idle_limit:
            self._forget(next(iter(self._idle)))
        if self._timer is None:
            self._close_expired()

    def _close_expired(self) -> None:
        now = clock.monotonic()
        for connection in [connection for connection in self._idle if connection.idle_until <= now]:
            self._forget(connection)
        loop = asyncio.get_running_loop()
        self._timer = loop.call_later(CLOSE_INTERVAL, self._close_expired) if self._idle else None

    def _remove(self, connection: Connection) -> None:
        origin = self._idle.pop(connection)
        stack = self._by_origin[origin]
        # Fast in both cases: a connection is taken from the top of the stack, or dropped from the bottom.
        stack.remove(connection) if stack[-1] is not connection else stack.pop()
        if not stack:
            del self._by_origin[origin]

    def _forget(self, connection: Connection) -> None:
        self._remove(connection)
        connection.close()


def _idle_seconds(keep_alive: bytes | None) -> float:
    """Return how long to keep a connection after a response with this Keep-Alive header."""
    timeout = _TIMEOUT.search(keep_alive) if keep_alive else None
    return KEEPALIVE_SECONDS if timeout is None else min(KEEPALIVE_SECONDS, int(timeout[1]) - 1.0)
