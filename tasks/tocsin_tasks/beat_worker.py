"""Sender: a worker of tocsin in a thread of `celery beat`, which sends the team's tasks.

The process has the team's app, so each task is sent from where celery beat would send it: with the app's connections,
log handlers and whatever its handlers of `beat_init` have set up.

A worker that ends is started again. Workflows need `tocsin worker`: their process has a hash seed of its own.
"""

from __future__ import annotations

import logging
import os
import signal
import threading
from contextvars import copy_context

from celery import Celery

from tocsin.config.settings import Settings
from tocsin.errors import InvalidError
from tocsin.telemetry.liveness import WatchedThread
from tocsin_tasks.app import TocsinApp, make_app
from tocsin_tasks.celery_tasks.runner import BeatProcess
from tocsin_tasks.worker import Worker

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
        self._worker: Worker | None = None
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
        for drain, seconds in ((True, timeout), (False, _CLOSE)):
            if (worker := self._worker) is not None:
                worker.stop(drain=drain)
            if self._thread.is_alive():
                self._thread.join(seconds)

    def has_backlog(self) -> bool:
        """Return whether many tasks wait to be sent."""
        return self._beat is not None and any(window.is_full for window in list(self._beat.windows.values()))

    def liveness_problems(self) -> list[str]:
        """Return the faults that only a restart of the process repairs."""
        return app.liveness_problems() if (app := self._app) and not self._stopping.is_set() else []

    def readiness_problems(self) -> list[str]:
        """Return why no task can be sent."""
        return worker.problems() if (worker := self._worker) else [self._ended]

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
        app.open_engine()
        self._app, self._worker = app, Worker()
        exit_code = 0 if self._stopping.is_set() else self._worker._serve(app)
        if not exit_code and not self._stopping.is_set():  # an operator has drained the worker
            self._stopping.set()
            os.kill(os.getpid(), signal.SIGTERM)
        return exit_code
