"""Reports of a Celery app to tocsin: `track(app)` makes its workers report what happens to their tasks.

A task that tocsin awaits has headers with the address of its run, a one-time token and its own ID. The hook, in the
team's workers, posts to that address when the task waits in a worker (`receipts`), begins, retries itself, and ends:
by success, failure (class and text of the error), or revocation, which includes expired tasks. If a pool process
dies, the worker's main process reports it, from the newest MEMORY messages that it received.

The report of the start is also a question: a task whose run was cancelled, has timed out or has another copy is
revoked instead. Without a response a first copy begins, so that an outage of tocsin's API stops no work.

In a step of a workflow, the report of a success has what Celery would send next (`steps`). The task of a job that
replaces itself gives its ID to the last task of the replacement. The tasks before that one carry the address in
REPLACED_HEADER, and report only a failure.

Needs Celery and the standard library only. `tocsin_tasks.celery_tasks.tracking` is a link to this file.

Weaknesses: nothing is reported by the task of a job that expires in a RabbitMQ queue, since the broker drops it. A
task killed by Celery's hard time limit is reported only where Celery sends its failure signal.
"""

from __future__ import annotations

import json
import logging
import sys
from collections import OrderedDict
from collections.abc import Callable
from datetime import timedelta
from functools import partial
from importlib import import_module
from typing import Any

from .receipts import Receipts
from .reports import Report, Reporter

URL_HEADER = "tocsin-callback-url"
TOKEN_HEADER = "tocsin-callback-token"
RESULT_HEADER = "tocsin-result"
REPLACED_HEADER = "tocsin-replaced"
ERRBACK_TASK = "tocsin.errbacks"
MEMORY = 10_000  # messages
ERROR_CHARS = 500
TRACEBACK_CHARS = 8000

logger = logging.getLogger(__name__)


