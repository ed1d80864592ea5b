"""Reports of a Celery app to tocsin: `track(app)` makes its workers report how their tasks ended.

A job with `completion: callback` sends its task with two headers: the address of its run and a one-time token. The
hook, in the team's workers, posts to that address when the task has ended: success, failure (class and text of the
error), or revoked, which includes expired tasks. A task that retries itself reports only its last try: Celery keeps
the headers on the message that it sends again. If a pool process dies, the worker's main process reports it, from the
newest MEMORY messages that it received.

Needs Celery and the standard library only. `tocsin_tasks.celery_tasks.tracking` is a link to this file.

Weaknesses: the report is made in the task's process and blocks it for up to TRIES times SECONDS when the API is
unavailable. A report that fails is logged, and the run ends by its timeout. Nothing is reported by a task that raises
`Ignore` or `Reject` or replaces itself by a chain or a group, nor by one that expires in a RabbitMQ queue, since the
broker drops it. A task killed by Celery's hard time limit is reported only where Celery sends its failure signal.
"""

from __future__ import annotations

import json
import logging
import time
import urllib.error
import urllib.request
from collections import OrderedDict
from datetime import timedelta
from typing import Any

URL_HEADER = "tocsin-callback-url"
TOKEN_HEADER = "tocsin-callback-token"
RESULT_HEADER = "tocsin-result"
MEMORY = 10_000  # messages
TRIES = 3
SECONDS = 5.0  # for one try
ERROR_CHARS = 500

logger = logging.getLogger(__name__)


class Tracker:
    """Receiver of Celery's signals for one app."""

    def __init__(self, app: Any) -> None:
        self._app = app
        self._received: OrderedDict[str, dict[str, Any]] = OrderedDict()

    def connect(self) -> None:
        """Connect to Celery's signals, in this process and in its forks."""
        from celery import signals

        signals.before_task_publish.connect(self.published, weak=False)
        signals.task_received.connect(self.received, weak=False)
        signals.task_success.connect(self.succeeded, weak=False)
        signals.task_failure.connect(self.failed, weak=False)
        signals.task_revoked.connect(self.revoked, weak=False)

    def published(self, headers: Any = None, **_: Any) -> None:
        """Pass the address on to the task that replaces the current one (`self.replace`): it has the same ID."""
        from celery import current_task

        if not current_task or current_task.app is not self._app or not headers:
            return
        request = current_task.request
        if headers.get("id") == request.id:
            own = getattr(request, "headers", None) or {}
            address = _address(own) or {}
            headers.update(address, **({RESULT_HEADER: own[RESULT_HEADER]} if own.get(RESULT_HEADER) else {}))

    def received(self, request: Any = None, **_: Any) -> None:
        """Remember the address of the run, in case the task's process dies."""
        address = _address(getattr(request, "request_dict", None) or {})
        if address:
            self._received[request.id] = address
            self._received.move_to_end(request.id)
            while len(self._received) > MEMORY:
                self._received.popitem(last=False)

    def succeeded(self, sender: Any = None, result: Any = None, **_: Any) -> None:
        """Report success, with the result if the message asks for it, as those of a durable canvas do."""
        body: dict[str, Any] = {"status": "succeeded"}
        if (getattr(sender.request, "headers", None) or {}).get(RESULT_HEADER):
            try:
                json.dumps(result)
            except (TypeError, ValueError) as error:
                body = {
                    "status": "failed",
                    "error": f"the task's result is not valid JSON: {error}"[:ERROR_CHARS],
                    "retry": False,
                }
            else:
                body["output"] = result
        self._report(sender, sender.request.id, sender.request, body)

    def failed(self, sender: Any = None, task_id: str = "", exception: Any = None, **_: Any) -> None:
        """Report that the task raised, has no retries left, or lost its process."""
        error = f"{type(exception).__name__}: {exception}"[:ERROR_CHARS]
        self._report(sender, task_id, sender.request, {"status": "failed", "error": error})

    def revoked(self, sender: Any = None, request: Any = None, expired: bool = False, **_: Any) -> None:
        """Report a revoked or expired task as a failure without retry."""
        error = "the task expired before it began" if expired else "the task was revoked"
        body = {"status": "failed", "error": error, "retry": False}
        self._report(sender, request.id, request, body)

    def _report(self, task: Any, task_id: str, request: Any, body: dict[str, Any]) -> None:
        if task is not None and getattr(task, "app", None) is not self._app:
            return
        received = self._received.pop(task_id, None)
        address = _address(getattr(request, "headers", None) or {}) or received
        if address:
            post(address[URL_HEADER], address[TOKEN_HEADER], body)


def track(app: Any) -> Any:
    """Report to tocsin how the tasks end that it sent with `completion: callback`. Returns the app.

    Call it where the app is made. Further calls for the same app change nothing.
    """
    if getattr(app, "_tocsin_tracker", None) is None:
        app._tocsin_tracker = Tracker(app)
        app._tocsin_tracker.connect()
    return app


def delay(app: Any, *, after: float | timedelta = 60, team: str | None = None) -> Any:
    """Let tocsin store the app's tasks with `eta` or `countdown` until their time. Returns the app.

    Delays shorter than `after` seconds stay with Celery. `team` owns the tasks; the default is the nodes'
    TOCSIN_NAMESPACE. Call it where the app is made.
    """
    from .delayed import install  # it imports Celery

    install(app, after, team)
    return app


def post(url: str, token: str, body: dict[str, Any]) -> bool:
    """Send a report, with up to TRIES tries, and return whether tocsin accepted it. Raises nothing."""
    for number in range(TRIES):
        try:
            request = urllib.request.Request(
                url,
                data=json.dumps(body).encode(),
                headers={"Content-Type": "application/json", "Tocsin-Callback-Token": token},
                method="POST",
            )
            with urllib.request.urlopen(request, timeout=SECONDS):
                return True
        except urllib.error.HTTPError as error:
            if error.code < 500 and error.code != 429:
                logger.warning(
                    "report_refused url=%s status=%d formerly=report_not_awaited: the run does not wait for it",
                    url,
                    error.code,
                )
                return False
            reason = f"status {error.code}"
        except (OSError, ValueError) as error:
            reason = f"{type(error).__name__}: {error}"
        if number + 1 < TRIES:
            time.sleep(2.0**number)
    logger.error(
        "report_failed url=%s error=%s formerly=report_not_taken: the run of this task will time out",
        url,
        reason,
    )
    return False


def _address(headers: dict[str, Any]) -> dict[str, Any] | None:
    """Return the address and the token of the run, None if the message lacks one."""
    address = {name: headers.get(name) for name in (URL_HEADER, TOKEN_HEADER)}
    return address if all(isinstance(value, str) for value in address.values()) else None
