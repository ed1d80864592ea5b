"""Runner of Celery tasks: sends the message that the team's own app would send.

With TOCSIN_CELERY_APP the app is imported and finalized with its modules; within `celery beat` it is the app of that
process. A task that it has is sent by its own `apply_async`, so queue, priority, serializer and its other options
count; any other task is sent by name through the app's routes. The job of an entry in the app's `beat_schedule`, or
of a row of django-celery-beat, is sent as celery beat does (`beat_entries`). Without the team's app a plain one sends
to the job's queue, else to `celery`. A task of an app that this process lacks is passed on (`app_directory`).

The run succeeds when the broker has the message. The task ID is the run ID or derived from it, so a repeated attempt
is the same task. On RabbitMQ each message is confirmed. Only errors of the broker are retried: an exception of the
app's code ends the run. The calls block, so threads make them (`batches`). Within `celery beat` it is one thread,
with beat's context variables: the app's code there has never had to be thread-safe.

With `completion: callback` the message has the run's address and one-time token (`tracker`), and the run waits for
the report, as after an HTTP call that was answered with 202 (`tocsin.store.attempts.callbacks`).

The step of a canvas is sent as Celery has built it (`stored_messages`). A task whose reports are missing is sent
again only after an `inquiry`.

Weaknesses: without a callback the message is not tracked beyond the broker. Every reader of the team's broker can
report. The tasks that a dead worker has sent but not recorded are sent again.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Coroutine, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import AbstractContextManager, suppress
from contextvars import Context
from dataclasses import dataclass, field
from datetime import datetime
from functools import partial
from threading import Lock
from typing import Any
from uuid import NAMESPACE_URL, uuid5

from celery import Celery, Task
from celery.app.utils import find_app
from celery.result import AsyncResult
from kombu.exceptions import EncodeError

from tocsin import clock
from tocsin.config import topology
from tocsin.config.settings import Settings
from tocsin.errors import InvalidError, Problem
from tocsin.model.delivery import INQUIRY_SECONDS
from tocsin.model.status import Reason
from tocsin.model.tasks.celery_task import (
    MISSED_IN_OUTAGE,
    NOT_TAKEN,
    ROW_JOB,
    ROW_NAME,
    CeleryTask,
    is_step_of_canvas,
)
from tocsin.runtime.green_threads import refuse_green_threads
from tocsin.store.attempts.records import Claimed
from tocsin_tasks.celery_tasks.app_directory import AppDirectory, ForeignAppError, OtherWorkerError
from tocsin_tasks.celery_tasks.attempt_headers import AttemptHeaders
from tocsin_tasks.celery_tasks.batches import Batch, Batches
from tocsin_tasks.celery_tasks.beat_entries import BeatEntries, celery_schedule, expiry
from tocsin_tasks.celery_tasks.current_rows import CurrentRows, WithdrawnError, renew_connections
from tocsin_tasks.celery_tasks.inquiry import (
    OUTAGE_INTERVAL,
    Inquirer,
    NoEvidenceError,
    StepMessages,
    postponed,
)
from tocsin_tasks.celery_tasks.missed_times import MissedTimes
from tocsin_tasks.celery_tasks.producers import (
    BrokerError,
    BrokerOutageError,
    InvalidMessageError,
    PipelinedProducer,
)
from tocsin_tasks.celery_tasks.signature_task import SignatureTask, read_task
from tocsin_tasks.celery_tasks.stored_messages import StoredStep
from tocsin_tasks.celery_tasks.tracking.reporter import RETRY_SECONDS
from tocsin_tasks.celery_tasks.windows import Window
from tocsin_tasks.execution.attempts import Attempt
from tocsin_tasks.execution.outcome import (
    AwaitCallback,
    Cancelled,
    Outcome,
    Resume,
    Succeeded,
    failed,
    passed_on,
)
from tocsin_tasks.execution.runner import Runner
from tocsin_tasks.own_broker import OwnBrokerApp

log = logging.getLogger(__name__)
_THREADS = 4
_FAILING = 5.0  # seconds of failed sendings after which the worker is not ready
_REGISTRATION_INTERVAL, _REGISTRATION_RETRY = 600.0, 10.0  # seconds
_NEEDS_APP = "only its Celery app knows the queue of {}: start a worker with TOCSIN_CELERY_APP"
_NEEDS_BROKER = "the Celery app {!r} uses another broker: start a worker with that app in TOCSIN_CELERY_APP"
_NEEDS_ANY_BROKER = "this worker has no broker for {}: start a worker with TOCSIN_CELERY_APP"
_FORGET = 60.0  # seconds after the last failed sending


class _MissedTimeError(Exception):
    """A scheduled time that the catch-up rule of its job leaves out."""


class _AppError(Exception):
    """Exception of the app's code while it sends a task, which is the cause of this one."""