class Tracker:
    """Receiver of Celery's signals for one app."""

    def __init__(self, app: Any) -> None:
        self._app, self._reporter, self._receipts = app, Reporter(), Receipts()
        self._received: OrderedDict[str, dict[str, Any]] = OrderedDict()

    def connect(self) -> None:
        """Connect to Celery's signals, in this process and in its forks."""
        from celery import signals
        from celery.app import trace

        from .recording import replace_method

        # Celery has no signal that can keep a task from running.
        for module in filter(None, (trace, sys.modules.get("celery.worker.consumer.consumer"))):
            replace_method(module, "build_tracer", _build_tracer)
        signals.task_unknown.connect(self.unknown, weak=False)
        signals.before_task_publish.connect(self.published, weak=False)
        signals.task_received.connect(self.received, weak=False)
        signals.task_success.connect(self.succeeded, weak=False)
        signals.task_failure.connect(self.failed, weak=False)
        signals.task_revoked.connect(self.revoked, weak=False)
        signals.task_postrun.connect(self.returned, weak=False)
        signals.worker_init.connect(self._reporter.open_folder, weak=False)
        signals.worker_ready.connect(self._reporter.watch_folder, weak=False)
        signals.worker_process_shutdown.connect(self._reporter.flush, weak=False)
        signals.worker_shutdown.connect(self._reporter.flush, weak=False)
        # Only workers get the tasks, so that they do not appear in the admin's list of django-celery-beat.
        signals.worker_init.connect(self.add_tasks, weak=False)
        signals.worker_process_init.connect(self.add_tasks, weak=False)

    def add_tasks(self, **_: Any) -> None:
        """Add the tasks through which a workflow continues a canvas."""
        from .steps import add_tasks

        add_tasks(self._app)
        self._app.task(name=ERRBACK_TASK, bind=True, shared=False, ignore_result=True)(_call_errbacks)

    def record(self, signature: Any) -> dict[str, Any]:
        """Return what `signature.apply_async()` would send, for a workflow."""
        from .recording import record

        return record(signature)

    def trace(
        self, task: Any, tracer: Callable[..., Any], task_id: str, args: Any, kwargs: Any, request: Any = None
    ) -> Any:
        """Execute a task with Celery's tracer, unless its run no longer wants it."""
        from .steps import Step, attempt_of

        address, attempt = _address(task_id, request), attempt_of(task_id, request)
        if address is None or attempt is None:
            return tracer(task_id, args, kwargs, request)
        report = _progress(
            address, attempt, "started", f"started on {request.get('hostname')}{_call(attempt, request)}"
        )
        if attempt.get("isRepeated") and not request.get("retries"):
            is_allowed = report.send_after_others() and not report.is_refused
        else:
            self._reporter.send(report)
            is_allowed = not report.is_refused
        if not is_allowed:
            return _discard(task, task_id, args, kwargs, request)
        if "step" not in attempt:
            return tracer(task_id, args, kwargs, request)
        with Step(task).entered():
            return tracer(task_id, args, kwargs, request)

    def published(self, headers: Any = None, body: Any = None, **_: Any) -> None:
        """Report a retry, and pass the address on to a message that has the awaited task's ID or leads to it."""
        from celery import current_task

        from .delayed import seconds_until
        from .steps import attempt_of

        if not current_task or current_task.app is not self._app or not headers:
            return
        request = current_task.request
        if (address := _address(request.id, request.headers)) is None:
            return
        attempt = attempt_of(request.id, request.headers) or {}
        if attempt and headers.get("id") == request.id and headers.get("retries", 0) > request.retries:
            report = _progress(address, attempt, "waiting", f"waits for its retry {headers['retries']}")
            report.body["delaySec"] = max(seconds_until(headers.get("eta")), 0) if headers.get("eta") else 0
            self._reporter.send(report)
        elif "step" in attempt:
            return
        if headers.get("id") == address["id"]:
            headers.update({name: value for name, value in address.items() if name != "carrier"})
        elif _mentions(body, address["id"]):
            headers[REPLACED_HEADER] = {**address, "carrier": headers.get("id")}
        else:
            return
        request.tocsin_is_replaced = True

    def received(self, request: Any = None, **_: Any) -> None:
        """Remember the address of the run, in case the task's process dies, and report a task that waits."""
        from .steps import attempt_of

        headers = getattr(request, "request_dict", None)
        if request.app is not self._app or (address := _address(request.id, headers)) is None:
            return
        self._received[request.id] = address
        self._received.move_to_end(request.id)
        while len(self._received) > MEMORY:
            self._received.popitem(last=False)
        if attempt := attempt_of(request.id, headers):
            report = _progress(
                address, attempt, "waiting", f"received by {request.hostname}{_call(attempt, headers)}"
            )
            self._receipts.add(request, report, attempt["timeoutSec"] / 3)

    def unknown(self, sender: Any = None, message: Any = None, name: str = "", **_: Any) -> None:
        """Report a task that the worker does not have."""
        headers = message.headers or {}
        if sender.app is self._app and (address := _address(headers.get("id"), headers)):
            error = f"NotRegistered: the Celery worker {sender.hostname} has no task {name}"
            self._send(address, _failure(error, retry=True))

    def succeeded(self, sender: Any = None, result: Any = None, **_: Any) -> None:
        """Report success, with the result if the message asks for it, as those of a workflow do."""
        address = self._take_address(sender, sender.request.id, sender.request)
        if address is None or address["id"] != sender.request.id:
            return
        body: dict[str, Any] = {"status": "succeeded"}
        if (step := _step_of(sender.request)) is not None:
            body.update(_output(step.document()))
        elif RESULT_HEADER in address:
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

        from .steps import attempt_of

        if address := self._take_address(sender, task_id, sender.request):
            # The result backend raises EncodeError after the task has done its work.
            retry = not isinstance(exception, (Reject, EncodeError))
            final_names = (attempt_of(task_id, address) or {}).get("step", {}).get("nonRetryable", ())
            retry = retry and _names_of_classes(exception).isdisjoint(final_names)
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
        elif state == "IGNORED" and getattr(_step_of(sender.request), "is_replaced", False):
            self.succeeded(sender)
        elif state == "IGNORED" and not getattr(sender.request, "tocsin_is_replaced", False):
            self._end(sender, sender.request, state, "the task raised Ignore, so it has no result")

    def revoked(self, sender: Any = None, request: Any = None, expired: bool = False, **_: Any) -> None:
        """Report a revoked or expired task."""
        if getattr(request, "tocsin_is_discarded", False):
            return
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
        self._receipts.remove(task_id)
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


