"""Connections to one database that the loops of a process share, with or without asyncio.

While the server has plenty of connections, a loop never waits for one. While they are scarce the pool has a fixed
size, and a connection changes its tuning between two uses.
"""

from __future__ import annotations

import threading
from collections.abc import Mapping
from time import monotonic

from psycopg.pq import TransactionStatus

from tocsin.store.shards import async_connections, capacity, connections

POLL_SECONDS = 0.005  # between two tries to take a connection from a full pool
_IDLE_SECONDS = 60.0  # after which a connection beyond the pool's size is closed
_REFUSAL_PAUSE = 0.5  # seconds


class Pool[C: (connections.Connection, async_connections.Connection)]:
    """Idle connections, and the count of all. Thread-safe, and never blocks."""

    def __init__(self, url: str, role: str) -> None:
        self._url = url
        self._size = capacity.POOL_SIZES[role]
        self._lock = threading.Lock()
        self._idle: dict[C, float] = {}  # with the time of their release, oldest first
        self._count = 0
        self._refused_until = 0.0

    def take(self, tuning: Mapping[str, str]) -> C | None:
        """Return the best idle connection; None if there is none, or if a new one with this tuning is better."""
        with self._lock:
            conn = next((conn for conn in reversed(self._idle) if conn.session.tuning == tuning), None)
            if conn is None and self._idle and not self._may_open(0.0):
                conn = next(iter(self._idle))
            if conn is not None:
                del self._idle[conn]
            return conn

    def reserve(self, waited: float) -> bool:
        """Return whether the caller may open a connection. If it fails to, it must call `cancel`."""
        with self._lock:
            self._count += (may_open := self._may_open(waited))
            return may_open

    def cancel(self, error: BaseException) -> bool:
        """Give up a reservation; return whether the server has refused the connection for its limit."""
        with self._lock:
            self._count -= 1
            if is_refusal := capacity.note_refusal(self._url, error):
                self._refused_until = monotonic() + _REFUSAL_PAUSE
            return is_refusal

    def release(self, conn: C) -> None:
        """Take a connection back. One that is closed or in a transaction is dropped."""
        now = monotonic()
        with self._lock:
            self._idle[conn] = now
            if conn.pgconn.transaction_status != TransactionStatus.IDLE:
                self._close(conn)
            if self._count > self._size and self._idle:
                oldest, released_at = next(iter(self._idle.items()))
                if now - released_at > _IDLE_SECONDS or capacity.is_scarce(self._url):
                    self._close(oldest)

    def close_idle(self) -> None:
        """Close the idle connections; after a failure they may lead to a former primary."""
        with self._lock:
            for conn in list(self._idle):
                self._close(conn)

    def _may_open(self, waited: float) -> bool:
        has_room = (
            self._count < self._size
            or waited > capacity.OVERFLOW_SECONDS
            or not capacity.is_scarce(self._url)
        )
        return has_room and monotonic() >= self._refused_until

    def _close(self, conn: C) -> None:
        del self._idle[conn]
        self._count -= 1
        conn.pgconn.finish()
