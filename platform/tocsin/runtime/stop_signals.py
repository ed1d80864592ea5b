"""Handle SIGTERM and SIGINT in a separate thread, or after a block of code.

Python runs a signal handler in the main thread, between any two instructions. A handler that takes a lock, as
`Event.set` and kombu's `call_soon` do, deadlocks if the interrupted code holds that lock. `SimpleQueue.put` is
reentrant, so the handler does nothing else.
"""

from __future__ import annotations

import itertools
import os
import signal
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from queue import SimpleQueue
from typing import Any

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
    _reset_in_children()


def _reset_in_children() -> None:
    """Give the processes that this one forks or executes the signal handling of a plain program."""
    defaults: dict[int, Any] = {signal.SIGTERM: signal.SIG_DFL, signal.SIGINT: signal.default_int_handler}
    for number in (signal.SIGHUP, signal.SIGQUIT):
        if (
            signal.getsignal(number) == signal.SIG_IGN
        ):  # as under nohup; unlike a handler, that survives `exec`
            signal.signal(number, lambda *_: None)
            defaults[number] = signal.SIG_DFL
    handlers, forking = {number: signal.getsignal(number) for number in defaults}, threading.local()

    def block() -> None:  # a signal that reaches the child before its reset would be lost
        forking.mask = signal.pthread_sigmask(signal.SIG_BLOCK, defaults)

    def unblock() -> None:
        signal.pthread_sigmask(signal.SIG_SETMASK, forking.mask)

    def reset() -> None:
        for number, default in defaults.items():
            if signal.getsignal(number) is handlers[number]:  # a child may have set its own for its children
                signal.signal(number, default)
        unblock()

    os.register_at_fork(before=block, after_in_parent=unblock, after_in_child=reset)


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