@dataclass(frozen=True, slots=True, kw_only=True)
class BeatProcess:
    """App of the `celery beat` that contains the worker, and the context variables of its thread."""

    name: str  # in the labels of its jobs
    app: Celery | None  # None: TOCSIN_CELERY_APP names the one that sends
    context: Context
    windows: dict[str, Window] = field(default_factory=dict)  # of its present runner, by shard


class CeleryRunner(Runner):
    """Shared by all attempts of a process."""

    def __init__(self, settings: Settings, beat: BeatProcess | None = None) -> None:
        self._settings = settings
        self._team_app = beat.app if beat else None
        self._beat = beat
        self._directory = AppDirectory(settings)
        threads = 1 if self._team_app else _THREADS
        self._threads = ThreadPoolExecutor(threads, thread_name_prefix="celery-send")
        self._context = beat.context.copy() if beat and beat.app else None
        self._batches = Batches(self._submit, threads)
        self._windows = beat.windows if beat else {}
        self._windows |= {shard.name: Window() for shard in settings.shards.shards}
        self._rows = CurrentRows(self._batches.next_jobs)
        self._loading = Lock()
        self._app: Celery | None = None
        self._import_error = ""
        self._entries: BeatEntries | None = None
        self._missed = MissedTimes()
        # First time, last time, error; since the last success.
        self._failed: tuple[float, float, str] | None = None
        self._headers = AttemptHeaders(settings)
        self._inquirer = Inquirer(self._headers.api, settings)

    def loops(self) -> Sequence[Coroutine[Any, Any, None]]:
        """Return the loop that registers the team's app, if this process has one."""
        return [self._register_forever()] if self._team_app or self._settings.celery_app else []

    async def _register_forever(self) -> None:
        while True:
            try:
                app, _ = await self._in_thread(self._loaded)
                tasks = await asyncio.to_thread(self._directory.register, self._name_of(app))
            except Exception as error:  # of the database, or of the app's modules
                log.warning("celery_app_registration_failed error=%s", " ".join(str(error).split()))
                await asyncio.sleep(_REGISTRATION_RETRY)
            else:
                log.info("celery_app_registered app=%s tasks=%d", self._name_of(app), tasks)
                await asyncio.sleep(_REGISTRATION_INTERVAL)

    def _name_of(self, app: Celery) -> str:
        return self._beat.name if self._beat else app.main or "celery"

    def _submit[T](self, function: Callable[[], T]) -> Future[T]:
        return self._threads.submit(
            function if self._context is None else partial(self._context.run, function)
        )

    def _in_thread[T](self, function: Callable[[], T]) -> asyncio.Future[T]:
        return asyncio.wrap_future(self._submit(function))

    def problems(self) -> list[str]:
        """Return that the Celery app cannot be imported, or that its broker has taken no messages for seconds."""
        if self._app is None and self._import_error:
            return [self._import_error]
        first, last, error = self._failed or (0.0, 0.0, "")
        if last - first < _FAILING or clock.monotonic() - last > _FORGET:
            return []
        return [f"the broker of the Celery app takes no tasks: {error}"]

    async def close(self) -> None:
        """End the threads and the connections."""
        self._threads.shutdown(wait=False, cancel_futures=True)
        self._inquirer.close()
        self._rows.close()

    async def run(self, attempt: Attempt) -> Outcome:
        """Send it. Only a cancellation is raised."""
        claimed = attempt.claimed
        try:
            is_stored = is_step_of_canvas(claimed.task)
            task = StoredStep.model_validate(claimed.task["celery"]) if is_stored else read_task(claimed)
        except ValueError as error:
            return failed(
                Reason.BAD_TASK, f"this worker cannot read the job's Celery task ({type(error).__name__})"
            )
        try:
            if claimed.sent is not None and (outcome := await self._inquire(task, attempt)):
                return outcome
            work, admit = partial(self._send_task, task, attempt), partial(self._admit, attempt)
            outcome = await self._batches.send(
                claimed.job_name, work, attempt.deadline, admit, is_tracked=_is_tracked(task)
            )
        except TimeoutError:
            self._missed.note_failed(claimed, clock.now())
            self._note_failure("timeout")
            return failed(
                Reason.TIMEOUT,
                "the task was not sent within the timeout: the broker or the app's code does not respond",
            )
        except OtherWorkerError as error:
            if error.release is None:
                return passed_on(claimed, str(error))
            return Resume(error=str(error), begun=False, release=error.release)
        except _MissedTimeError:
            return Cancelled(reason=Reason.REPLACED, error=MISSED_IN_OUTAGE)
        except WithdrawnError as error:
            return Cancelled(error=str(error))
        except _AppError as error:
            return _refused_by_app(claimed, error.__cause__)
        except BrokerError as error:
            self._missed.note_failed(claimed, clock.now())
            self._note_failure(str(error))
            log.warning("task_not_sent job=%s error=%s", claimed.job_name, " ".join(str(error).split()))
            return _refused_by_broker(claimed, task, error)
        self._missed.note_sent(claimed, clock.now())
        self._failed = None
        return outcome

    def _admit(self, attempt: Attempt, send: Callable[[], None]) -> None:
        if attempt.slots is None:  # no finisher stores its result
            send()
        else:
            self._windows[self._settings.shards.shard_of(attempt.key.partition).name].enter(attempt, send)

    async def _inquire(self, task: StoredStep | CeleryTask, attempt: Attempt) -> Outcome | None:
        """Return the outcome of a run whose task was sent before; None if this attempt must send the task."""
        claimed = attempt.claimed
        step = None
        if isinstance(task, StoredStep):
            send = partial(self._batches.send, claimed.job_name)
            step = StepMessages(
                send_probe=lambda: send(partial(self._send_probe, task, claimed)),
                send_result=lambda: send(partial(self._publish_step, task, attempt, is_result=True)),
            )
        ask = self._inquirer.inquire if claimed.is_sent else self._inquirer.outcome_in_backend
        attempt.has_effects = False
        try:
            async with asyncio.timeout(INQUIRY_SECONDS):
                app = await self._in_thread(partial(self._app_for, task, claimed))
                outcome = await ask(claimed, app, self._task_id(task, claimed), step)
        except NoEvidenceError as error:
            return postponed(str(error))
        except (BrokerError, ForeignAppError, TimeoutError) as error:
            return postponed(f"its queue cannot be reached: {error!r}")
        attempt.has_effects = True
        return outcome

    def _task_id(self, task: Any, claimed: Claimed) -> str:
        """Return the ID of a step, of a task, or of the task of a beat entry."""
        own_id = task.id if isinstance(task, StoredStep) else getattr(task, "options", {}).get("task_id")
        return own_id or task_id_of(str(claimed.lease.key), self._settings)

    def _note_failure(self, error: str) -> None:
        now = clock.monotonic()
        self._failed = (self._failed[0] if self._failed else now, now, error)

    def _app_for(self, task: StoredStep | CeleryTask, claimed: Claimed) -> Celery:
        """Return the app of this process. Raises OtherWorkerError if the task needs another one."""
        app, _ = self._loaded()
        own_app = self._own_app(app)
        name = task.routed_name if isinstance(task, StoredStep | SignatureTask) else task.name
        if isinstance(task, StoredStep):
            named_app = task.app
            is_routed = task.signature is None
            if own_app is not None and task.app == (app.main or "celery"):  # a beat can have another name
                own_app = task.app
        else:
            named_app = claimed.beat_app
            is_routed = bool(task.queue)
        has_task = own_app is not None and name in app.tasks
        self._directory.check(claimed, own_app, name, app=named_app, has_task=has_task, has_queue=is_routed)
        if own_app is None and not self._settings.has_broker:
            raise OtherWorkerError(_NEEDS_ANY_BROKER.format(name))
        if own_app is None and getattr(task, "needs_app", False) and not is_routed:
            raise OtherWorkerError(_NEEDS_APP.format(name))
        if (
            isinstance(task, StoredStep)
            and task.app not in (None, own_app)
            and not task.is_for_broker_of(app)
        ):
            raise OtherWorkerError(_NEEDS_BROKER.format(task.app))
        return app

    def _send_task(self, task: StoredStep | CeleryTask, attempt: Attempt, batch: Batch) -> Outcome:
        app = self._app_for(task, attempt.claimed)
        if not isinstance(task, StoredStep):
            self._send(task, attempt.claimed, attempt.secret, batch)
            return AwaitCallback(is_tracked=True) if task.completion == "callback" else Succeeded()
        try:
            if task.signature is None:
                return self._publish_step(task, attempt, batch)
            app.set_current()
            renew_connections()
            return Succeeded(output=task.first_messages(app))
        except BrokerError:
            raise
        except Exception as error:
            raise _AppError from error

    def _publish_step(
        self, step: StoredStep, attempt: Attempt, batch: Batch, *, is_result: bool = False
    ) -> Outcome:
        """Send the task of a step, or the task that continues the canvas with its stored result."""
        non_retryable = ("Exception",) if is_result else step.non_retryable
        headers = self._headers.of_step(attempt.claimed, attempt.secret, step.id, non_retryable)
        with self._producer(batch, attempt.claimed) as producer:
            (step.publish_result if is_result else step.publish)(producer, headers)
        return AwaitCallback(is_tracked=True)

    def _send_probe(self, step: StoredStep, claimed: Claimed, batch: Batch) -> bool:
        with self._producer(batch, claimed) as producer:
            producer.confirm()  # so that earlier messages count, and the connection is free
            may_be_queued = step.may_be_queued(producer)
            step.publish_probe(producer, self._headers.of_probe(claimed))
        return may_be_queued

    def _producer(
        self, batch: Batch, claimed: Claimed, *, is_pipelined: bool = True
    ) -> AbstractContextManager[PipelinedProducer]:
        check = partial(self._directory.check_message, claimed.namespace)
        return batch.producer(self._loaded()[0], check, is_pipelined=is_pipelined)

    def _own_app(self, app: Celery) -> str | None:
        return None if self._entries is None else self._name_of(app)

    def _send(self, task: CeleryTask, claimed: Claimed, secret: bytes, batch: Batch) -> None:
        app, entries = self._loaded()
        app.set_current()
        try:
            renew_connections()
            app.backend.on_task_call = _expect_no_result
            entry = self._entry(entries, task, claimed) if entries is not None else None
            if entry is None and task.app_entry:
                raise OtherWorkerError(
                    f"The Celery app of this worker has no entry in beat_schedule for {claimed.job_name}."
                )
            if entry is not None and self._missed.has(claimed, clock.now()):
                raise _MissedTimeError
            task_id = self._task_id(entry or task, claimed)
            is_pipelined = not _has_own_sending(app, entry.task if entry else task.name)
            with self._producer(batch, claimed, is_pipelined=is_pipelined) as producer:
                published = producer.published
                # `retry`: what the broker may have is not written again before it answers.
                common: dict[str, Any] = {
                    "task_id": task_id,
                    "producer": producer,
                    "headers": self._headers.of_job(
                        claimed, secret, task_id, is_tracked=task.completion == "callback"
                    ),
                    "retry": False,
                }
                if entries is not None and entry is not None:
                    result = entries.send(entry, claimed.lease.key.scheduled_at, **common)
                else:
                    # The key of a step has the time at which its workflow began.
                    due_at = clock.now() if claimed.lease.of else claimed.lease.key.scheduled_at
                    result = self._send_by_name(app, task, due_at, **common)
            if task.completion == "callback":
                # The lock of an earlier attempt has the same task ID.
                is_own_lock = claimed.lease.attempt > 1 and producer.published == published
                _check_not_skipped(result, None if is_own_lock else task_id)
        except OtherWorkerError, _MissedTimeError, WithdrawnError, BrokerError:
            raise
        except Exception as error:
            raise _AppError from error

    def _entry(self, entries: BeatEntries, task: CeleryTask, claimed: Claimed) -> Any:
        """Return the entry from which the job was made, as it is now, or None. Raises WithdrawnError."""
        if not claimed.job_name.startswith(ROW_JOB) or ROW_NAME not in task.headers:
            return entries.find(claimed.job_name)
        if not claimed.is_scheduled:  # an operator has started the run
            return entries.of_row(task, None)
        schedule = celery_schedule(claimed.job["schedule"])
        task = self._rows.task_of(claimed.job_name, task, schedule, claimed.lease.key.scheduled_at)
        return entries.of_row(task, schedule)

    def _send_by_name(
        self, app: Celery, task: CeleryTask, scheduled_at: datetime, headers: dict[str, Any], **common: Any
    ) -> Any:
        options: dict[str, Any] = {
            "queue": task.queue,
            "exchange": task.exchange,
            "routing_key": task.routing_key,
            "priority": task.priority,
            "time_limit": task.time_limit_sec,
            "soft_time_limit": task.soft_time_limit_sec,
            "headers": {**headers, **task.headers} or None,
            **expiry(app, task.name, task.expires_at or task.expires_sec, scheduled_at),
            **(task.sending_options(app) if isinstance(task, SignatureTask) else {}),
            **common,
        }
        options = {name: value for name, value in options.items() if value is not None}
        producer = common["producer"]
        if self._entries is None and task.queue and producer.speaks_amqp and producer.has_queue(task.queue):
            options["declare"] = []  # the queue exists, and this plain app does not know its arguments
        registered_task = app.tasks.get(task.name)
        send = (
            registered_task.apply_async if registered_task is not None else partial(app.send_task, task.name)
        )
        return send(list(task.args), dict(task.kwargs), **options)

    def _loaded(self) -> tuple[Celery, BeatEntries | None]:
        """Return the app with its modules, and its entries if it is the team's own. Used by several threads.

        Raises OtherWorkerError if the import fails: the task can be sent after a corrected deployment.
        """
        with self._loading:
            if self._app is None:
                try:
                    app = self._team_app or app_of(self._settings)
                except Exception as error:
                    self._import_error = (
                        f"the worker cannot load its Celery app: {type(error).__name__}: {error}"
                    )
                    raise OtherWorkerError(self._import_error) from error
                self._entries = BeatEntries(app) if self._team_app or self._settings.celery_app else None
                self._directory.set_app(app, is_plain=self._entries is None)
                self._app = app
            return self._app, self._entries


