"""LISTEN on a separate connection: wakes the loop when a trigger is due sooner than the last look ahead has seen.

Polling alone is sufficient; a lost notification costs one poll interval. LISTEN needs a session, which a pooler in
transaction mode does not provide. So the listener connects to TOCSIN_DIRECT_URL; if that is not set and the database
is behind a pooler, it logs one warning and ends, and polling does the work.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from contextlib import closing

import psycopg

from beatshard.services.periodic_service import PeriodicService
from tocsin.clock import monotonic
from tocsin.store.shards import Shard
from tocsin.store.shards.connections import DirectConnection, PooledError, connect_direct
from tocsin.store.shards.listener import RENEW_SECONDS
from tocsin.store.shards.wakeups import LINKS, WORKERS_FIRST

log = logging.getLogger(__name__)
_WAIT = 1.0  # seconds between two checks whether to stop
_WORKERS_FIRST = 0.02  # seconds in which a worker that was notified as well has usually claimed the run
_START_INTERVAL = 0.1  # seconds between two rounds for a stream of such runs, which mostly find nothing


class TriggerListener(PeriodicService):
    """Service that calls all `callbacks` for every notification on channel `tocsin`, and `on_link` for LINKS."""

    first_pause = 0.0
    interval = 2.0  # before a new connection

    def __init__(
        self,
        shard: Shard,
        callbacks: Sequence[Callable[[], None]],
        on_link: Callable[[], None] = lambda: None,
    ) -> None:
        super().__init__(f"listen-{shard.name}")
        self._shard = shard
        self._callbacks = callbacks
        self._on_link = on_link

    def run_round(self) -> None:
        """Listen until the connection is lost."""
        try:
            with connect_direct(self._shard) as conn:
                self._listen(conn)
        except PooledError:
            log.warning(
                "no_hints shard=%s: a pooler does not forward notifications, so new triggers may wait "
                "for the next poll; set TOCSIN_DIRECT_URL",
                self._shard.name,
            )
            self.stop()
        except psycopg.Error as error:
            log.debug("listener_lost error=%s", error)

    def _listen(self, conn: DirectConnection) -> None:
        woken_at = renewed_at = float("-inf")
        while not self._stopping.is_set():
            self.note_progress()
            if monotonic() - renewed_at > RENEW_SECONDS:
                conn.execute("LISTEN tocsin", prepare=False)
                renewed_at = monotonic()
            payloads = {notice.payload for notice in conn.notifies(timeout=_WAIT, stop_after=1)}
            if payloads == {WORKERS_FIRST}:
                pause = max(_WORKERS_FIRST, woken_at + _START_INTERVAL - monotonic())
                with closing(conn.notifies(timeout=pause)) as further:
                    payloads.add(
                        next((notice.payload for notice in further if notice.payload != WORKERS_FIRST), "")
                    )
            if LINKS in payloads:
                self._on_link()
            if payloads:
                woken_at = monotonic()
                for wake in self._callbacks:
                    wake()
