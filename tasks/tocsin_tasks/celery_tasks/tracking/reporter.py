"""Timing and repetition of the reports of a process.

The task's own thread sends a report. The report is deferred if the API is unavailable, or if it is one of many
outcomes in quick succession. A thread sends the deferred reports together. A pool process leaves them in a folder of
the worker's main process, because its next task may block or kill it.
"""

from __future__ import annotations

import json
import logging
import os
import shutil
import tempfile
import threading
import time
from contextlib import suppress
from math import inf
from pathlib import Path
from typing import Any

from .reports import RETRY_PAUSE, Report, send_all

RETRY_SECONDS = 3600.0  # for which a report is repeated
EXIT_SECONDS = 120.0  # for which a process that ends waits for the API
BATCH_INTERVAL = 0.2  # seconds
_BURST_OUTCOMES = 5  # in quick succession, after which further ones are deferred
_REST_FACTOR = 10  # an API that hangs may take a tenth of the tasks' time

logger = logging.getLogger(__name__)


class Reporter:
    """Sender of the reports of one process."""

    def __init__(self) -> None:
        self._reset()
        if hasattr(os, "register_at_fork"):
            os.register_at_fork(after_in_child=self._reset)

    def _reset(self) -> None:
        self.main_folder: str | None = None  # in a pool process
        self._own_folder: str | None = None  # in the main process
        self._deferred: list[Report] = []
        self._changed = threading.Condition()
        self._thread: threading.Thread | None = None
        self._rests_until: dict[str, float] = {}  # by API
        self._last_outcome_at = -inf
        self._quick_outcomes = 0

    def ask(self, report: Report) -> bool:
        """Send a report once, unless its API has just failed; return whether it has a verdict."""
        began = time.monotonic()
        if began >= self._rests_until.get(report.api, -inf) and not report.send():
            self._rests_until[report.api] = began + (time.monotonic() - began) * _REST_FACTOR
        return report.verdict is not None

    def send(self, report: Report, *, is_urgent: bool = True) -> None:
        """Send a report now, or later. A report that is not urgent may wait for others."""
        now = time.monotonic()
        if not is_urgent:
            self._quick_outcomes = (
                self._quick_outcomes + 1 if now - self._last_outcome_at < BATCH_INTERVAL else 0
            )
            self._last_outcome_at = now
        try:
            if is_urgent or self._quick_outcomes < _BURST_OUTCOMES:
                self.ask(report)
        finally:  # the task's soft time limit can interrupt the request
            if report.verdict is None:
                self.defer(report)

    def defer(self, report: Report) -> None:
        """Leave a report to the thread of the main process, or else to that of this process."""
        if self.main_folder:
            path = Path(self.main_folder, f"{time.monotonic_ns():020}-{os.getpid()}")
            with suppress(OSError):
                path.write_text(json.dumps([report.url, report.token, report.body, report.is_batched]))
                path.rename(path.with_suffix(".json"))
                return
        with self._changed:
            self._deferred.append(report)
            self._start_thread()

    def open_folder(self) -> str | None:
        """Return the folder for the reports of this worker's pool processes; None if it cannot be created."""
        with suppress(OSError), self._changed:
            if self._own_folder is None or not os.path.isdir(self._own_folder):
                self._own_folder = tempfile.mkdtemp(prefix="tocsin-reports-")
                self._start_thread()
        return self._own_folder

    def flush(self, **_: Any) -> None:
        """Wait for the remaining reports before the process ends."""
        with self._changed:
            if self._own_folder:
                self._read_folder()
                shutil.rmtree(self._own_folder, ignore_errors=True)
            self._changed.wait_for(lambda: not self._deferred, EXIT_SECONDS)
            for report in self._deferred:
                _log_loss(report)

    def _start_thread(self) -> None:
        if self._thread is None:
            self._thread = threading.Thread(target=self._send_forever, name="tocsin-reports", daemon=True)
            self._thread.start()

    def _read_folder(self) -> None:
        with suppress(OSError):
            for path in sorted(Path(self._own_folder).glob("*.json")) if self._own_folder else ():
                self._deferred.append(Report(*json.loads(path.read_text())))
                path.unlink()

    def _send_forever(self) -> None:
        failed: list[Report] = []
        while True:
            time.sleep(RETRY_PAUSE if failed else BATCH_INTERVAL)
            with self._changed:
                self._read_folder()
                reports = self._deferred.copy()
            send_all(reports)
            was_failing = bool(failed)
            failed = []
            for report in reports:
                if report.verdict is None and time.monotonic() - report.created_at > RETRY_SECONDS:
                    _log_loss(report)
                elif report.verdict is None:
                    failed.append(report)
            if failed and not was_failing:
                logger.warning(
                    "report_deferred url=%s error=%s: it is repeated", failed[0].url, failed[0].error
                )
            with self._changed:
                # The next round begins with another report, in case the API fails only for this one.
                self._deferred = failed[1:] + self._deferred[len(reports) :] + failed[:1]
                self._changed.notify_all()


def _log_loss(report: Report) -> None:
    logger.error(
        "report_failed url=%s error=%s formerly=report_not_taken: the run of this task will time out",
        report.url,
        report.error,
    )
