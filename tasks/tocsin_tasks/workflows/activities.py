"""Runner of activities, which are the team's own functions.

Async functions share an event loop in a separate thread, and sync functions and the codec run in a thread pool, so
blocking code delays neither heartbeats nor other runs. Any exception is logged, and is a failed attempt with a
traceback, subject to the activity's retry policy. Heartbeat details are stored for the next attempt, at most every
DETAILS_SECONDS and when the attempt ends. Activities whose code or codec this worker does not have are passed on to
another worker.

The run of a cancelled activity ends when its function has, so that its workflow and its permit can wait for that.
After a timeout or a drain, a function that can be interrupted gets CLEANUP_SECONDS before its end is reported.

Weakness: a sync function cannot be stopped. After its timeout its thread continues until its next heartbeat, or to
its end; other activities get another thread.
"""

from __future__ import annotations

import asyncio
import dataclasses
import inspect
import logging
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import Future
from contextlib import contextmanager, suppress
from datetime import datetime, timedelta
from functools import partial
from math import inf
from typing import Any

from msgspec.structs import replace

from tocsin import clock
from tocsin.config.settings import Settings
from tocsin.errors import ShardUnavailableError
from tocsin.ids import RunKey, own_run
from tocsin.model.policy import is_unrepeatable
from tocsin.model.status import Reason, RunStatus, Suspension
from tocsin.runtime import crash_points
from tocsin.store.runs.output import Output, result_limit
from tocsin.store.workflows.streams import Chunk, Source
from tocsin.workflows import codec, hooks
from tocsin.workflows.activity_context import ActivityCancelled, ActivityContext, ActivityInfo, running
from tocsin.workflows.catalog import Catalog
from tocsin.workflows.codec import each
from tocsin.workflows.definitions import Activity, run_activity
from tocsin.workflows.errors import (
    CodecError,
    NewerRulesError,
    OutsideError,
    describe,
    is_permanent,
    log_activity_failure,
    traceback_of,
)
from tocsin.workflows.history.events import json_size
from tocsin.workflows.history.payload import Payload
from tocsin.workflows.history.rules import chapter_rules, rules_of_activity
from tocsin.workflows.host import Host, is_async
from tocsin.workflows.team_code.loading import uses_django
from tocsin.workflows.values import data
from tocsin.workflows.values.json_text import output_json
from tocsin_tasks.execution import metrics
from tocsin_tasks.execution.attempts import Attempt, Stop
from tocsin_tasks.execution.outcome import (
    Failed,
    Outcome,
    Resume,
    Succeeded,
    failed,
    passed_on,
    suspended,
)
from tocsin_tasks.execution.runner import Runner
from tocsin_tasks.workflows import local_activities
from tocsin_tasks.workflows.activity_threads import (
    ActivityThreads,
    close_connections,
    ending_forks,
    own_django_thread,
)
from tocsin_tasks.workflows.caller_trace import activity_span
from tocsin_tasks.workflows.journal import Journal
from tocsin_tasks.workflows.messenger import TeamMessenger
from tocsin_tasks.workflows.side_thread import SideThread
from tocsin_tasks.workflows.stream_writer import StreamWriter
from tocsin_tasks.workflows.waiting import wait_for_any

logger = logging.getLogger(__name__)
DETAILS_SECONDS = 1.0
BEAT_SECONDS = 10.0
OUTAGE_SECONDS = 0.5  # pause before a step asks an unavailable shard again
SEAL_DETAILS_SECONDS = 5.0  # longest wait for the codec, during which the attempt's timeouts are not watched
CLEANUP_SECONDS = 10.0  # less than the executor's CLOSE_SECONDS, in which a drain stores the last results
RESUME_DELAY = timedelta(seconds=2)  # in which a stopped worker exits, with the thread of a sync function


class _RaisedError(Exception):
    """Carrier of an exception between threads: futures do not transport `StopIteration` and `SystemExit`."""

    def __init__(self, error: BaseException) -> None:
        self.error = error


