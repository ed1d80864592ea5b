"""Sender: a worker of tocsin in a thread of `celery beat`, which sends the team's tasks.

The process has the team's app, so each task is sent from where celery beat would send it: with the app's connections,
log handlers and whatever its handlers of `beat_init` have set up. The worker is not visible in the team's monitoring:
it sends no events, takes no remote control commands, and does not call the team's handlers of worker signals.

A worker that ends is started again. Workflows need `tocsin worker`: their process has a hash seed of its own.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from contextvars import copy_context
from typing import Any

from celery import Celery, signals
from celery.concurrency.base import BasePool
from celery.worker import WorkController, state
from kombu.asynchronous import set_event_loop
from prometheus_client import REGISTRY

from tocsin.config.settings import Settings
from tocsin.errors import InvalidError
from tocsin.telemetry.liveness import WatchedThread
from tocsin.telemetry.metrics import announce
from tocsin_tasks.app import TocsinApp, make_app
from tocsin_tasks.celery_tasks.runner import BeatProcess
from tocsin_tasks.collector import WorkerMetrics
from tocsin_tasks.worker import log_ready, readiness_problems

log = logging.getLogger(__name__)
_PAUSE = 1.0  # seconds before a worker that ended is started again
_CLOSE = 5.0  # seconds for runs that are aborted


class Sender:
    """The thread and its worker."""

    def __init__(self, settings: Settings, team_app: Celery) -> None:
        """`team_app` is the app of this process. It sends the tasks, unless TOCSIN_CELERY_APP names another."""
        self._settings = settings.model_copy(update={"workflows": ""})
        self._team_app = team_app
        self._beat: BeatProcess | None = None
        self._app: TocsinApp | None = None
        self._worker: WorkController | None = None
        self._ended = "the sender has not started yet"
        self._stopping = threading.Event()
        self._thread = WatchedThread(target=self._run, name="sender", daemon=True)

    def start(self) -> None:
        """Start the thread. Call it from beat's own thread, whose context variables the team's code gets."""
        sending_app = None if self._settings.celery_app else self._team_app
        self._beat = BeatProcess(
            name=self._team_app.main or "celery", app=sending_app, context=copy_context()
        )
        self._thread.start()

    def stop(self, timeout: float) -> None:
        """Send the claimed tasks and end; runs that take longer than `timeout` seconds are aborted."""
        self._stopping.set()
        if not self._thread.is_alive():
            return
        state.should_stop = 0
        if (hub := getattr(self._worker, "hub", None)) is not None:
            hub.call_soon(lambda: None)  # ends the poll, after which the flag is read
        self._thread.join(timeout)
        if self._thread.is_alive() and self._app is not None:
            self._app.abort_drain()
            self._thread.join(_CLOSE)

    def liveness_problems(self) -> list[str]:
        """Return the faults that only a restart of the process repairs."""
        executor = self._app.executor if self._app is not None else None
        return executor.liveness_problems() if executor is not None and not self._stopping.is_set() else []

    def readiness_problems(self) -> list[str]:
        """Return why no task can be sent."""
        app, worker = self._app, self._worker
        return readiness_problems(worker, app) if app is not None and worker is not None else [self._ended]

    def _run(self) -> None:
        while not self._stopping.is_set():
            try:
                reason = f"exit code {self._work()}, see the log"
            except InvalidError as error:
                reason = str(error)
            except Exception as error:
                log.exception("sender_failed")
                reason = f"{type(error).__name__}, see the log"
            self._app = self._worker = None
            if not self._stopping.is_set():
                self._ended = f"no tasks are sent, because the sender ended: {reason}"
                log.warning("sender_ended reason=%s: it is started again", reason)
                self._stopping.wait(_PAUSE)

    def _work(self) -> int:
        """Run one worker until it ends; return its exit code."""
        app = make_app(self._settings, beat=self._beat)
        app.conf.worker_enable_remote_control = False
        app.open_engine()
        set_event_loop(None)  # the one of a worker that ended is closed
        with _without_handlers(signals.worker_init), _without_handlers(signals.import_modules):
            worker = _Worker(
                app=app,
                hostname=f"tocsin@{app.worker_id}",
                pool=_Pool,
                concurrency=1,
                loglevel="INFO",
                ready_callback=lambda _consumer: log_ready(app),
                task_events=False,
                without_gossip=True,
                without_mingle=True,
                without_heartbeat=True,
            )
        metrics = WorkerMetrics(app)
        if self._settings.metrics:
            announce("worker")
            REGISTRY.register(metrics)
        self._app, self._worker = app, worker
        try:
            worker.start()
        finally:
            with suppress(KeyError):  # not registered
                REGISTRY.unregister(metrics)
        return int(worker.exitcode or 0)


class _Worker(WorkController):  # type: ignore[misc]
    """Celery's worker without the signal `worker_shutdown`."""

    def _send_worker_shutdown(self) -> None:
        """The team's handlers are for its own workers."""


class _Pool(BasePool):  # type: ignore[misc]
    """Pool that runs nothing, as the executor does; the solo pool would send `worker_process_init`."""

    task_join_will_block = False


@contextmanager
def _without_handlers(signal: Any) -> Iterator[None]:
    """Call no handler of this signal: the team's are for its own workers, and may start servers or send tasks."""
    handlers, signal.receivers = signal.receivers, []
    try:
        yield
    finally:
        signal.receivers = handlers
