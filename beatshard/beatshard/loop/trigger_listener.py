"""LISTEN on a separate connection: wakes the loop when a trigger is due sooner than the last look ahead has seen.

Polling alone is sufficient; a lost notification costs one poll interval. LISTEN needs a session, which a pooler in
transaction mode does not provide. So the listener connects to TOCSIN_DIRECT_URL; if that is not set and the database
is behind a pooler, it logs one warning and ends, and polling does the work.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable, Sequence

import psycopg

from tocsin.store.runs.sql import WORKERS_FIRST
from tocsin.store.shards import Shard, connect

log = logging.getLogger(__name__)
_WAIT = 1.0  # seconds between two checks whether to stop
_PAUSE = 2.0  # seconds before a new connection
_WORKERS_FIRST = 0.02  # seconds in which a worker that was notified as well has usually claimed the run


class TriggerListener:
    """Daemon thread that calls all of `wake` for every notification on channel `tocsin`."""

    def __init__(self, shard: Shard, wake: Sequence[Callable[[], None]]) -> None:
        self._shard = shard
        self._wake = wake
        self._stopping = threading.Event()
        self.thread = threading.Thread(target=self._run, name=f"listen-{shard.name}", daemon=True)

    def stop(self) -> None:
        self._stopping.set()

    def _run(self) -> None:
        while not self._stopping.is_set():
            try:
                with connect(self._shard.direct) as conn:
                    if conn.pooled:
                        log.warning(
                            "no_hints shard=%s: a pooler does not forward notifications, so new triggers may wait "
                            "for the next poll; set TOCSIN_DIRECT_URL",
                            self._shard.name,
                        )
                        return
                    self._listen(conn)
            except psycopg.Error as error:
                log.debug("listener_lost error=%s", error)
                self._stopping.wait(_PAUSE)

    def _listen(self, conn: psycopg.Connection[tuple[object, ...]]) -> None:
        conn.execute("LISTEN tocsin")
        while not self._stopping.is_set():
            for notice in conn.notifies(timeout=_WAIT, stop_after=1):
                if notice.payload == WORKERS_FIRST:
                    self._stopping.wait(_WORKERS_FIRST)
                for wake in self._wake:
                    wake()
