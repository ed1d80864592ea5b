"""Handle SIGTERM and SIGINT in a separate thread, or after a block of code.

Python runs a signal handler in the main thread, between any two instructions. A handler that takes a lock, as
`Event.set` and kombu's `call_soon` do, deadlocks if the interrupted code holds that lock. `SimpleQueue.put` is
reentrant, so the handler does nothing else.
"""

from __future__ import annotations

import itertools
import signal
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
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


@contextmanager
def stop_signal_deferred() -> Iterator[None]:
    """Pass the first stop signal to its handler only after the block; a second one interrupts the block."""
    if threading.current_thread() is not threading.main_thread():  # handlers never interrupt other threads
        yield
        return
    received: list[int] = []

    def restore() -> None:
        for number, handler in handlers.items():
            signal.signal(number, handler)

    def defer(number: int, _frame: object) -> None:
        received.append(number)
        restore()

    handlers = {number: signal.getsignal(number) for number in (signal.SIGTERM, signal.SIGINT)}
    for number in handlers:
        signal.signal(number, defer)
    try:
        yield
    finally:
        restore()
    if received:
        signal.raise_signal(received[0])
