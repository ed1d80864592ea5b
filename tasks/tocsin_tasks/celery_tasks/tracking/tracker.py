"""Receiver of Celery's signals, which reports what happens to the tasks that a run waits for.

The hook serves the whole process. A spawned pool process has only a copy of the app's configuration, and gets the
hook through the setting `include`.

The report of a start is also a question: a task whose run was cancelled, has timed out or has another copy does not
begin. Without a response a first copy begins, so that an outage of tocsin's API stops no work.

In a step of a workflow, the report of a success has what Celery would send next (`steps`). The task of a job that
replaces itself gives its ID to the last task of the replacement. The tasks before that one carry the headers in
REPLACED_HEADER, and their success is not reported.

Weakness: nothing is reported for the task of a job that expires in a RabbitMQ queue, since the broker drops it.
"""

from __future__ import annotations

import logging
import os
import sys
from collections.abc import Callable
from contextlib import nullcontext, suppress
from functools import partial
from typing import Any
from uuid import uuid4
from weakref import WeakValueDictionary

from celery import Celery, Task, current_app, current_task, signals, states
from celery.app import trace
from celery.app.task import Context
from celery.exceptions import Ignore, Reject, TaskRevokedError

from . import outcomes, recording, steps
from .delayed import seconds_until
from .headers import REPLACED_HEADER, Attempt, attempt_of, current_attempt, read_attempt
from .heartbeats import Heartbeats
from .recording import replace_method
from .reporter import Reporter
from .reports import ACCEPTED, REFUSED

_RECEIPT_KEY = "tocsin-receipt"  # in a request on its way from the main process to the pool

logger = logging.getLogger(__package__)


