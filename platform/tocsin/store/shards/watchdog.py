"""Deadline for waits on a database that has fallen silent, as behind a frozen pooler whose kernel still acknowledges.

A fixed timeout would also end a migration or a wait for a lock. So after SUSPECT_SECONDS without traffic, a thread
asks the server on a new connection whether it is working on the statement. If it is not, or does not respond, the
socket is shut down, and the waiting code gets the error of a lost connection.

Weakness: behind a pooler the statement's session is unknown, so any long statement of tocsin counts as its work.
"""

from __future__ import annotations

import logging
import os
import select
import socket
import threading
from collections import defaultdict
from collections.abc import Mapping
from contextlib import suppress
from enum import Enum
from math import inf
from time import monotonic, sleep  # not `tocsin.clock`: a simulated time must not end connections
from typing import Any, cast

import psycopg
from psycopg.abc import PQGen
from psycopg.conninfo import make_conninfo

from tocsin.telemetry import liveness

log = logging.getLogger(__name__)
CHECK_SECONDS = 1.0
SUSPECT_SECONDS = 8.0
SIBLING_SECONDS = 2.0  # instead, for a connection that was open when another one to its server fell silent
PROBE_SECONDS = 3.0
# Shared memory of the server. A login that has changed its role cannot see the state of its own sessions.
_WORKING = """
SET LOCAL ROLE NONE;
SELECT pid,
       starts_with(application_name, current_setting('application_name')) AND query_start < now() - interval '2 s'
FROM pg_stat_activity WHERE usename = session_user AND datname = current_database() AND pid <> pg_backend_pid()
    AND state NOT LIKE 'idle%' AND wait_event_type IS DISTINCT FROM 'Client'
"""


class Doubt(Enum):
    """Result of a probe that has not found the statement, with the seconds for which a wait may last regardless.

    The second number is for work that is costly to repeat.
    """

    ABSENT = (0.0, 0.0)
    UNREACHABLE = (0.0, 120.0)
    REFUSED = (60.0, inf)  # the server responds, but has no free connection


class Watch:
    """Waits of one connection. `backend_pid` is None unless the connection is known to be direct."""

    def __init__(
        self, conn: psycopg.BaseConnection[Any], conninfo: str, *, is_long_work: bool = False
    ) -> None:
        self._pgconn = conn.pgconn
        self._is_long_work = is_long_work
        self._opened_at = monotonic()
        self.address = make_conninfo(conninfo, host=conn.info.host, port=conn.info.port)
        self.backend_pid: int | None = None
        self.thread: threading.Thread | None = None
        self._confirmed_at = self._checked_at = self._doubted_at = -inf
        self._silence: float | None = None
        _watchdog.start()

    def begin(self) -> None:
        """Note that the connection waits for its server."""
        _watchdog.waits[self] = monotonic()

    def follow[T](self, operation: PQGen[T]) -> PQGen[T]:
        """Run an operation of psycopg, and begin a new wait whenever its socket is ready."""
        try:
            event = next(operation)
            while True:
                if ready := (yield event):
                    self.begin()
                event = operation.send(ready)
        except StopIteration as end:
            return cast("T", end.value)

    def end(self) -> None:
        """Note that the wait has ended."""
        _watchdog.waits.pop(self, None)

    def explain(self, error: psycopg.Error) -> psycopg.Error:
        """Return the error of a wait, or the reason why the watchdog has ended it."""
        if self._silence is None:
            return error
        return psycopg.OperationalError(f"the database has not responded for {self._silence:.0f} s")

    def is_suspect(self, since: float, silent_at: float) -> bool:
        """Return whether the wait that began at `since` needs a probe."""
        is_sibling = self._opened_at < silent_at and self._checked_at < since
        return monotonic() - max(since, self._checked_at) > (
            SIBLING_SECONDS if is_sibling else SUSPECT_SECONDS
        )

    def judge(self, since: float, result: Mapping[int, bool] | Doubt) -> bool:
        """Apply a probe's result: the working sessions, and whether each is a long one of tocsin.

        Returns whether the wait was ended. That takes two probes, since a statement may have just finished.
        """
        now = monotonic()
        if not isinstance(result, Doubt):
            if self.backend_pid in result if self.backend_pid else any(result.values()):
                self._confirmed_at = self._checked_at = now
                if self.thread is not None:
                    liveness.note_progress(self.thread)
                return False
            result = Doubt.ABSENT
        if result is Doubt.REFUSED:
            self._checked_at = now
        unconfirmed_since = max(since, self._confirmed_at)
        was_doubted = self._doubted_at > unconfirmed_since
        self._doubted_at = now
        return (
            was_doubted
            and now - unconfirmed_since > result.value[self._is_long_work]
            and self.interrupt(since)
        )

    def interrupt(self, since: float) -> bool:
        """End the wait that began at `since`, unless it has ended or its response has arrived."""
        # A duplicate, because the connection's thread may close the descriptor, and another one reuse its number.
        with suppress(OSError, psycopg.Error), socket.socket(fileno=os.dup(self._pgconn.socket)) as duplicate:
            poll = select.poll()
            poll.register(duplicate, select.POLLIN)
            if _watchdog.waits.get(self) == since and not poll.poll(0):
                self._silence = monotonic() - since
                duplicate.shutdown(socket.SHUT_RDWR)
                return True
        return False