class _Heartbeats:
    """Heartbeats of one attempt. `begin` and `beat` are called in the threads of activities."""

    def __init__(
        self, attempt: Attempt, journal_of: Callable[[RunKey], Journal], seal: Callable[[Any], Awaitable[Any]]
    ) -> None:
        self._attempt = attempt
        self._journal_of = journal_of
        self._seal = seal
        self._stored_details: Any = None
        self._last = inf
        self._stored_at = -inf
        self._unstored_beat: datetime | None = None
        self.has_beaten = False

    def begin(self, details: Any) -> None:
        """Start the heartbeat timeout, with the decoded details of the previous attempt."""
        self._stored_details, self._last = details, clock.monotonic()
        self._attempt.details = data.fresh(details)

    def beat(self, details: Any) -> None:
        """Record a heartbeat. Raises ActivityCancelled if the attempt was stopped."""
        self._last, self._unstored_beat, self.has_beaten = clock.monotonic(), clock.now(), True
        if details is not None:
            self._attempt.details = details
        self.raise_if_stopped()

    def raise_if_stopped(self) -> None:
        """Raise ActivityCancelled if the attempt was stopped or has timed out."""
        if self._attempt.stopped is not None or self._attempt.result is not None:
            raise ActivityCancelled("the result of this activity is no longer needed")

    def restart_timeout(self) -> None:
        """Give the function the whole heartbeat timeout again."""
        self._last = clock.monotonic()

    async def store_details(self) -> None:
        """Store the last heartbeat if the attempt has its own run; without new details, every BEAT_SECONDS."""
        details = self._attempt.details
        at = self._unstored_beat
        if at is None or self._attempt.slots is None:
            return
        has_changed = details is not None and details != self._stored_details
        if not has_changed and clock.monotonic() - self._stored_at < BEAT_SECONDS:
            return
        try:
            async with asyncio.timeout(SEAL_DETAILS_SECONDS):
                fields = {"details": await self._seal(details)} if has_changed else {}
        except Exception as error:
            logger.warning(
                "details_not_stored run_id=%s: the codec failed", self._attempt.key, exc_info=error
            )
            return
        with suppress(ShardUnavailableError):
            await self._journal_of(self._attempt.key).store_details(
                self._attempt.claimed.lease, fields | {"heartbeatAt": at.isoformat()}
            )
            self._stored_details, self._stored_at = details, clock.monotonic()
            if self._unstored_beat is at:
                self._unstored_beat = None

    def remaining(self, limit: float | None) -> float:
        """Return the seconds until the heartbeat timeout."""
        return inf if limit is None else min(limit, self._last + limit - clock.monotonic())