def app_names(settings: Settings, beat: BeatProcess | None) -> set[str]:
    """Return the names under which this process sends the tasks of an app."""
    names = {beat.name} if beat else set()
    if settings.celery_app:
        with suppress(Exception):  # the runner reports it
            names.add(app_of(settings).main or "celery")
    return names


def task_id_of(run_id: str, settings: Settings) -> str:
    """Return the ID of a run's task, which is the same in each attempt."""
    return str(uuid5(NAMESPACE_URL, run_id)) if settings.celery_task_id == "uuid" else run_id


def _has_own_sending(app: Celery, name: str) -> bool:
    """Return whether a task's class overrides `apply_async`, and so must see the broker's errors to free a lock."""
    task = app.tasks.get(name)
    return task is not None and task.__class__.apply_async is not Task.apply_async


def _is_tracked(task: StoredStep | CeleryTask) -> bool:
    return isinstance(task, StoredStep) or task.completion == "callback"


def _refused_by_broker(claimed: Claimed, task: StoredStep | CeleryTask, error: BrokerError) -> Outcome:
    """Return a failure, or let a tracked task wait for the end of an outage without using an attempt."""
    problem = f"{NOT_TAKEN}: {error}"
    if (
        _is_tracked(task)
        and isinstance(error, BrokerOutageError)
        and claimed.passed_on_seconds < RETRY_SECONDS
    ):
        return Resume(error=problem, delay=OUTAGE_INTERVAL)
    return failed(Reason.CONNECTION, problem)