class Tracker:
    """Hook of one process."""

    # For the code of workflows, which does not know the package of the hook.
    record = staticmethod(recording.record)
    broker_address = staticmethod(recording.broker_address)

    def __init__(self) -> None:
        self._reporter = Reporter()
        self._heartbeats = Heartbeats()
        self._received: WeakValueDictionary[str, Attempt] = WeakValueDictionary()  # by task ID

    def connect(self) -> None:
        """Connect to Celery's signals, in this process and in its forks."""
        # Celery has no signal that can keep a task from running.
        for module in filter(None, (trace, sys.modules.get("celery.worker.consumer.consumer"))):
            replace_method(module, "build_tracer", self._build_tracer)
        signals.task_unknown.connect(self.unknown, weak=False)
        signals.before_task_publish.connect(self.publishing, weak=False)
        signals.after_task_publish.connect(self.published, weak=False)
        signals.task_received.connect(self.received, weak=False)
        signals.task_success.connect(self.succeeded, weak=False)
        signals.task_failure.connect(self.failed, weak=False)
        signals.task_revoked.connect(self.revoked, weak=False)
        signals.task_postrun.connect(self.returned, weak=False)
        signals.worker_init.connect(self.prepare_worker, weak=False)
        signals.worker_process_init.connect(self.prepare_pool_process, weak=False)
        signals.worker_process_shutdown.connect(self._reporter.flush, weak=False)
        signals.worker_shutdown.connect(self._reporter.flush, weak=False)

    def prepare_worker(self, sender: Any, **_: Any) -> None:
        """Add the hook's tasks. Only workers get them, so that django-celery-beat's admin does not list them."""
        if recording.name_of(sender.app):
            steps.add_tasks(sender.app)
            sender.app.conf.include = (*sender.app.conf.include, __name__)

    def prepare_pool_process(self, sender: Any = None, **_: Any) -> None:
        """Give the app of a spawned process what a forked process inherits."""
        app = current_app.tasks["celery.accumulate"].app  # not the proxy
        if steps.CHORD_TASK not in app.tasks:
            app._tocsin_tracker = self
            for task in steps.add_tasks(app):
                task.__trace__ = trace.build_tracer(task.name, task, app.loader, sender, app=app)

    def _build_tracer(
        self, build: Callable[..., Any], name: str, task: Any, *args: Any, **options: Any
    ) -> Any:
        if options.get("eager"):
            return build(name, task, *args, **options)
        steps.prepare(task)
        return partial(self._trace, task, build(name, task, *args, **options))

    def _trace(
        self, task: Any, tracer: Callable[..., Any], task_id: str, args: Any, kwargs: Any, request: Any = None
    ) -> Any:
        """Execute a task with Celery's tracer, unless its run no longer wants it."""
        if (attempt := read_attempt(request or {})) is None:
            return tracer(task_id, args, kwargs, request)
        attempt.holder, attempt.has_lease, self._reporter.main_folder = request.pop(
            _RECEIPT_KEY, ("", False, None)
        )
        if (verdict := self._ask_to_start(attempt, request.get("hostname"))) != ACCEPTED:
            context = Context(request, args=args, kwargs=kwargs, tocsin_is_discarded=True)
            return _discard(task, context, is_revoked=verdict == REFUSED)
        with attempt.entered(), steps.Step(task).entered() if attempt.is_step else nullcontext():
            return tracer(task_id, args, kwargs, request)

    def _ask_to_start(self, attempt: Attempt, hostname: str) -> str | None:
        if not attempt.facts or not attempt.is_awaited:
            return ACCEPTED
        report = attempt.state_report("starting", f"started on {hostname}")
        if attempt.facts.get("isRepeated") and not attempt.sequence:
            report.send_after_others()
        elif not self._reporter.ask(report):
            self._reporter.defer(attempt.state_report("running", f"started on {hostname}"))
            return ACCEPTED
        return report.verdict

    def received(self, sender: Any = None, request: Any = None, **_: Any) -> None:
        """Begin the heartbeats of a task, and remember its attempt in case its process dies."""
        from celery.concurrency.prefork import TaskPool

        if (attempt := read_attempt(request.request_dict)) is None:
            return
        if earlier := self._received.get(attempt.task_id):
            earlier.later_copy = attempt
        self._received[attempt.task_id] = request.tocsin_attempt = attempt
        is_prefork = isinstance(sender.pool, TaskPool)
        # After the last attempt only the broker can deliver an unacknowledged message again, which takes its time.
        is_repeatable = attempt.facts.get("hasMoreAttempts", False)
        attempt.holder = uuid4().hex
        attempt.has_lease = (
            is_prefork and attempt.is_awaited and (is_repeatable or not request.task.acks_late)
        )
        folder = self._reporter.open_folder() if is_prefork else None
        request.request_dict[_RECEIPT_KEY] = (attempt.holder, attempt.has_lease, folder)
        if attempt.facts:
            has_lease = is_prefork and is_repeatable and attempt.is_step
            self._heartbeats.add(attempt, request, sender, has_lease_while_waiting=has_lease)

    def publishing(self, headers: Any = None, body: Any = None, **_: Any) -> None:
        """Pass the attempt on to the message of a retry, or of a replacement."""
        task_id = str((headers or {}).get("id"))
        if (attempt := self._publishing_attempt(task_id)) is None or not headers:
            return
        is_retry = attempt.is_retried_by(headers)
        if not is_retry and (attempt.is_step or not current_task):
            return
        own_headers = (
            attempt.retry_headers(headers.get("retries", 0)) if is_retry else attempt.replacement_headers()
        )
        if task_id == attempt.awaited_id:
            headers.update(own_headers)
        elif _mentions(body, attempt.awaited_id):
            headers[REPLACED_HEADER] = {**own_headers, "id": attempt.awaited_id, "carrier": task_id}
        else:
            return
        attempt.next_task_id = task_id

    def published(self, headers: Any = None, **_: Any) -> None:
        """Report that the broker has the next message of the attempt. Until then the task counts as running."""
        task_id = str((headers or {}).get("id"))
        if (attempt := self._publishing_attempt(task_id)) is None:
            return
        attempt.published += 1
        if attempt.next_task_id != task_id:
            return
        is_retry = attempt.is_retried_by(headers)
        note = f"waits for its retry {headers['retries']}" if is_retry else "waits for its replacement"
        delay = max(seconds_until(headers["eta"]), 0) if headers.get("eta") else 0
        # With the next number, a second delivery of the present message is a duplicate.
        self._report_queued(attempt, note, delaySec=delay, sequence=attempt.sequence + attempt.is_awaited)

    def _publishing_attempt(self, task_id: str) -> Attempt | None:
        # The main process can retry a task whose process has died.
        return attempt_of(current_task.request) if current_task else self._received.get(task_id)

    def _report_queued(self, attempt: Attempt, note: str, **fields: Any) -> None:
        if attempt.facts and not attempt.is_continued:
            self._reporter.send(attempt.state_report("queued", note, hasLease=False, **fields))
        attempt.is_continued = True

    def unknown(self, sender: Any = None, message: Any = None, name: str = "", **_: Any) -> None:
        """Report a task that the worker does not have."""
        if attempt := read_attempt(message.headers or {}):
            error = f"NotRegistered: the Celery worker {sender.hostname} has no task {name}"
            self._report_outcome(attempt, outcomes.failure(error, retry=True))

    def succeeded(self, sender: Any = None, result: Any = None, **_: Any) -> None:
        """Report a success. Only the workflow of a group's member waits for other tasks as well."""
        if (attempt := _traced_attempt(sender.request.id)) and attempt.is_awaited:
            outcome = outcomes.of_result(attempt, sender, result)
            self._report_outcome(attempt, outcome, is_urgent=not sender.request.group)

    def failed(self, task_id: str = "", exception: Any = None, einfo: Any = None, **_: Any) -> None:
        """Report that the task raised, has no retries left, or lost its process."""
        attempt = _traced_attempt(task_id) or self._received.get(task_id)
        if attempt and not isinstance(exception, Reject):  # `returned` has reported that
            self._report_outcome(attempt, outcomes.of_exception(attempt, exception, einfo))

    def returned(
        self, sender: Any = None, task_id: str = "", retval: Any = None, state: str = "", **_: Any
    ) -> None:
        """Report a task that has ended without Celery's signal of a success or a failure."""
        if (attempt := _traced_attempt(task_id)) is None or attempt.is_reported:
            return
        if state == states.REJECTED and retval.requeue:
            self._report_queued(attempt, "rejected and queued again")
        elif state == states.REJECTED:
            self._report_outcome(attempt, outcomes.of_exception(attempt, retval, None))
        elif state == states.IGNORED and getattr(recording.current.get(), "is_replaced", False):
            self.succeeded(sender)
        elif state == states.IGNORED and not attempt.is_continued:
            error = "the task raised Ignore, so it has no result"
            self._report_outcome(attempt, outcomes.of_state(attempt, state, error))
        elif state == states.SUCCESS and attempt.is_awaited:  # a handler such as `on_success` has raised
            if getattr(recording.current.get(), "is_complete", True):
                self.succeeded(sender, retval)
                return
            error = f"the task has returned, but Celery has then raised {sys.exc_info()[1]!r}"
            self._report_outcome(attempt, outcomes.failure(error, retry=False))

    def revoked(self, request: Any = None, expired: bool = False, **_: Any) -> None:
        """Report a revoked or expired task."""
        if not getattr(request, "tocsin_is_discarded", False) and (attempt := attempt_of(request)):
            error = "the task expired before it began" if expired else "the task was revoked"
            self._report_outcome(attempt, outcomes.of_state(attempt, states.REVOKED, error))

    def _report_outcome(self, attempt: Attempt, body: dict[str, Any], *, is_urgent: bool = True) -> None:
        """Report the end of a task, unless it has sent its retry, as `retry(throw=False)` does before it returns."""
        if not (attempt.is_reported or attempt.is_continued):
            attempt.is_reported = True
            self._reporter.send(attempt.report(body), is_urgent=is_urgent)