class ActivityRunner(Runner):
    """Runner of activities, used on the executor's loop."""

    def __init__(self, settings: Settings, catalog: Catalog, host: Host | None) -> None:
        """`host` is the program that contains the worker, and runs its async activities."""
        self._catalog = catalog
        self._host = host
        self._is_async: dict[str, bool] = {}  # by activity
        # The workflow runner shares the journals and the codec.
        self.journals = {shard: Journal(shard) for shard in settings.shards.shards}
        self.values = codec.load(settings.workflow_codec, strict=True)
        self._limit = result_limit(settings.output_limit)
        self._shards = settings.shards
        self._threads = ActivityThreads(settings.activity_slots)
        self._thread = SideThread("activities", self._threads)

    def needs_thread(self, name: str) -> bool:
        """Return whether an activity may occupy a thread. With Django, an async one has a thread and a connection."""
        if name not in self._is_async and self._catalog.has_activity(name):
            self._is_async[name] = inspect.iscoroutinefunction(self._catalog.activity(name).function)
        return not self._is_async.get(name) or uses_django()

    def _journal_of(self, key: RunKey) -> Journal:
        return self.journals[self._shards.shard_of(key.partition)]

    async def _is_needed(self, attempt: Attempt) -> bool:
        """Return whether the workflow still waits for an activity; retry in an outage until the attempt ends."""
        workflow = attempt.claimed.lease.of
        assert workflow is not None
        while True:
            is_running = attempt.stopped is None and attempt.result is None
            journal = self._journal_of(attempt.key)
            try:
                return await journal.is_needed(
                    attempt.key, workflow, attempt.workflow_token if is_running else None
                )
            except ShardUnavailableError:
                if not is_running:
                    return False
                await asyncio.sleep(OUTAGE_SECONDS)

    async def run(self, attempt: Attempt) -> Outcome:
        """Call the function and return its result, or pass the activity on if this worker cannot execute it."""
        task = attempt.claimed.task["activity"]
        try:
            activity = self._catalog.activity(task["name"])
        except OutsideError as error:
            return passed_on(attempt.claimed, str(error))
        if problems := self.problems():
            return passed_on(attempt.claimed, problems[0])
        heartbeats = _Heartbeats(attempt, self._journal_of, self._seal)
        info = _info(attempt)
        source = Source(activity=info.name, run_id=info.run_id, attempt=info.attempt)
        stream = StreamWriter(
            attempt.claimed.lease.of or attempt.key, source, self._seal_items, self._write_items
        )
        crash_points.point("activity-begun")
        loop = asyncio.get_running_loop()
        began = clock.monotonic()
        call: Future[None] = Future()  # running while the team's function does
        work = self._thread.start(
            partial(self._execute, attempt, activity, heartbeats, info, stream, loop, call)
        )
        try:
            timeout = await _wait(work, attempt, heartbeats, task.get("heartbeatSec"))
            if timeout:
                await _wait_for_cleanup(call, is_async(activity.function))
            outcome = failed(Reason.TIMEOUT, timeout) if timeout else await _outcome(work, stream)
        except asyncio.CancelledError:
            if attempt.stopped is Stop.CANCELLED:
                await _wait_for_return(call, attempt, heartbeats, task.get("heartbeatSec"))
                metrics.activity_ended(activity.name, RunStatus.CANCELLED, clock.monotonic() - began)
            elif attempt.stopped is Stop.DRAIN:
                # The thread of a sync function ends with `tocsin worker`, but continues in a program.
                stops_at_heartbeat = self._host is not None and heartbeats.has_beaten
                await _wait_for_cleanup(call, is_async(activity.function) or stops_at_heartbeat)
            if attempt.stopped is not Stop.DRAIN or not _can_resume(attempt, heartbeats, stream):
                raise
            await stream.flush()
            outcome = suspended(Suspension.DEPLOYMENT, RESUME_DELAY)
        finally:
            call.cancel()  # a blocked loop must not begin the function later
            stream.close()
            local_activities.last_seconds[activity.name] = clock.monotonic() - began
        if isinstance(outcome, Succeeded):
            metrics.activity_ended(activity.name, RunStatus.SUCCEEDED, clock.monotonic() - began)
            return outcome
        if isinstance(outcome, Failed):
            metrics.activity_ended(activity.name, RunStatus.FAILED, clock.monotonic() - began)
        if isinstance(outcome, Failed | Resume):
            await heartbeats.store_details()
        return outcome

    def problems(self) -> list[str]:
        """Return a problem if activities that ignore their timeouts occupy all threads."""
        stuck = "all threads are occupied by activities that did not return after their timeout: restart the worker"
        return [stuck] if self._threads.is_full else []

    def _seal(self, value: Any) -> Awaitable[Any]:
        return self._thread.start(partial(self._with_codec, self.values.seal, value))

    async def _seal_items(self, items: list[Any]) -> list[Any]:
        if not self.values.has_codec:
            return items
        return list(await self._thread.start(partial(self._with_codec, list, map(self.values.seal, items))))

    async def _write_items(self, chunk: Chunk) -> None:
        await self._journal_of(chunk.key).emit(chunk)

    async def _with_codec[T](self, function: Callable[..., T], *args: Any) -> T:
        """Call a function that uses the codec, in a thread if there is one: it may wait for a key service."""
        return await asyncio.to_thread(function, *args) if self.values.has_codec else function(*args)

    async def _execute(
        self,
        attempt: Attempt,
        activity: Activity[..., Any],
        heartbeats: _Heartbeats,
        info: ActivityInfo,
        stream: StreamWriter,
        executor_loop: asyncio.AbstractEventLoop,
        call: Future[None],
    ) -> Outcome:
        """Decode the arguments, call the function and encode its outcome; runs on the loop of the activities."""
        if self._host is not None:
            self._host.apply_context()
        try:
            chapter_rules.set(rules_of_activity(attempt.claimed.task["activity"]))
            task = await self._with_codec(each, attempt.claimed.task["activity"], self.values.open)
        except (CodecError, NewerRulesError) as error:
            return passed_on(attempt.claimed, str(error))
        heartbeats.begin(task.get("details"))
        if "details" in task:
            info = dataclasses.replace(info, details=data.fresh(task["details"]))

        def emit(value: Any, size: int) -> None:
            heartbeats.raise_if_stopped()
            stream.add(value, size)

        def is_needed() -> Future[bool]:
            return asyncio.run_coroutine_threadsafe(self._is_needed(attempt), executor_loop)

        workflow = attempt.claimed.lease.of
        context = ActivityContext(
            info,
            heartbeats.beat,
            TeamMessenger(self._shards, attempt.claimed.namespace, self.values),
            emit,
            variants=task.get("variants", ()),
            is_needed=is_needed,
            child=str(own_run(workflow, task["child"])) if workflow and "child" in task else "",
        )
        running.set(context)
        arguments = attempt.arguments_payload or Payload(task)
        function = _in_scope(activity, attempt, call)
        attempt.arguments_payload = None
        if self._host is not None and is_async(activity.function):
            function = partial(self._host.call, function)
        try:
            if uses_django() and is_async(activity.function):
                async with own_django_thread():
                    result = await run_activity(activity, arguments, function)
            else:
                result = await run_activity(activity, arguments, function)
            attempt.result_payload = result if attempt.slots is None else None
            return await self._with_codec(self._success, result)
        except _RaisedError as raised:
            return await self._with_codec(self._failure, attempt, raised.error)
        except Exception as error:  # of a validator, of the codec, or a result that is not JSON
            _log(activity, attempt, error)
            return await self._with_codec(self._failure, attempt, error)

    def _success(self, result: Payload) -> Outcome:
        value = result.fields["result"]
        if (output := self._output(value, result.texts.get("result"))) is not None:
            return Succeeded(output=output)
        message = (
            f"its result has {json_size(value)} bytes, more than {self._limit}: store the data elsewhere and "
            "return a reference to it"
        )
        return failed(Reason.PERMANENT, message)

    def _failure(self, attempt: Attempt, error: BaseException) -> Outcome:
        """Return the failure with its traceback, and with the exception's attribute `details` for the workflow."""
        non_retryable = attempt.claimed.task["activity"].get("nonRetryable", ())
        outcome = failed(
            Reason.PERMANENT if is_permanent(error, non_retryable) else Reason.RAISED, describe(error)
        )
        mask = attempt.secrets.mask
        details = data.details_of(error)
        try:
            traceback = self.values.seal(traceback_of(error, mask.text if mask else str))
            return replace(
                outcome, traceback=traceback, output=None if details is None else self._output(details)
            )
        except Exception:
            logger.exception("traceback_not_stored run_id=%s: the codec failed", attempt.key)
            return outcome

    def _output(self, value: Any, text: bytes | None = None) -> Output | None:
        """Return a value in its stored form; None if it is too long before the codec."""
        if len(content := output_json(value, text)) > self._limit:
            return None
        content = output_json(self.values.seal(value)) if self.values.has_codec else content
        return Output(content=content, content_type="application/json", size=len(content), truncated=False)

    async def close(self) -> None:
        """End the event loop of the async functions, and close the connections."""
        self._thread.close()
        for journal in self.journals.values():
            await journal.close()


