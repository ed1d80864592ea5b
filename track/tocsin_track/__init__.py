"""Reports of a Celery app to tocsin: `track(app)` makes its workers report how their tasks ended.

A job with `completion: callback` sends its task with two headers: the address of its run and a one-time token. The
hook, in the team's workers, posts to that address when the task has ended: success, failure (class and text of the
error), or revoked, which includes expired tasks. A task that retries itself reports only its last try: Celery keeps
the headers on the message that it sends again. If a pool process dies, the worker's main process reports it, from the
newest MEMORY messages that it received.

Needs Celery and the standard library only. `tocsin_tasks.celery_tasks.tracking` is a link to this file.

A task that replaces itself gives its ID to the last task of the replacement. The tasks before that one carry the
address in REPLACED_HEADER, and report only a failure.

Weaknesses: nothing is reported by a task that expires in a RabbitMQ queue, since the broker drops it. A task killed
by Celery's hard time limit is reported only where Celery sends its failure signal.
"""

from __future__ import annotations

import json
from collections import OrderedDict
from datetime import timedelta
from importlib import import_module
from typing import Any

from .reports import Report, Reporter

URL_HEADER = "tocsin-callback-url"
TOKEN_HEADER = "tocsin-callback-token"
RESULT_HEADER = "tocsin-result"
REPLACED_HEADER = "tocsin-replaced"
ERRBACK_TASK = "tocsin.errbacks"
MEMORY = 10_000  # messages
ERROR_CHARS = 500
TRACEBACK_CHARS = 8000


class Tracker:
    """Receiver of Celery's signals for one app."""

    def __init__(self, app: Any) -> None:
        self._app, self._reporter = app, Reporter()
        self._received: OrderedDict[str, dict[str, Any]] = OrderedDict()

    def connect(self) -> None:
        """Connect to Celery's signals, in this process and in its forks."""
        from celery import signals

        signals.before_task_publish.connect(self.published, weak=False)
        signals.task_received.connect(self.received, weak=False)
        signals.task_success.connect(self.succeeded, weak=False)
        signals.task_failure.connect(self.failed, weak=False)
        signals.task_revoked.connect(self.revoked, weak=False)
        signals.task_postrun.connect(self.returned, weak=False)
        signals.worker_process_shutdown.connect(self._reporter.flush, weak=False)
        signals.worker_shutdown.connect(self._reporter.flush, weak=False)
        # Only workers get the task, so that it does not appear in the admin's list of django-celery-beat.
        signals.worker_init.connect(self.add_errback_task, weak=False)

    def add_errback_task(self, **_: Any) -> None:
        """Add the task through which a workflow calls errbacks."""
        self._app.task(name=ERRBACK_TASK, bind=True, shared=False, ignore_result=True)(_call_errbacks)

    def published(self, headers: Any = None, body: Any = None, **_: Any) -> None:
        """Pass the address on to a message that has the ID of the awaited task, or leads to it."""
        from celery import current_task

        if not current_task or current_task.app is not self._app or not headers:
            return
        request = current_task.request
        if (address := _address(request.id, request.headers)) is None:
            return
        if headers.get("id") == address["id"]:
            headers.update(address)
        elif _mentions(body, address["id"]):
            headers[REPLACED_HEADER] = address
        else:
            return
        request.tocsin_is_replaced = True

    def received(self, request: Any = None, **_: Any) -> None:
        """Remember the address of the run, in case the task's process dies."""
        if address := _address(request.id, getattr(request, "request_dict", None)):
            self._received[request.id] = address
            self._received.move_to_end(request.id)
            while len(self._received) > MEMORY:
                self._received.popitem(last=False)

    def succeeded(self, sender: Any = None, result: Any = None, **_: Any) -> None:
        """Report success, with the result if the message asks for it, as those of a workflow do."""
        address = self._take_address(sender, sender.request.id, sender.request)
        if address is None or address["id"] != sender.request.id:
            return
        body: dict[str, Any] = {"status": "succeeded"}
        if RESULT_HEADER in address:
            try:
                body.update(_output(result, is_pickled=sender.serializer == "pickle"))
            except (TypeError, ValueError, RecursionError) as error:
                body = _failure(f"the task's result is not valid JSON: {error}", retry=False)
        self._send(address, body)

    def failed(
        self, sender: Any = None, task_id: str = "", exception: Any = None, einfo: Any = None, **_: Any
    ) -> None:
        """Report that the task raised, has no retries left, or lost its process."""
        from celery.exceptions import Reject
        from kombu.exceptions import EncodeError

        if address := self._take_address(sender, task_id, sender.request):
            # The result backend raises EncodeError after the task has done its work.
            retry = not isinstance(exception, (Reject, EncodeError))
            body = _failure(f"{type(exception).__name__}: {exception}", retry=retry)
            if RESULT_HEADER in address:
                body.update(_exception_output(task_id, exception, einfo))
            self._send(address, body)

    def returned(
        self, sender: Any = None, task_id: str = "", retval: Any = None, state: str = "", **_: Any
    ) -> None:
        """Report a task that raised Ignore or Reject, unless another message continues it."""
        if state == "REJECTED" and not retval.requeue:
            self.failed(sender, task_id, retval)
        elif state == "IGNORED" and not getattr(sender.request, "tocsin_is_replaced", False):
            self._end(sender, sender.request, state, "the task raised Ignore, so it has no result")

    def revoked(self, sender: Any = None, request: Any = None, expired: bool = False, **_: Any) -> None:
        """Report a revoked or expired task."""
        self._end(
            sender,
            request,
            "REVOKED",
            "the task expired before it began" if expired else "the task was revoked",
        )

    def _end(self, task: Any, request: Any, state: str, error: str) -> None:
        """Report a failure without an exception and without a retry."""
        if address := self._take_address(task, request.id, request):
            output = _output({"state": state}) if RESULT_HEADER in address else {}
            self._send(address, {**_failure(error, retry=False), **output})

    def _take_address(self, task: Any, task_id: str, request: Any) -> dict[str, Any] | None:
        if task is not None and getattr(task, "app", None) is not self._app:
            return None
        received = self._received.pop(task_id, None)
        return _address(task_id, getattr(request, "headers", None)) or received

    def _send(self, address: dict[str, Any], body: dict[str, Any]) -> None:
        self._reporter.send(Report(address[URL_HEADER], address[TOKEN_HEADER], body))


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