def _traced_attempt(task_id: Any) -> Attempt | None:
    """Return the attempt that this thread executes, unless the ID is that of a task which it calls eagerly."""
    attempt = current_attempt.get()
    return attempt if attempt and attempt.task_id == str(task_id) else None


def _discard(task: Any, request: Any, *, is_revoked: bool) -> Any:
    """Drop a task before it begins, and return what Celery's tracer returns for an ignored one."""
    logger.info("task_discarded task=%s id=%s: its run no longer waits for it", task.name, request.id)
    if is_revoked:
        # Celery would report an error of the result backend as a failure of the task.
        with suppress(Exception):
            _revoke(task, request)
        if type(task).apply_async is not Task.apply_async:
            _release_locks(task, request)
    try:
        raise Ignore
    except Ignore as error:
        return trace.trace_ok_t(
            trace.ExceptionInfo(internal=True), trace.TraceInfo(states.IGNORED, error), None, None
        )


def _revoke(task: Any, request: Any) -> None:
    """Mark a task as revoked, unless another copy has begun."""
    with suppress(NotImplementedError):  # no result backend
        if task.backend.get_state(request.id) not in (states.PENDING, states.RETRY):
            return
    task.backend.mark_as_revoked(request.id, "revoked", request=request, store_result=not task.ignore_result)
    signals.task_revoked.send(task, request=request, terminated=False, signum=None, expired=False)


def _release_locks(task: Any, request: Any) -> None:
    """Free what the `apply_async` of a class has taken.

    `on_failure` is not called, because another attempt may have succeeded.
    """
    error = TaskRevokedError("its run no longer waits for it")
    task.request_stack.push(request)
    try:
        if hasattr(task, "singleton_config"):  # celery-singleton has no `after_return`
            task.release_lock(task_args=request.args, task_kwargs=request.kwargs)
        task.after_return(states.REVOKED, error, request.id, request.args, request.kwargs, None)
    except Exception:
        logger.exception("task_handler_failed task=%s id=%s", task.name, request.id)
    finally:
        task.request_stack.pop()


def _mentions(value: Any, task_id: str) -> bool:
    """Return whether the body of a message contains a signature with this ID."""
    if isinstance(value, dict):
        options = value.get("options")
        if "task" in value and isinstance(options, dict) and options.get("task_id") == task_id:
            return True
        value = list(value.values())
    return isinstance(value, (list, tuple)) and any(_mentions(item, task_id) for item in value)


def install() -> Any:
    """Connect the tracker of this process and return it: only one, even with the hook from two packages."""
    if not hasattr(Celery, "_tocsin_process_tracker"):
        Celery._tocsin_process_tracker = Tracker()
        Celery._tocsin_process_tracker.connect()
    return Celery._tocsin_process_tracker


if os.environ.get("FORKED_BY_MULTIPROCESSING"):  # Celery sets this for a spawned pool process
    install()
