"""Base class of the node's background work. Each service has its own thread, so firing never waits for it."""

from __future__ import annotations

import logging
import threading
from abc import ABC, abstractmethod
from collections.abc import Iterator, Mapping
from contextlib import contextmanager

from tocsin.store.shards.connections import KeptConnections
from tocsin.telemetry.liveness import WatchedThread

log = logging.getLogger(__name__)
MIN_INTERVAL = 0.02  # seconds between two rounds, however often `wake` is called
# Settings for short transactions; the idle timeout keeps a node that hangs from blocking the other nodes.
SESSION = {
    "statement_timeout": "10s",
    "lock_timeout": "5s",
    "idle_in_transaction_session_timeout": "3s",
    "enable_seqscan": "off",
}


class PeriodicService(ABC):
    """Daemon thread that repeats `run_round` until `stop`, whatever exceptions a round raises."""

    first_pause = 1.0  # seconds before the first round, in which the node acquires its partitions
    interval = 1.0  # seconds between two rounds

    def __init__(self, name: str, session: Mapping[str, str] = SESSION) -> None:
        self._connections = KeptConnections(session)
        self._woken = threading.Event()
        self._stopping = threading.Event()
        self.thread = WatchedThread(target=self._run, name=name, daemon=True)

    @abstractmethod
    def run_round(self) -> float | None:
        """Do the work that is due; return the seconds until the next round, or None for `interval`."""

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
            self._woken.wait(pause - MIN_INTERVAL)
            self._woken.clear()
            pause = self.interval
            if not self._stopping.is_set():
                with self._contain_failure():
                    pause = self.run_round() or self.interval
        self.close()

    @contextmanager
    def _contain_failure(self, shard_name: str = "all") -> Iterator[None]:
        """Log an unexpected exception and continue after the block, for example with the next shard."""
        try:
            yield
        except Exception as error:
            self._log_failure(shard_name, error)
            self.close()  # a connection may be inside a transaction

    def _log_failure(self, shard_name: str, error: Exception) -> None:
        log.error("service_failed service=%s shard=%s", self.thread.name, shard_name, exc_info=error)
