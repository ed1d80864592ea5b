"""Delivery of reports to tocsin's API.

A report is sent by the task's own thread. If the API is unavailable, a thread of the process repeats it, so that the
worker continues and the task's time limit does not apply to the wait.
"""

from __future__ import annotations

import json
import logging
import os
import threading
import time
import urllib.error
import urllib.request
from dataclasses import dataclass, field
from http.client import HTTPException
from typing import Any

REQUEST_SECONDS = 5.0
RETRY_SECONDS = 3600.0  # for which a report is repeated
EXIT_SECONDS = 120.0  # for which a process that ends waits for the API
_PAUSE = 1.0  # seconds between two rounds; short, because the timeouts of the runs continue
_USUAL_BODY_LIMIT = 1_048_576  # bytes, of the API and of nginx
_MAX_RESETS = 3

logger = logging.getLogger(__name__)


@dataclass
class Report:
    """Outcome of one attempt, with the address and the token of its run."""

    url: str
    token: str
    body: dict[str, Any]
    created_at: float = field(default_factory=time.monotonic)
    resets: int = 0
    error: str = ""  # of the last request

    def send(self) -> bool:
        """Make one try; return False if another one may succeed."""
        data = json.dumps(self.body, ensure_ascii=False).encode(errors="replace")
        headers = {"Content-Type": "application/json", "Tocsin-Callback-Token": self.token}
        try:
            with urllib.request.urlopen(
                urllib.request.Request(self.url, data, headers), timeout=REQUEST_SECONDS
            ):
                return True
        except urllib.error.HTTPError as error:
            error.close()
            self.error, is_too_large = f"status {error.code}", error.code == 413
            # A gateway without a route to the API responds with 404, but not with a problem document.
            is_from_api = error.headers.get_content_type() == "application/problem+json"
            if is_from_api and error.code < 500 and error.code not in (408, 413, 429):
                logger.warning(
                    "report_refused url=%s status=%d formerly=report_not_awaited: the run does not wait for it",
                    self.url,
                    error.code,
                )
                return True
        except (OSError, ValueError, HTTPException) as error:
            self.error = f"{type(error).__name__}: {error}"
            # A server may close the connection of an oversized request before its 413 can be read.
            is_reset = isinstance(getattr(error, "reason", error), (BrokenPipeError, ConnectionResetError))
            self.resets = self.resets + 1 if is_reset else 0
            is_too_large = len(data) > _USUAL_BODY_LIMIT and self.resets >= _MAX_RESETS
        if not is_too_large or self.body.pop("output", None) is None:
            return False
        if self.body["status"] == "succeeded":
            message = (
                f"the task has ended, but its result of {len(data)} bytes is too large for the API: "
                "store it elsewhere and return its key, or raise TOCSIN_BODY_LIMIT"
            )
            self.body = {"status": "failed", "error": message, "retry": False}
        return self.send()

    def give_up(self) -> None:
        """Log that the report is lost."""
        logger.error(
            "report_failed url=%s error=%s formerly=report_not_taken: the run of this task will time out",
            self.url,
            self.error,
        )


class Reporter:
    """Sender of the reports of one process."""

    def __init__(self) -> None:
        self._reset()
        if hasattr(os, "register_at_fork"):
            os.register_at_fork(after_in_child=self._reset)

    def _reset(self) -> None:
        self._waiting: list[Report] = []  # a thread runs as long as there are any
        self._changed = threading.Condition()

    def send(self, report: Report) -> None:
        """Send a report now, or later."""
        is_sent = False
        try:
            is_sent = not self._waiting and report.send()
        finally:  # the task's soft time limit can interrupt the request
            if not is_sent:
                with self._changed:
                    self._waiting.append(report)
                    if len(self._waiting) == 1:
                        logger.warning(
                            "report_deferred url=%s error=%s: it is repeated", report.url, report.error
                        )
                        threading.Thread(target=self._repeat, name="tocsin-reports", daemon=True).start()

    def flush(self, **_: Any) -> None:
        """Wait for the remaining reports before the process ends."""
        with self._changed:
            self._changed.wait_for(lambda: not self._waiting, EXIT_SECONDS)
            for report in self._waiting:
                report.give_up()

    def _repeat(self) -> None:
        while True:
            time.sleep(_PAUSE)
            unavailable = set()  # a round ends for an API with its first failure
            for report in self._waiting.copy():
                api = report.url.partition("/runs/")[0]
                is_expired = time.monotonic() - report.created_at > RETRY_SECONDS
                if is_expired:
                    report.give_up()
                elif api in unavailable:
                    continue
                is_over = is_expired or report.send()
                with self._changed:
                    self._waiting.remove(report)
                    if not is_over:  # the next round begins with another report
                        unavailable.add(api)
                        self._waiting.append(report)
                    elif not self._waiting:
                        self._changed.notify_all()
                        return
