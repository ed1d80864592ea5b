"""Waiting for events that a test expects."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator

# Seconds. The timeout ends a hanging test and does not check speed: a machine with tenfold overload takes ten
# times as long. To check that an event does NOT occur, a test drives a clock or a signal instead.
PATIENCE = 240.0
_POLL_INTERVAL = 0.03


def eventually[T](
    condition: Callable[[], T | None], *, timeout: float = PATIENCE, interval: float = _POLL_INTERVAL
) -> T:
    """Poll until the condition returns a true value, and return it. Only for changes that send no signal."""
    deadline = time.monotonic() + timeout
    while not (value := condition()):
        assert time.monotonic() < deadline, f"still not true after {timeout} s"
        time.sleep(interval)  # noqa: TID251
    return value


def growing_limits(first: int = 1) -> Iterator[int]:
    """Yield seconds for a time limit that must expire only after some work has begun.

    A slow machine may not begin the work within the limit. The test then has seen nothing, and takes the next limit.
    """
    assert 0 < first <= PATIENCE
    seconds = first
    while seconds <= PATIENCE:
        yield seconds
        seconds *= 4
    raise AssertionError(f"the work did not begin within {seconds // 4} s")
