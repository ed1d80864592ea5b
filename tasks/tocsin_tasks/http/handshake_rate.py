"""Rate of TLS handshakes in a burst, which follows the CPU time that the worker can get.

The rate grows as long as the worker gets a core whenever it wants one, and shrinks while other processes keep it
waiting. A timer shows that wait: it is the part of its delay that the worker's own CPU time does not explain.
"""

from __future__ import annotations

import time

FIRST_RATE, MIN_RATE, MAX_RATE = 100.0, 1.0, 5000.0  # handshakes per second
PERIOD_SECONDS = 0.1  # between two changes of the rate
GROWTH = 1.5
SHRINKAGE = 0.25
MAX_WAITING_SHARE = 0.1  # of the timers' time, in which the worker may wait for a core
_TIMER_PRECISION = 0.001  # seconds


class HandshakeRate:
    """Token bucket for the handshakes of one burst."""

    def __init__(self, now: float) -> None:
        self.per_second = FIRST_RATE
        self.allowance = FIRST_RATE * PERIOD_SECONDS  # handshakes that may begin
        self._ticked_at = self._period_began_at = self._timer_began_at = now
        self._cpu_seconds = 0.0
        self._timed_seconds = self._waited_seconds = 0.0  # in this period

    @property
    def is_lowered(self) -> bool:
        """Whether the worker has recently had to wait for a core."""
        return self.per_second < FIRST_RATE

    def note_timer(self, now: float) -> None:
        """Record that the timer of the next tick has been set."""
        self._timer_began_at, self._cpu_seconds = now, time.process_time()

    def note_tick(self, now: float, delay: float) -> None:
        """Raise the allowance for the time since the last tick. The timer was late by `delay` seconds."""
        if delay > _TIMER_PRECISION:
            own_seconds = time.process_time() - self._cpu_seconds
            self._waited_seconds += max(delay - _TIMER_PRECISION - own_seconds, 0.0)
        self._timed_seconds += now - self._timer_began_at
        if now - self._period_began_at >= PERIOD_SECONDS:
            factor = SHRINKAGE if self._waited_seconds > MAX_WAITING_SHARE * self._timed_seconds else GROWTH
            self.per_second = min(max(self.per_second * factor, MIN_RATE), MAX_RATE)
            self._period_began_at = now
            self._timed_seconds = 0.0
            self._waited_seconds = 0.0
        earned = self.per_second * (now - self._ticked_at)
        self.allowance = min(self.allowance + earned, max(self.per_second * PERIOD_SECONDS, 1.0))
        self._ticked_at = now
