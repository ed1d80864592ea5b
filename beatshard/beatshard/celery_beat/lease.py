"""Lease that one beat of an app holds at a time.

Protocol: the lease is an advisory lock of an open transaction in the first shard, which also works through PgBouncer.
The server ends that transaction when its beat dies, or when it has sent no statement for the lease's duration. A
thread renews the lease, unless the holder's own work has hung for MAX_BUSY.

Weakness: a holder learns that it has lost the lease only with its next statement.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Iterator
from contextlib import contextmanager

import psycopg

from tocsin.clock import monotonic
from tocsin.store.shards import connect
from tocsin.store.shards.connections import Connection

log = logging.getLogger(__name__)
MAX_BUSY = 60.0  # seconds
_ACQUIRE = "SELECT pg_try_advisory_xact_lock(hashtext('tocsin beat lease'), hashtext(%s))"
# Takes no snapshot, and ends that of the previous statement. `CREATE INDEX CONCURRENTLY` waits for the end of every
# transaction that has one.
_RENEW = "SHOW transaction_read_only"


class Lease:
    """Claim of one beat on the lease of an app. Used by one thread."""

    def __init__(self, url: str, app: str, seconds: float) -> None:
        self._url = url
        self._app = app
        self._seconds = seconds
        self._conn: Connection | None = None
        self._released = threading.Event()
        self._busy_since: float | None = None

    def acquire(self) -> bool:
        """Take the lease if it is free. Raises psycopg.Error."""
        try:
            if self._conn is None:
                self._conn = connect(self._url, autocommit=False)
            # A standby would grant the lock as well, and refuses this statement.
            self._conn.execute("SET TRANSACTION ISOLATION LEVEL READ COMMITTED, READ WRITE")
            self._conn.execute(
                f"SET LOCAL idle_in_transaction_session_timeout = {round(self._seconds * 1000)}"
            )
            if self._conn.execute(_ACQUIRE, [self._app]).fetchone() != (True,):
                self._conn.rollback()
                return False
            self._conn.execute(_RENEW)
        except psycopg.Error:
            self.release()
            raise
        self._released = threading.Event()
        arguments = (self._conn, self._released)
        threading.Thread(target=self._keep, args=arguments, name="lease", daemon=True).start()
        return True

    def is_held(self) -> bool:
        """Renew the lease; return whether this beat still holds it."""
        return self._conn is not None and _renew(self._conn)

    @contextmanager
    def busy(self) -> Iterator[None]:
        """Mark work after whose first MAX_BUSY seconds the lease is no longer renewed."""
        self._busy_since = monotonic()
        try:
            yield
        finally:
            self._busy_since = None

    def release(self) -> None:
        """Give up the lease, if it is held."""
        self._released.set()
        conn = self._conn
        self._conn = None
        if conn is not None:
            conn.close()

    def _keep(self, conn: Connection, released: threading.Event) -> None:
        while not released.wait(self._seconds / 4):
            if (since := self._busy_since) is not None and monotonic() - since > MAX_BUSY:
                log.error("beat_scheduler_stalled seconds=%.0f: another beat takes over", MAX_BUSY)
                return
            if not _renew(conn):
                return


def _renew(conn: Connection) -> bool:
    try:
        conn.execute(_RENEW)
    except psycopg.Error:
        return False
    return True
