"""Clock of this machine; no other module reads it.

The database's clock (`clock_timestamp()`) decides what is due; a process's own clock only decides when to check. Pure
code takes `now` as an argument instead of calling this module.
"""

from __future__ import annotations

import time
from datetime import UTC, datetime, timedelta
from functools import lru_cache

EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_MICROSECOND = timedelta(microseconds=1)


def now() -> datetime:
    """Return the machine's wall clock time, aware, in UTC."""
    return datetime.now(UTC)


# Seconds on a clock that never jumps: for leases, fences and timeouts inside one process.
monotonic = time.monotonic


def wall(instant: float) -> datetime:
    """Convert a time of `monotonic` to wall clock time, provided the clock has not been set since."""
    return now() - timedelta(seconds=monotonic() - instant)


def to_micros(instant: datetime) -> int:
    """Return whole microseconds since 1970-01-01T00:00:00Z; exact, without floating point.

    Raises ValueError for a naive datetime, because its meaning would depend on the machine.
    """
    if instant.tzinfo is None:
        raise ValueError("a naive datetime is ambiguous; add a time zone")
    return (instant - EPOCH) // _MICROSECOND


@lru_cache(256)  # most runs of a batch have the same scheduled time
def from_micros(micros: int) -> datetime:
    """Return the aware UTC time `micros` microseconds after 1970-01-01T00:00:00Z."""
    return EPOCH + _MICROSECOND * micros
