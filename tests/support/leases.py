"""Leases that end with their process and are too long to expire on a busy machine."""

from __future__ import annotations

import socket
import threading
from collections import Counter
from collections.abc import Sequence
from typing import Any, Self

import psycopg

from tests.support.patience import eventually
from tests.support.processes import Process
from tocsin.store.shards import connect

# The longest values that the settings accept.
LONG_LEASES = {"TOCSIN_RUN_LEASE": "3600", "TOCSIN_NODE_LEASE": "60"}
_INTERVAL = 0.1  # seconds
_REPEATS = 300  # for each dead process; without a limit, tests that kill hundreds spend their time here

# A worker registers for three heartbeats, and tests need frequent heartbeats.
LONG_REGISTRATIONS = """
CREATE FUNCTION prolong() RETURNS trigger LANGUAGE plpgsql AS
$$ BEGIN NEW.expires_at := NEW.expires_at + interval '1 hour'; RETURN NEW; END $$;
CREATE TRIGGER prolong BEFORE INSERT OR UPDATE OF expires_at ON workers FOR EACH ROW
WHEN (NEW.expires_at BETWEEN clock_timestamp() AND clock_timestamp() + interval '1 minute') EXECUTE FUNCTION prolong();
"""
# Table, column of the holder, column of the end, and the setting of its length.
_LEASES = (
    ("runs", "lease_owner", "lease_expires_at", "TOCSIN_RUN_LEASE"),
    ("nodes", "node_id", "expires_at", "TOCSIN_NODE_LEASE"),
    ("workers", "worker_id", "expires_at", None),
)


class Leases:
    """Thread that ends the leases of processes that were killed or have crashed.

    A process that exits with 0 must release its leases itself. A lease that a test has set to another length than
    in LONG_LEASES is the subject of that test, and expires by time.
    """

    def __init__(self, database_urls: Sequence[str]) -> None:
        self._urls = database_urls
        self._connections: dict[str, psycopg.Connection[Any]] = {}
        self._watched: dict[Process, set[str]] = {}  # the settings that have their long value
        self._lock = threading.Lock()
        self._closing = threading.Event()
        self._thread = threading.Thread(target=self._run, name="leases", daemon=True)

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._closing.set()
        self._thread.join()
        for conn in self._connections.values():
            conn.close()

    def watch(self, process: Process, env: dict[str, str]) -> Process:
        """End the leases of this process when it dies; `env` has its settings."""
        with self._lock:
            self._watched[process] = {name for name, value in LONG_LEASES.items() if env.get(name) == value}
        return process

    @property
    def processes(self) -> list[Process]:
        """Watched processes, including those that have ended."""
        with self._lock:
            return list(self._watched)

    def expire(self, process: Process) -> None:
        """End the present leases of a process that is frozen, whatever their length."""
        eventually(lambda: self._expire({process: set(LONG_LEASES)}))

    def forget_dead(self) -> None:
        """End the leases of the dead processes for the last time."""
        dead = self._dead()
        eventually(lambda: self._expire(dead))
        with self._lock:
            self._watched = {
                process: names for process, names in self._watched.items() if process not in dead
            }

    def _dead(self) -> dict[Process, set[str]]:
        with self._lock:
            return {process: names for process, names in self._watched.items() if process.returncode}

    def _run(self) -> None:
        # Repeated, because a statement that a process has sent can commit after its death.
        successes: Counter[Process] = Counter()
        while not self._closing.wait(_INTERVAL):
            recent = {
                process: names for process, names in self._dead().items() if successes[process] < _REPEATS
            }
            if self._expire(recent):
                successes.update(recent.keys())

    def _expire(self, settings_by_process: dict[Process, set[str]]) -> bool:
        """Return False if a row is locked, a database is away, or its partitions are being moved."""
        is_complete = True
        for url in self._urls if settings_by_process else ():
            try:
                for table, holder, end, setting in _LEASES:
                    names = [
                        f"{socket.gethostname()}-{process.pid}-%"
                        for process, settings in settings_by_process.items()
                        if setting is None or setting in settings
                    ]
                    _end_leases(self._connection(url), table, holder, end, names)
            except psycopg.Error:
                is_complete = False
        return is_complete

    def _connection(self, url: str) -> psycopg.Connection[Any]:
        with self._lock:
            if url not in self._connections or self._connections[url].closed:
                self._connections[url] = connect(url, session={"lock_timeout": "200ms"})
            return self._connections[url]


def _end_leases(conn: psycopg.Connection[Any], table: str, holder: str, end: str, names: list[str]) -> None:
    is_held = f"{holder} LIKE ANY(%s) AND {end} > clock_timestamp()"
    # An UPDATE of no row would still wake the tests that wait for a write.
    if conn.execute(f"SELECT FROM {table} WHERE {is_held} LIMIT 1".encode(), [names]).rowcount:
        conn.execute(f"UPDATE {table} SET {end} = clock_timestamp() WHERE {is_held}".encode(), [names])
