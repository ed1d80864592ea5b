"""Celery's worker, as the consumer of one of tocsin's workers. Its pool is unused: the executor does the work.

As a *guest* in another program it is not visible in the team's monitoring: it sends no events, takes no remote
control commands, and does not call the team's handlers of worker signals.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from typing import Any

from celery import signals
from celery.concurrency.base import BasePool
from celery.worker import WorkController
from kombu.asynchronous import get_event_loop, set_event_loop

from tocsin_tasks.app import TocsinApp, UnusedPool

_creating = threading.Lock()  # Celery's signals and kombu's event loop belong to the process


class DatabaseController:
    """Controller of a worker without a broker, which needs no consumer: the executor reads the database."""

    exitcode = 0

    def __init__(self, app: TocsinApp, on_ready: Callable[[], None]) -> None:
        self._app = app
        self._on_ready = on_ready

    def start(self) -> None:
        """Run the executor until the worker is stopped, and drain it."""
        app = self._app
        app.add_queues_of_apps()
        app.start_executor(tuple(app.amqp.queues.consume_from))
        try:
            self._on_ready()
            app.stop_requested.wait()
        finally:
            app.stop_executor(lambda: None)


def create_controller(app: TocsinApp, on_ready: Callable[[], None]) -> WorkController | DatabaseController:
    """Return the controller of an app, with an event loop of its own."""
    if not app.settings.has_broker:
        return DatabaseController(app, on_ready)
    with _creating, ExitStack() as stack:
        stack.callback(set_event_loop, get_event_loop())
        set_event_loop(None)
        if app.is_guest:
            app.conf.worker_enable_remote_control = False
            stack.enter_context(_without_handlers(signals.worker_init))
            stack.enter_context(_without_handlers(signals.import_modules))
        return (_GuestController if app.is_guest else WorkController)(
            app=app,
            # Unique, because Celery's events and remote control identify a worker by its name.
            hostname=f"tocsin@{app.worker_id}",
            pool=_GuestPool if app.is_guest else UnusedPool,
            concurrency=1,
            loglevel="INFO",
            ready_callback=lambda _consumer: on_ready(),
            task_events=not app.is_guest,
            without_gossip=True,
            without_mingle=True,
            without_heartbeat=app.is_guest,
        )


class _GuestController(WorkController):  # type: ignore[misc]
    """Celery's worker without its effects on the process."""

    def _send_worker_shutdown(self) -> None:
        """Send no signal: the team's handlers are for its own workers."""

    def _shutdown(self, warm: bool = True) -> None:
        """Stop without the default timeout that Celery would give to all new sockets during the drain."""
        self.blueprint.stop(self, terminate=not warm)
        self.blueprint.join()


class _GuestPool(BasePool):  # type: ignore[misc]
    """Pool that runs nothing; the solo pool would send `worker_process_init`."""

    task_join_will_block = False


@contextmanager
def _without_handlers(signal: Any) -> Iterator[None]:
    """Call no handler of this signal: the team's are for its own workers, and may start servers or send tasks."""
    handlers = signal.receivers
    signal.receivers = []
    try:
        yield
    finally:
        signal.receivers = handlers
