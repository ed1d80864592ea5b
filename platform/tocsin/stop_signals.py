"""Handle SIGTERM and SIGINT in a separate thread.

Python runs a signal handler in the main thread, between any two instructions. A handler that takes a lock, as
`Event.set` and kombu's `call_soon` do, deadlocks if the interrupted code holds that lock. `SimpleQueue.put` is
reentrant, so the handler does nothing else.
"""

from __future__ import annotations

import itertools
import signal
from collections.abc import Callable
from queue import SimpleQueue

from tocsin.telemetry.liveness import WatchedThread


def on_stop_signal(callback: Callable[[int, int], None]) -> None:
    """Call `callback(signal_number, count)` for each SIGTERM or SIGINT; `count` starts at 1. It must not block."""
    signals: SimpleQueue[int] = SimpleQueue()

    def dispatch() -> None:
        for count in itertools.count(1):
            callback(signals.get(), count)

    WatchedThread(target=dispatch, name="stop-signals", daemon=True).start()
    for stop_signal in (signal.SIGTERM, signal.SIGINT):
        signal.signal(stop_signal, lambda number, _frame: signals.put(number))
