"""Free connections of each server, as the newest connection to it has counted them.

A process needs few connections, and opens more only for speed. Where connections are scarce it does without those, so
that one API, one node and one worker fit into the 20 connections of the smallest managed servers.
"""

from __future__ import annotations

import random
from collections.abc import Iterator
from time import monotonic

from tocsin.config.shard_map import libpq_url
from tocsin.store.shards.faults import Fault, classify

# Sizes of the pools while connections are scarce.
TRANSACTIONS = 3  # of the API, and of a worker that reads secrets
POOL_SIZES = {"api": 2, "node": 2, "worker": 4}
# Connections that a process keeps then. Each also listens; a node has one to fire and one for the coordinator.
NEEDED = {
    "api": TRANSACTIONS + POOL_SIZES["api"] + 1,
    "node": POOL_SIZES["node"] + 3,
    "worker": POOL_SIZES["worker"] + 1,
}
# After this wait for a full pool a further connection is tried, so that no use can starve.
OVERFLOW_SECONDS = 2.0
REFUSAL_SECONDS = 20.0  # time for which a refused connection is tried again
# Two thresholds, because closing the extra connections frees some.
_SCARCE = 20
_PLENTY = 40
# Shared memory of the server. `backend_type` is hidden for the sessions of other roles.
FREE = """
SELECT least(
    current_setting('max_connections')::int - current_setting('superuser_reserved_connections')::int
        - coalesce(current_setting('reserved_connections', true)::int, 0) - count(*),
    (SELECT nullif(datconnlimit, -1) FROM pg_database WHERE datname = current_database())
        - count(*) FILTER (WHERE datname = current_database()),
    (SELECT nullif(rolconnlimit, -1) FROM pg_roles WHERE rolname = session_user)
        - count(*) FILTER (WHERE usename = session_user)
) FROM pg_stat_activity WHERE datid IS NOT NULL AND usesysid IS NOT NULL
"""
_RECOUNT_SECONDS = 10.0  # while there are plenty; counting takes a new session several milliseconds
_scarce: set[str] = set()
_plentiful_until: dict[str, float] = {}


def is_scarce(url: str) -> bool:
    """Return whether the server has few free connections."""
    return bool(_scarce) and libpq_url(url) in _scarce


def needs_count(url: str) -> bool:
    """Return whether a new connection should count the free ones."""
    return monotonic() >= _plentiful_until.get(url, 0.0)


def note_free(url: str, count: int) -> None:
    """Note the number of free connections."""
    _plentiful_until[url] = monotonic() + _RECOUNT_SECONDS if count >= _PLENTY else 0.0
    if count < _SCARCE:
        _scarce.add(libpq_url(url))
    elif count >= _PLENTY:
        _scarce.discard(libpq_url(url))


def note_refusal(url: str, error: BaseException) -> bool:
    """Note that no connection is free if the error is a refusal, and return whether it is."""
    if is_refused := classify(error) is Fault.REFUSED:
        note_free(url, 0)
    return is_refused


def pauses(seconds: float) -> Iterator[float]:
    """Return the pauses after refusals, for this many seconds from now. Each refusal costs the server a process."""
    end = monotonic() + seconds

    def generate() -> Iterator[float]:
        pause = 0.05
        while monotonic() < end:
            yield pause * random.uniform(0.5, 1.0)
            pause = min(2 * pause, 1.0)

    return generate()