def _can_resume(attempt: Attempt, heartbeats: _Heartbeats, stream: StreamWriter) -> bool:
    """Return whether another worker may call an interrupted activity again as the same attempt."""
    has_heartbeats = heartbeats.has_beaten or "heartbeatSec" in attempt.claimed.task["activity"]
    # Readers of a stream recognise a new beginning by the number of the attempt.
    repeats_items = stream.has_items and attempt.details is None
    return has_heartbeats and not repeats_items and not is_unrepeatable(attempt.claimed.retry_policy)


def _info(attempt: Attempt) -> ActivityInfo:
    claimed = attempt.claimed
    task = claimed.task["activity"]
    return ActivityInfo(
        run_id=task.get("runId") or str(attempt.key),
        attempt=claimed.lease.attempt - claimed.past_attempts,
        name=task["name"],
        workflow_id=task.get("workflowId", claimed.job_name),
        context=dict(task.get("context", ())),
    )


async def _outcome(work: asyncio.Future[Outcome], stream: StreamWriter) -> Outcome:
    """Return the outcome of a function that has ended, once its items are stored."""
    crash_points.point("activity-returned")
    try:
        await stream.flush()
    except Exception as error:
        logger.exception("stream_not_stored")
        return failed(Reason.RAISED, f"its items could not be stored: {describe(error)}")
    exception = work.exception()
    return failed(Reason.RAISED, describe(exception)) if exception else work.result()


