"""Growing pauses for items of periodic work that fail or do not change."""

from __future__ import annotations

from collections.abc import Hashable
from typing import NamedTuple

from tocsin import clock


class _Pause(NamedTuple):
    since: float  # when the first pause of the series began
    length: float
    until: float


class Backoff[K: Hashable]:
    """Pauses by key, each twice as long as the previous one. One thread changes them; any may call `oldest`."""

    def __init__(self, first: float = 1.0, longest: float = 30.0) -> None:
        self._first = first
        self._longest = longest
        self._pauses: dict[K, _Pause] = {}

    def is_due(self, key: K) -> bool:
        """Return whether the item has no pause, or its pause is over."""
        pause = self._pauses.get(key)
        return pause is None or pause.until <= clock.monotonic()

    def extend(self, key: K) -> None:
        """Begin the item's next pause."""
        now = clock.monotonic()
        previous = self._pauses.get(key)
        length = min(previous.length * 2, self._longest) if previous else self._first
        self._pauses[key] = _Pause(previous.since if previous else now, length, now + length)

    def reset(self, key: K) -> None:
        """End the item's series of pauses."""
        self._pauses.pop(key, None)

    def shorten(self) -> None:
        """Make each pause as short as a first one. For `oldest`, its series continues."""
        self._pauses = {
            key: _Pause(pause.since, self._first, pause.until - pause.length + self._first)
            for key, pause in self._pauses.items()
        }

    def prune(self) -> None:
        """Forget the items that were not tried again long after their pause: they no longer exist."""
        limit = clock.monotonic() - 2 * self._longest
        self._pauses = {key: pause for key, pause in self._pauses.items() if pause.until > limit}

    def oldest(self) -> tuple[float, K] | None:
        """Return the longest series of pauses: the seconds from its first to its latest pause, and its key."""
        series = [
            (pause.until - pause.length - pause.since, key) for key, pause in self._pauses.copy().items()
        ]
        return max(series, key=lambda item: item[0], default=None)