def _address(task_id: str, headers: dict[str, Any] | None) -> dict[str, Any] | None:
    """Return the headers of the task that a run waits for, with its `id`; None if the message belongs to no run."""
    headers = headers or {}
    if not all(isinstance(headers.get(name), str) for name in (URL_HEADER, TOKEN_HEADER)):
        return headers.get(REPLACED_HEADER)
    names = (URL_HEADER, TOKEN_HEADER, RESULT_HEADER)
    return {"id": task_id, **{name: headers[name] for name in names if headers.get(name)}}


def _mentions(value: Any, task_id: str) -> bool:
    """Return whether the body of a message contains a signature with this ID."""
    if isinstance(value, dict):
        options = value.get("options")
        if "task" in value and isinstance(options, dict) and options.get("task_id") == task_id:
            return True
        value = list(value.values())
    return isinstance(value, (list, tuple)) and any(_mentions(item, task_id) for item in value)


def _failure(error: str, *, retry: bool) -> dict[str, Any]:
    return {"status": "failed", "error": error.replace("\0", "\\x00")[:ERROR_CHARS], "retry": retry}


def _output(value: Any, *, is_pickled: bool = False) -> dict[str, Any]:
    """Return the fields of a report for a value, in the form of `tocsin.workflows.celery_values`."""
    serializer: Any = import_module("kombu.utils.json")
    text = serializer.dumps(value)
    if is_pickled and serializer.loads(text) != value:
        raise ValueError(
            "unlike pickle, JSON would change it; use lists instead of tuples, and texts as keys"
        )
    strict = json.loads(text, parse_constant=lambda name: {"__type__": "tocsin.float", "__value__": name})
    text = json.dumps(strict, ensure_ascii=False, separators=(",", ":"))
    text.encode()  # raises ValueError for half of a surrogate pair
    return {"output": text, "contentType": "application/json"}


def _exception_output(task_id: str, exception: BaseException, einfo: Any) -> dict[str, Any]:
    """Return the fields of a report with what errbacks need of a failure."""
    kind = {"exc_module": type(exception).__module__, "exc_type": type(exception).__qualname__}
    traceback = str(getattr(einfo, "traceback", ""))[-TRACEBACK_CHARS:].encode(errors="replace").decode()
    details = {"id": task_id, "traceback": traceback}
    try:
        return _output({**details, "exception": {**kind, "exc_message": exception.args}})
    except (TypeError, ValueError, RecursionError):
        return _output({**details, "exception": {**kind, "exc_message": list(map(ascii, exception.args))}})


def _call_errbacks(
    task: Any, request: dict[str, Any], exception: dict[str, Any], traceback: str | None
) -> None:
    """Call the errbacks of a failed task as Celery does."""
    from celery.app.task import Context

    context = Context(request, id=request["id"] or task.request.id, delivery_info=task.request.delivery_info)
    error = task.backend.exception_to_python(exception)
    task.backend.mark_as_failure(context.id, error, traceback, request=context, store_result=False)
