"""Runner of activities, which are the team's own functions.

Async functions share an event loop in a separate thread, and sync functions run in a thread pool, so blocking code
delays neither heartbeats nor other runs. Any exception is a failed attempt, subject to the activity's retry policy.
Heartbeat details are stored for the next attempt, at most every DETAILS_SECONDS and when the attempt fails.
Activities that this worker does not have are passed on to another worker.

Weakness: a sync function cannot be stopped. After its timeout its thread continues until its next heartbeat, or to
its end.
"""

from __future__ import annotations

import asyncio
import inspect
import json
from collections.abc import Callable
from dataclasses import dataclass
from functools import cache, wraps
from math import inf
from typing import Any

from msgspec.structs import replace
from sqlalchemy import Connection

from tocsin import clock, crash_points
from tocsin.config.settings import Settings
from tocsin.errors import ConflictError, NotFoundError, ShardUnavailableError, TocsinError
from tocsin.ids import RunKey
from tocsin.model.status import Reason
from tocsin.store.runs.attempt import Output
from tocsin.store.shards import ShardMap, transactions
from tocsin.store.workflows import lookup, messages
from tocsin.workflows import codec, data, definitions
from tocsin.workflows.activity_context import ActivityCancelled, ActivityContext, ActivityInfo, running
from tocsin.workflows.codec import Values, each
from tocsin.workflows.definitions import Activity
from tocsin.workflows.errors import OutsideError, PermanentError, describe
from tocsin_tasks.execution.attempts import Attempt
from tocsin_tasks.execution.execution import Runner
from tocsin_tasks.execution.outcome import Outcome, failed, passed_on
from tocsin_tasks.workflows.journal import Journal
from tocsin_tasks.workflows.side_thread import SideThread

DETAILS_SECONDS = 1.0


class _RaisedError(Exception):
    """Carrier of an exception between threads: futures do not transport `StopIteration` and `SystemExit`."""

    def __init__(self, error: BaseException) -> None:
        self.error = error


class _Heartbeats:
    """Heartbeats of one attempt. `beat` is called in the activity's thread."""

    def __init__(self, attempt: Attempt, journal: Journal, values: Values) -> None:
        self._attempt, self._journal, self._values = attempt, journal, values
        attempt.details = self._stored_details = values.open(attempt.claimed.task["activity"].get("details"))
        self._last = clock.monotonic()

    def beat(self, details: Any) -> None:
        """Record a heartbeat. Raises ActivityCancelled if the attempt was stopped."""
        self._last = clock.monotonic()
        if details is not None:
            self._attempt.details = details
        if self._attempt.stopped is not None or self._attempt.result is not None:
            raise ActivityCancelled("the result of this activity is no longer needed")

    async def store_details(self) -> None:
        """Store the last details if they have changed and the attempt has its own run."""
        details = self._attempt.details
        if details != self._stored_details and self._attempt.slots is not None:
            try:
                await self._journal.store_details(self._attempt.claimed.lease, self._values.seal(details))
            except ShardUnavailableError:
                return  # the next call tries again
            self._stored_details = details

    def remaining(self, limit: float | None) -> float:
        """Return the seconds until the heartbeat timeout."""
        return inf if limit is None else self._last + limit - clock.monotonic()


