"""Delivery of reports to tocsin's API.

A report is sent by the task's own thread. If the API is unavailable, a thread of the process repeats it, so that the
worker continues and the task's time limit does not apply to the wait. A pool process that ends leaves its reports
in a folder of the worker's main process, which repeats them.
"""

from __future__ import annotations

import json
import logging
import os
import shutil
import tempfile
import threading
import time
import urllib.error
import urllib.request
from contextlib import suppress
from dataclasses import asdict, dataclass, field
from functools import cache
from http.client import HTTPException
from pathlib import Path
from typing import Any

REQUEST_SECONDS = 5.0
RETRY_SECONDS = 3600.0  # for which a report is repeated
EXIT_SECONDS = 120.0  # for which a process that ends waits for the API
_PAUSE = 1.0  # seconds between two rounds; short, because the timeouts of the runs continue
_USUAL_BODY_LIMIT = 1_048_576  # bytes, of the API and of nginx
_MAX_RESETS = 3
_PERMISSION_SECONDS = 60.0
_BAD_TOKEN = 403

logger = logging.getLogger(__name__)


class _NoRedirects(urllib.request.HTTPRedirectHandler):
    """Handler that makes a redirect an error: urllib would follow it with a GET, and drop the report."""

    def redirect_request(self, *_: Any, **__: Any) -> None:
        return None


@cache
def _opener() -> urllib.request.OpenerDirector:
    return urllib.request.build_opener(_NoRedirects)


@dataclass
class Report:
    """State or outcome of one attempt, with the address and the token of its run."""

    url: str
    token: str
    body: dict[str, Any]
    created_at: float = field(default_factory=time.monotonic)
    resets: int = 0
    error: str = ""  # of the last request
    is_refused: bool = False  # its token is no longer valid

    def send(self) -> bool:
        """Make one try; return False if another one may succeed."""
        data = json.dumps(self.body, ensure_ascii=False).encode(errors="replace")
        headers = {"Content-Type": "application/json", "Tocsin-Callback-Token": self.token}
        try:
            request = urllib.request.Request(self.url, data, headers)
            with _opener().open(request, timeout=REQUEST_SECONDS) as response:
                self.error = f"status {response.status}, which is not the API's response"
                return bool(response.status == 204)
        except urllib.error.HTTPError as error:
            error.close()
            self.error, is_too_large = f"status {error.code}", error.code == 413
            if location := error.headers.get("Location"):
                self.error += f", a redirect to {location}; if that is the API, correct TOCSIN_API_PUBLIC_URL"
            # A gateway without a route to the API responds with 404, but not with a problem document.
            is_from_api = error.headers.get_content_type() == "application/problem+json"
            if is_from_api and error.code < 500 and error.code not in (408, 413, 429):
                self.is_refused = error.code == _BAD_TOKEN
                if "status" in self.body:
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

    def send_after_others(self) -> bool:
        """Try for up to a minute; return whether that has succeeded.

        After an outage of the API, the reports that have waited in other processes get time to arrive first.
        """
        if self.send():
            return True
        probe = Report(self.url, "", self.body)  # without a token, it changes nothing
        while time.monotonic() - self.created_at < _PERMISSION_SECONDS:
            time.sleep(_PAUSE)
            if probe.send():
                time.sleep(REQUEST_SECONDS)
                return self.send()
        return False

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
        self._folder: Path | None = None  # for the reports of pool processes that have ended
        self._main_pid = 0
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

    def open_folder(self, **_: Any) -> None:
        """Prepare the main process of a worker, before it starts its pool."""
        with suppress(OSError):  # pool processes then wait for the API themselves
            self._folder, self._main_pid = Path(tempfile.mkdtemp(prefix="tocsin-reports-")), os.getpid()

    def watch_folder(self, **_: Any) -> None:
        """Take over the reports of pool processes from now on."""

        def watch() -> None:
            while True:
                time.sleep(_PAUSE)
                self._take_over()

        threading.Thread(target=watch, name="tocsin-left-reports", daemon=True).start()

    def _take_over(self) -> None:
        for path in sorted(self._folder.glob("*.json")) if self._folder else ():
            with suppress(OSError):  # the other thread has taken the file
                reports = json.loads(path.read_text())
                path.unlink()
                for fields in reports:
                    self.send(Report(**fields))

    def _leave(self, folder: Path) -> bool:
        """Write the remaining reports for the main process; return whether that was possible."""
        path = folder / f"{time.monotonic_ns()}-{os.getpid()}"
        try:
            if reports := [asdict(report) for report in self._waiting.copy()]:
                path.write_text(json.dumps(reports))
                path.rename(path.with_suffix(".json"))
        except OSError:
            return False
        return True

    def flush(self, **_: Any) -> None:
        """Pass on the remaining reports, or wait for them, before the process ends."""
        if self._folder and os.getpid() == self._main_pid:
            self._take_over()
            shutil.rmtree(self._folder, ignore_errors=True)
        elif self._folder and self._leave(self._folder):
            return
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