class WatchedConnection(psycopg.Connection[Any]):
    """Connection whose waits end if its server falls silent, from when `watch` is set."""

    watch: Watch | None = None

    def wait[T](self, gen: PQGen[T], *args: Any, **kwargs: Any) -> T:
        if (watch := self.watch) is None:
            return super().wait(gen, *args, **kwargs)
        watch.thread = threading.current_thread()
        watch.begin()
        try:
            return super().wait(watch.follow(gen), *args, **kwargs)
        except psycopg.OperationalError as error:
            if (explained := watch.explain(error)) is error:
                raise
            raise explained from error
        finally:
            watch.end()


class WatchedAsyncConnection(psycopg.AsyncConnection[Any]):
    """See `WatchedConnection`."""

    watch: Watch | None = None

    async def wait[T](self, gen: PQGen[T], *args: Any, **kwargs: Any) -> T:
        if (watch := self.watch) is None:
            return await super().wait(gen, *args, **kwargs)
        watch.begin()
        try:
            return await super().wait(watch.follow(gen), *args, **kwargs)
        except psycopg.OperationalError as error:
            if (explained := watch.explain(error)) is error:
                raise
            raise explained from error
        finally:
            watch.end()


class _ProbeWatch(Watch):
    """Waits of a probe, which end after PROBE_SECONDS."""


def _probe(address: str) -> Mapping[int, bool] | Doubt:
    try:
        conn = WatchedConnection.connect(
            address, autocommit=True, prepare_threshold=None, connect_timeout=round(PROBE_SECONDS)
        )
        with conn:
            conn.watch = _ProbeWatch(conn, address)
            cursor = conn.execute(_WORKING)
            cursor.nextset()
            return dict(cursor.fetchall())
    except psycopg.Error as error:
        return Doubt.REFUSED if error.sqlstate or "FATAL" in str(error) else Doubt.UNREACHABLE


class _Watchdog:
    """Waits in progress in this process, with their start times, and the thread that checks them."""

    def __init__(self) -> None:
        self.waits: dict[Watch, float] = {}
        self._silent_at: dict[str, float] = defaultdict(lambda: -inf)  # by address
        self._probed: set[str] = set()
        self._started = threading.Lock()

    def start(self) -> None:
        if self._started.acquire(blocking=False):
            liveness.WatchedThread(target=self._run, name="database-watchdog", daemon=True).start()

    def _run(self) -> None:
        while True:
            sleep(CHECK_SECONDS)
            suspects: dict[str, dict[Watch, float]] = defaultdict(dict)
            for watch, since in self.waits.copy().items():
                if isinstance(watch, _ProbeWatch):
                    if monotonic() - since > PROBE_SECONDS:
                        watch.interrupt(since)
                elif watch.address not in self._probed and watch.is_suspect(
                    since, self._silent_at[watch.address]
                ):
                    suspects[watch.address][watch] = since
            for address, waits in suspects.items():
                self._probed.add(address)
                threading.Thread(
                    target=self._examine, args=(address, waits), name="probe", daemon=True
                ).start()

    def _examine(self, address: str, waits: Mapping[Watch, float]) -> None:
        try:
            result = _probe(address)
            if count := sum(watch.judge(since, result) for watch, since in waits.items()):
                self._silent_at[address] = monotonic()
                log.warning("database_silent connections=%d: they are closed and opened again", count)
        finally:
            self._probed.discard(address)


def _reset() -> None:
    """Give a forked child its own thread, and none of the parent's waits."""
    global _watchdog
    _watchdog = _Watchdog()


_watchdog = _Watchdog()
os.register_at_fork(after_in_child=_reset)