def _in_scope(activity: Activity[..., Any], attempt: Attempt, call: Future[None]) -> Callable[..., Any]:
    """Return the activity's function inside `_scope`."""

    def call_sync(*args: Any, **kwargs: Any) -> Any:
        try:
            with ending_forks():
                return activity.function(*args, **kwargs)
        finally:
            close_connections()  # Django keeps caches in the context, which ends with this call

    function = activity.function if inspect.iscoroutinefunction(activity.function) else call_sync
    return hooks.surrounded(function, partial(_scope, activity, attempt, call))


@contextmanager
def _scope(activity: Activity[..., Any], attempt: Attempt, call: Future[None]) -> Iterator[None]:
    """Surround the team's function with span and hooks, in its own thread or task; raise `_RaisedError`."""
    info = running.get().info
    logged = None
    if not call.set_running_or_notify_cancel():
        raise _RaisedError(ActivityCancelled("the activity was cancelled before its start"))
    try:
        with activity_span(info, attempt.claimed.lease), hooks.entered(info):
            try:
                with ending_forks():
                    yield
            except BaseException as error:
                # Inside the hooks, which may set the scope of Sentry.
                _log(activity, attempt, logged := error)
                raise
    except asyncio.CancelledError:
        raise
    except BaseException as error:
        if error is not logged:
            _log(activity, attempt, error)
        raise _RaisedError(_original(error)) from None
    finally:
        call.set_result(None)


def _log(activity: Activity[..., Any], attempt: Attempt, error: BaseException) -> None:
    if not isinstance(error, ActivityCancelled | asyncio.CancelledError):
        log_activity_failure(logger, activity.name, str(attempt.key), attempt.claimed.lease.attempt, error)


def _original(error: BaseException) -> BaseException:
    """Return the original exception: Python converts a StopIteration in a coroutine into a RuntimeError."""
    converted = type(error) is RuntimeError and error.args == ("coroutine raised StopIteration",)
    return error.__cause__ if converted and error.__cause__ is not None else error


async def _wait(
    work: asyncio.Future[Any], attempt: Attempt, heartbeats: _Heartbeats, limit: float | None
) -> str:
    """Wait for the end and store heartbeat details meanwhile; return the error after a timeout, otherwise ''."""
    try:
        while not work.done():
            until_deadline = attempt.deadline - clock.monotonic()
            until_heartbeat_timeout = heartbeats.remaining(limit)
            if until_deadline <= 0:
                return "it did not return in time"
            if until_heartbeat_timeout <= 0:
                return f"no heartbeat for {limit:g} s"
            timeout = min(until_deadline, until_heartbeat_timeout, DETAILS_SECONDS)
            await wait_for_any([work], timeout)
            await heartbeats.store_details()
    finally:
        work.cancel()
    return ""


async def _wait_for_cleanup(call: Future[None], is_interrupted: bool) -> None:
    """Prevent a call that has not begun, or wait for the `finally` blocks of an interrupted one."""
    if not call.cancel() and is_interrupted:
        await wait_for_any([asyncio.wrap_future(call)], CLEANUP_SECONDS)


async def _wait_for_return(
    call: Future[None], attempt: Attempt, heartbeats: _Heartbeats, limit: float | None
) -> None:
    """Keep the run of a cancelled activity running until its function has ended, or one of its timeouts."""
    if call.cancel() or attempt.slots is None:  # it has not begun, or has no run
        return
    heartbeats.restart_timeout()
    returned = asyncio.wrap_future(call)
    while not returned.done():
        if (seconds := min(attempt.deadline - clock.monotonic(), heartbeats.remaining(limit))) <= 0:
            return
        await wait_for_any([returned], seconds)