def _build_tracer(build: Callable[..., Any], name: str, task: Any, *args: Any, **options: Any) -> Any:
    from .steps import prepare

    tracker = getattr(task.app, "_tocsin_tracker", None)
    if not isinstance(tracker, Tracker) or options.get("eager"):
        return build(name, task, *args, **options)
    prepare(task)
    return partial(tracker.trace, task, build(name, task, *args, **options))


def _discard(task: Any, task_id: str, args: Any, kwargs: Any, headers: dict[str, Any]) -> Any:
    """Revoke a task before it begins, and return what Celery's tracer returns for an ignored one."""
    from celery import signals, states
    from celery.app.task import Context
    from celery.app.trace import ExceptionInfo, TraceInfo, trace_ok_t
    from celery.exceptions import Ignore

    logger.info("task_discarded task=%s id=%s: its run no longer waits for it", task.name, task_id)
    request = Context(headers, args=args, kwargs=kwargs, tocsin_is_discarded=True)
    try:
        is_running_elsewhere = task.backend.get_state(task_id) not in (states.PENDING, states.RETRY)
    except NotImplementedError:  # no result backend
        is_running_elsewhere = False
    if not is_running_elsewhere:
        task.backend.mark_as_revoked(task_id, "revoked", request=request, store_result=not task.ignore_result)
        signals.task_revoked.send(task, request=request, terminated=False, signum=None, expired=False)
    try:
        raise Ignore
    except Ignore as error:
        return trace_ok_t(ExceptionInfo(internal=True), TraceInfo(states.IGNORED, error), None, None)


def _step_of(request: Any) -> Any:
    """Return the recording of the task that this process executes, if it is a step of a workflow."""
    from .recording import current
    from .steps import is_step

    return current.get() if is_step(request.id, request.headers) else None


def _progress(address: dict[str, Any], attempt: dict[str, Any], state: str, note: str) -> Report:
    return Report(attempt["progressUrl"], address[TOKEN_HEADER], {"state": state, "note": note})


def _call(attempt: dict[str, Any], headers: Any) -> str:
    """Return the arguments of a step, which tell the members of a group apart."""
    text = f": {headers.get('argsrepr')} {headers.get('kwargsrepr')}"
    return text[:ERROR_CHARS].encode(errors="replace").decode().replace("\0", "") if "step" in attempt else ""


def _names_of_classes(error: BaseException) -> set[str]:
    """Return the names by which `non_retryable` can mean an exception."""
    classes = type(error).__mro__
    return {name for cls in classes for name in (cls.__name__, f"{cls.__module__}.{cls.__qualname__}")}


def _address(task_id: Any, headers: dict[str, Any] | None) -> dict[str, Any] | None:
    """Return the headers of the task that a run waits for, with its `id`; None if the message belongs to no run.

    A task may pass its headers on to another one, which must not report in its place.
    """
    from .steps import ATTEMPT_HEADER, attempt_of

    headers = headers or {}
    has_token = all(isinstance(headers.get(name), str) for name in (URL_HEADER, TOKEN_HEADER))
    if has_token and (ATTEMPT_HEADER not in headers or attempt_of(task_id, headers)):
        names = (URL_HEADER, TOKEN_HEADER, RESULT_HEADER, ATTEMPT_HEADER)
        return {"id": task_id, **{name: headers[name] for name in names if headers.get(name)}}
    replaced: dict[str, Any] | None = headers.get(REPLACED_HEADER)
    return replaced if replaced and replaced.get("carrier", task_id) == task_id else None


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
    """Return the fields of a report for a value, in the form of `tocsin.workflows.celery_canvas.celery_values`."""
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
