"""Base class of the node's background work. Each service has its own thread, so firing never waits for it.

A round does the work of each item (a shard, a team, a backfill) through `attempt`, so that no item can stop another:

    for backfill in backfills:
        self.attempt(f"backfill {backfill.id}", self._step, shard, backfill)

The work takes its connections from `self._connections` itself, because a failure closes them. Between two rounds
other services use them.
"""

from __future__ import annotations

import logging
import threading
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from typing import NamedTuple

import psycopg

from beatshard.services.backoff import Backoff
from tocsin import clock
from tocsin.errors import ShardUnavailableError
from tocsin.store.shards.kept_connections import KeptConnections
from tocsin.telemetry.liveness import WatchedThread, note_progress, unlimited_wait

log = logging.getLogger(__name__)
MIN_INTERVAL = 0.02  # seconds between two rounds, however often `wake` is called
# Settings for short transactions; the idle timeout keeps a node that hangs from blocking the other nodes.
SESSION = {
    "statement_timeout": "10s",
    "lock_timeout": "5s",
    "idle_in_transaction_session_timeout": "3s",
    "enable_seqscan": "off",
}
# For rows that are looked up by their keys. The planner would estimate new days, which have no statistics, as empty.
KEY_LOOKUPS = {
    **SESSION,
    **dict.fromkeys(("enable_hashjoin", "enable_mergejoin", "enable_bitmapscan"), "off"),
}


class Stall(NamedTuple):
    """Item of a service that has made no progress for the longest time."""

    seconds: float
    item: str


class PeriodicService(ABC):
    """Daemon thread that repeats `run_round` until `stop`, whatever exceptions a round raises."""

    first_pause = 1.0  # seconds before the first round, in which the node acquires its partitions
    interval = 1.0  # seconds between two rounds

    def __init__(self, name: str, session: Mapping[str, str] = SESSION) -> None:
        self._connections = KeptConnections(session)
        self._failures: Backoff[str] = Backoff()
        self._in_progress: tuple[float, str] | None = None  # start and name of the current item
        self._woken = threading.Event()
        self._shard_recovered = threading.Event()
        self._stopping = threading.Event()
        self.thread = WatchedThread(target=self._run, name=name, daemon=True)

    @abstractmethod
    def run_round(self) -> float | None:
        """Do the work that is due; return the seconds until the next round, or None for `interval`."""

    def attempt[T, *Arguments](
        self, item: str, work: Callable[[*Arguments], T], *arguments: *Arguments
    ) -> T | None:
        """Return the result of one item's work; None if it fails, pauses after a failure, or the service stops.

        `item` names the item in logs and findings, and must be the same in each round.
        """
        if self._shard_recovered.is_set():
            self._shard_recovered.clear()
            self._failures.shorten()
        if self._stopping.is_set() or not self._failures.is_due(item):
            return None
        outer = self._in_progress
        self._in_progress = (clock.monotonic(), item)
        try:
            result = work(*arguments)
        except Exception as error:
            self._failures.extend(item)
            self.close()  # a connection may be inside a transaction, or lead to a former primary
            if isinstance(error, psycopg.Error | ShardUnavailableError):
                self._log_wait(item, " ".join(str(error).split()))
            else:
                self._log_failure(item, error)
            return None
        finally:
            self._in_progress = outer
            self.note_progress()
        self._failures.reset(item)
        return result

    def note_progress(self) -> None:
        """Keep an item whose work takes long from counting as hanging."""
        note_progress()
        self._in_progress = self._in_progress and (clock.monotonic(), self._in_progress[1])

    @property
    def stall(self) -> Stall:
        """Return the item that has been failing or hanging for the longest time; any thread."""
        failing = Stall(*(self._failures.oldest() or (0.0, "")))
        current = self._in_progress
        return max(failing, Stall(clock.monotonic() - current[0], current[1])) if current else failing

    def note_recovery(self) -> None:
        """Try the failed items again soon, because a shard that was down responds; any thread."""
        self._shard_recovered.set()

    def wake(self) -> None:
        """Start the next round immediately; any thread."""
        self._woken.set()

    def stop(self) -> None:
        """End the thread after its current round; any thread."""
        self._stopping.set()
        self._woken.set()

    def close(self) -> None:
        """Close the connections; the next round opens them again."""
        self._connections.close()

    def _run(self) -> None:
        pause = self.first_pause
        while not self._stopping.wait(MIN_INTERVAL):
            with unlimited_wait():
                self._woken.wait(pause - MIN_INTERVAL)
            self._woken.clear()
            pause = self.interval
            if not self._stopping.is_set():
                with self._contain_failure():
                    pause = self.run_round() or self.interval
                self._failures.prune()
                self._connections.release()
        self.close()

    @contextmanager
    def _contain_failure(self, shard_name: str = "all") -> Iterator[None]:
        """Log an unexpected exception and continue after the block, for example with the next shard."""
        try:
            yield
        except Exception as error:
            self._log_failure(shard_name, error)
            self.close()  # a connection may be inside a transaction

    def _log_wait(self, item: str, reason: str) -> None:
        """Log an error of a database, such as an outage or a moving partition."""
        log.warning("service_delayed service=%s item=%s error=%s", self.thread.name, item, reason)

    def _log_failure(self, item: str, error: Exception) -> None:
        """Log an unexpected exception."""
        log.error("service_failed service=%s shard=%s", self.thread.name, item, exc_info=error)