def _check_not_skipped(result: object, sent_id: str | None) -> None:
    """Raise RuntimeError if `apply_async` has returned another task, as a singleton does. No report would come."""
    if isinstance(result, AsyncResult) and (sent_id is None or result.id != sent_id):
        instead = f", because of the task {result.id}" if result.id else ""
        raise RuntimeError(f"its class has skipped it in apply_async{instead}")


def _refused_by_app(claimed: Claimed, error: BaseException | None) -> Outcome:
    """Return a failure that is not retried: celery beat drops such a time as well, and locks rely on that."""
    if isinstance(error, ForeignAppError):
        return failed(Reason.BAD_TASK, str(error))
    if isinstance(error, EncodeError):
        log.error("task_not_sent job=%s error=%s: its arguments cannot be encoded", claimed.job_name, error)
        return failed(Reason.BAD_TASK, f"the arguments cannot be encoded: {error}")
    if isinstance(error, InvalidMessageError):
        log.error("task_not_sent job=%s error=%s: the broker refuses its message", claimed.job_name, error)
        return failed(Reason.BAD_TASK, f"the broker refuses the message: {error}")
    log.error("task_not_sent job=%s error=%r: the app has raised it", claimed.job_name, error, exc_info=error)
    return failed(Reason.PERMANENT, f"the app did not send the task: {type(error).__name__}: {error}")


def _expect_no_result(*_: Any) -> dict[str, Any]:
    """Replace the result backend's preparation of a task: no results are read here, and the backend may be down."""
    return {}


def app_of(settings: Settings) -> Celery:
    """Return the app that sends: the team's own, or a plain one. Raises InvalidError if it cannot be imported."""
    if settings.celery_app:
        try:
            app = find_app(settings.celery_app)
        except (ImportError, AttributeError, ValueError) as error:
            raise InvalidError(
                [
                    Problem(
                        pointer="TOCSIN_CELERY_APP",
                        code="setting",
                        detail=f"the Celery app {settings.celery_app!r} cannot be imported: {error}",
                        fix="name it as `celery -A` takes it, and start the worker where it can be imported",
                    )
                ]
            ) from error
        app.loader.import_default_modules()
        app.finalize()
        refuse_green_threads()
    else:
        app = OwnBrokerApp("tocsin-sender")
        app.conf.update(
            broker_url=[topology.address(url) for url in settings.broker_urls], task_ignore_result=True
        )
        app.conf.broker_transport_options = settings.broker_options
        app.conf.broker_use_ssl = topology.tls_options(settings, settings.broker_urls[0]) or None
    return app