class ActivityRunner(Runner):
    """Runner of activities, used on the executor's loop."""

    def __init__(self, settings: Settings) -> None:
        # The workflow runner shares the journals and the codec.
        self.journals = {shard: Journal(shard) for shard in settings.shards.shards}
        self.values = codec.load(settings.workflow_codec, strict=True)
        self._limit, self._shards = settings.output_limit, settings.shards
        self._thread = SideThread("activities", settings.workflow_slots)

    async def run(self, attempt: Attempt) -> Outcome:
        """Call the function and return its result, or pass the activity on if this worker does not have it."""
        try:
            activity = definitions.find(definitions.activities, attempt.claimed.task["activity"]["name"])
        except OutsideError as error:
            return passed_on(attempt.claimed, str(error))
        task = each(attempt.claimed.task["activity"], self.values.open)
        journal = self.journals[self._shards.shard_of(attempt.key.partition)]
        heartbeats = _Heartbeats(attempt, journal, self.values)
        crash_points.point("activity-begun")
        outcome = await self._outcome(attempt, activity, task, heartbeats)
        if outcome.failure is not None:
            await heartbeats.store_details()
        return outcome

    async def _outcome(
        self, attempt: Attempt, activity: Activity[..., Any], task: dict[str, Any], heartbeats: _Heartbeats
    ) -> Outcome:
        try:
            work = self._start(attempt, activity, task, heartbeats)
            if timeout := await _wait(work, attempt, heartbeats, task.get("heartbeatSec")):
                return failed(Reason.TIMEOUT, timeout)
            crash_points.point("activity-returned")
            result = json.dumps(self.values.seal(work.result())).encode()
        except _RaisedError as raised:
            reason = Reason.PERMANENT if isinstance(raised.error, PermanentError) else Reason.RAISED
            return replace(failed(reason, describe(raised.error)), output=self._details(raised.error))
        except PermanentError as error:  # a result that is not JSON
            return failed(Reason.PERMANENT, describe(error))
        except TocsinError as error:
            return failed(Reason.BAD_TASK, str(error))
        except Exception as error:
            return failed(Reason.RAISED, describe(error))
        if len(result) > self._limit:
            message = f"its result has {len(result)} bytes, more than TOCSIN_OUTPUT_LIMIT ({self._limit})"
            return failed(Reason.PERMANENT, message)
        return Outcome(output=_output(result))

    def _details(self, error: BaseException) -> Output | None:
        """Return the attribute `details` of an exception, for the workflow; None if missing or too long."""
        details = data.details_of(error)
        if details is None:
            return None
        content = json.dumps(self.values.seal(details)).encode()
        return _output(content) if len(content) <= self._limit else None

    def _start(
        self, attempt: Attempt, activity: Activity[..., Any], task: dict[str, Any], heartbeats: _Heartbeats
    ) -> asyncio.Future[Any]:
        number = attempt.claimed.lease.attempt - attempt.claimed.past_attempts
        info = ActivityInfo(
            run_id=task.get("runId") or str(attempt.key), attempt=number, details=task.get("details")
        )
        messenger = TeamMessenger(self._shards, attempt.claimed.namespace, self.values)

        async def call() -> Any:
            running.set(ActivityContext(info, heartbeats.beat, messenger))
            return await activity.execute(task, _carrying(activity.function))

        return self._thread.start(call)

    async def close(self) -> None:
        """End the event loop of the async functions, and close the connections."""
        self._thread.close()
        for journal in self.journals.values():
            await journal.close()


def _output(content: bytes) -> Output:
    return Output(content=content, content_type="application/json", size=len(content), truncated=False)


@cache
def _carrying(function: Callable[..., Any]) -> Callable[..., Any]:
    """Return the function with its exceptions wrapped in `_RaisedError`, except when a coroutine is cancelled."""
    if inspect.iscoroutinefunction(function):

        @wraps(function)
        async def call(*args: Any, **kwargs: Any) -> Any:
            try:
                return await function(*args, **kwargs)
            except asyncio.CancelledError:
                raise
            except BaseException as error:
                raise _RaisedError(_original(error)) from error
    else:

        @wraps(function)
        def call(*args: Any, **kwargs: Any) -> Any:
            try:
                return function(*args, **kwargs)
            except BaseException as error:
                raise _RaisedError(error) from error

    return call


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
            await asyncio.wait({work}, timeout=timeout)
            await heartbeats.store_details()
    finally:
        work.cancel()
    return ""


@dataclass(frozen=True, slots=True)
class TeamMessenger:
    """Sender of signals and cancellations to workflows of the same team; used in the thread of an activity."""

    shards: ShardMap
    namespace: str
    values: Values

    def signal(self, workflow_id: str, name: str, args: list[Any], kwargs: dict[str, Any]) -> None:
        """Send a signal. Raises PermanentError if the workflow is unknown or has ended."""
        sealed = each({"args": args, "kwargs": kwargs}, self.values.seal)
        self._send(
            workflow_id, lambda conn, key: messages.signal(conn, key, name, sealed["args"], sealed["kwargs"])
        )

    def cancel(self, workflow_id: str, reason: str) -> None:
        """Request cancellation of a workflow. Raises PermanentError like `signal`."""
        self._send(workflow_id, lambda conn, key: messages.cancel(conn, key, reason))

    def _send(self, workflow_id: str, send: Callable[[Connection, RunKey], None]) -> None:
        partition = lookup.partition_of(workflow_id, self.namespace)
        try:
            transactions.run(
                self.shards.shard_of(partition),
                lambda conn: send(conn, lookup.run_of(conn, workflow_id, self.namespace)),
                partition,
            )
        except (NotFoundError, ConflictError) as error:
            raise PermanentError(str(error)) from error
