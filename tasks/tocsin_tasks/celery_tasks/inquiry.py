"""Search for evidence about a Celery task whose reports are missing. Silence alone never repeats a task.

- While the API takes no reports, silence means nothing. After an outage, Celery's workers get time to report.
- If the result backend shows that the task has ended, the task is not repeated.
- A task that had begun is lost with its worker. If the broker's own copy of it was discarded, it is sent again.
- The step of a canvas that had not begun may wait in its queue. A *probe* follows it through that queue: an expired
  message, which the hook reports and no worker executes. If the probe arrives first, the task's message is lost.
  The task of a job has no such wait, because its timeout includes the queue.

Any report of the task takes the run back meanwhile, and voids the outcome of the inquiry.

Weakness: a Celery worker that alone cannot reach the API for longer than its lease looks dead.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime, timedelta
from math import inf
from typing import Any
from uuid import uuid4

from celery import Celery, states
from celery.backends.base import DisabledBackend
from celery.backends.rpc import RPCBackend

from tocsin import clock
from tocsin.config.settings import Settings
from tocsin.model.policy import Failure
from tocsin.model.status import NOT_STOPPED, Reason
from tocsin.store.attempts.records import Claimed, SentTask
from tocsin.store.runs.output import Output
from tocsin.store.shards import Shard
from tocsin_tasks.celery_tasks.current_rows import renew_connections
from tocsin_tasks.celery_tasks.tracking import outcomes
from tocsin_tasks.celery_tasks.tracking.connections import REQUEST_SECONDS
from tocsin_tasks.celery_tasks.tracking.delayed import utc
from tocsin_tasks.celery_tasks.tracking.reporter import RETRY_SECONDS
from tocsin_tasks.celery_tasks.tracking.reports import RETRY_PAUSE, api_problem
from tocsin_tasks.celery_tasks.tracking.steps import change_marker
from tocsin_tasks.execution.outcome import Failed, Outcome, Resume, Succeeded, failed

REPORT_SECONDS = REQUEST_SECONDS + 2 * RETRY_PAUSE  # in which a live worker reaches an API that is back
OUTAGE_INTERVAL = timedelta(seconds=10)
MIN_PROBE_INTERVAL, MAX_PROBE_INTERVAL = 5.0, 3600.0  # seconds; the interval doubles
SILENT_TIMEOUTS = 2  # further timeouts, for a solo pool, which reports nothing while it executes another task
CLOCK_TOLERANCE = 5.0  # seconds by which a Celery worker's clock may be behind
_ZONE_STEP = timedelta(minutes=15)  # every offset is a multiple
_CHECK_HOOK = "check that all Celery workers call track(app) and can reach tocsin's API"


class NoEvidenceError(Exception):
    """Outage that hides what has happened to a task."""


@dataclass(frozen=True, slots=True, kw_only=True)
class StepMessages:
    """Messages that an inquiry can send to the queue of a step."""

    send_probe: Callable[[], Awaitable[bool]]  # returns whether the queue had any messages
    send_result: Callable[[], Awaitable[Outcome]]


class Inquirer:
    """Inquiries of one process. They have their own threads, so that a silent server delays no task."""

    def __init__(self, api: str, settings: Settings) -> None:
        self._api = api
        self._settings = settings
        self._threads = ThreadPoolExecutor(4, thread_name_prefix="celery-inquiry")
        self._api_checks: dict[Shard, tuple[float, asyncio.Future[str | None]]] = {}

    def close(self) -> None:
        """End the threads."""
        self._threads.shutdown(wait=False, cancel_futures=True)

    async def inquire(
        self, claimed: Claimed, app: Celery, task_id: str, step: StepMessages | None
    ) -> Outcome | None:
        """Return how an attempt continues whose lease has expired; None to send its task. Raises NoEvidenceError."""
        sent = claimed.sent
        assert sent is not None
        may_be_queued = step is not None and not (sent.is_running or sent.is_overtaken)
        may_be_ignored = sent.silence >= SILENT_TIMEOUTS * claimed.timeout
        if step and may_be_queued and await step.send_probe():
            may_be_ignored = False
        try:
            await self._wait_for_reports(claimed)
        except NoEvidenceError:
            if sent.silence < RETRY_SECONDS:  # then the hook has given up as well
                raise
        if outcome := await self.outcome_in_backend(claimed, app, task_id, step):
            return outcome
        if sent.delivery.of_message(sent.token).is_redelivered:
            return None
        if not (step and may_be_queued):
            return _lost(sent)
        if may_be_ignored and not await step.send_probe():
            return _final(f"a Celery worker has taken the task, but reports nothing: {_CHECK_HOOK}")
        delay = timedelta(seconds=min(max(sent.silence, MIN_PROBE_INTERVAL), MAX_PROBE_INTERVAL))
        return Resume(error="the task waits in its queue", delay=delay)

    async def outcome_in_backend(
        self, claimed: Claimed, app: Celery, task_id: str, step: StepMessages | None
    ) -> Outcome | None:
        """Return the outcome if the result backend shows the end of the task. Raises NoEvidenceError."""
        assert claimed.sent is not None
        # All attempts have the same task ID, and so may earlier executions of the run.
        tolerance = CLOCK_TOLERANCE if claimed.lease.attempt == 1 else 0
        run_age = max(claimed.elapsed, claimed.passed_on_seconds)
        attempt_age = claimed.passed_on_seconds
        stored = await self._stored(claimed, app, task_id)
        ended_at = stored.get("date_done")
        age = (claimed.sent.claimed_at - ended_at).total_seconds() if ended_at else inf
        has_hook = claimed.sent.delivery.has_begun
        if stored.get("status") == states.FAILURE and claimed.is_sent and age <= attempt_age + tolerance:
            error = f"the task has failed without a report, as the result backend shows: {stored['result']!r}"
            return failed(Reason.PERMANENT, error) if has_hook or not step else _final(error)
        if stored.get("status") != states.SUCCESS or age > run_age + tolerance:
            return None
        if step is None:
            try:
                return Succeeded(output=_json_output(stored["result"]) if claimed.lease.of else None)
            except (TypeError, ValueError) as problem:
                return _final(f"the task's result is not valid JSON: {problem}")
        cause = "the result backend shows that the task has succeeded, but"
        if not has_hook:
            return _final(
                f"{cause} no report of that has arrived, so the task is not repeated: {_CHECK_HOOK}"
            )
        if (await self._stored(claimed, app, change_marker(task_id))).get("status") == states.SUCCESS:
            return _final(
                f"{cause} its changes to the canvas were lost with its worker, so the task is not repeated"
            )
        return await step.send_result()

    async def _stored(self, claimed: Claimed, app: Celery, task_id: str) -> dict[str, Any]:
        def read() -> dict[str, Any]:
            renew_connections()
            backend = app.backend
            if isinstance(backend, DisabledBackend | RPCBackend):  # RPC results reach only their caller
                return {}
            stored = dict(backend.get_task_meta(task_id, cache=False))
            has_end = stored.get("status") in states.READY_STATES and stored.get("date_done")
            return stored | {"date_done": _instant(backend, stored["date_done"]) if has_end else None}

        try:
            async with asyncio.timeout(REQUEST_SECONDS):
                return await self._in_thread(read)
        except Exception as error:
            if claimed.is_sent and claimed.sent and claimed.sent.silence < RETRY_SECONDS:
                raise NoEvidenceError(f"the result backend cannot be read: {error!r}") from error
            return {}

    async def _wait_for_reports(self, claimed: Claimed) -> None:
        """Return when the API has been available for long enough. Concurrent inquiries share their requests."""
        key = claimed.lease.key
        shard = self._settings.shards.shard_of(key.partition)
        url = f"{self._api}/v1/runs/{key}/complete"
        for _ in range(round(REPORT_SECONDS / RETRY_PAUSE)):
            checked_at, check = self._api_checks.get(shard, (-inf, None))
            if check is None or (check.done() and clock.monotonic() - checked_at >= RETRY_PAUSE):
                check = self._in_thread(lambda: api_problem(url))
                self._api_checks[shard] = clock.monotonic(), check
            if problem := await asyncio.shield(check):
                raise NoEvidenceError(f"the API at {self._api} takes no reports: {problem}")
            await asyncio.sleep(RETRY_PAUSE)

    def _in_thread[T](self, function: Callable[[], T]) -> asyncio.Future[T]:
        return asyncio.get_running_loop().run_in_executor(self._threads, function)


def postponed(problem: str) -> Resume:
    """Return the outcome of an inquiry that an outage has prevented."""
    return Resume(error=f"the state of the task is unknown, because {problem}", delay=OUTAGE_INTERVAL)


def _instant(backend: Any, date_done: datetime | str) -> datetime:
    """Return the instant of a result. Without an offset, the time is in the zone of the app or of its database.

    No setting names that zone for all backends, so a result is stored to measure it.
    """
    if datetime.fromisoformat(str(date_done)).tzinfo is not None:
        return utc(str(date_done))
    sample_id = str(uuid4())
    backend.store_result(sample_id, None, states.SUCCESS)
    offset = utc(str(backend.get_task_meta(sample_id, cache=False)["date_done"])) - clock.now()
    with suppress(NotImplementedError):
        backend.forget(sample_id)
    return utc(str(date_done)) - round(offset / _ZONE_STEP) * _ZONE_STEP


def _lost(sent: SentTask) -> Failed:
    if sent.is_overtaken:
        return failed(
            Reason.TIMEOUT, "the task is lost: a later message of its queue has reached a Celery worker"
        )
    if sent.is_running and sent.delivery.of_message(sent.token).has_lease:
        return failed(Reason.LEASE_EXPIRED, "the task is lost: its Celery worker stopped renewing its lease")
    return failed(Reason.TIMEOUT, f"the target did not call back within the timeout; {NOT_STOPPED}")


def _final(error: str) -> Failed:
    """Return a failure that calls no errbacks: the task has not failed, or its worker has called them."""
    return Failed(
        failure=Failure(reason=Reason.PERMANENT), error=error, output=_json_output({"state": states.IGNORED})
    )


def _json_output(value: Any) -> Output:
    content = outcomes.output(value)["output"].encode()
    return Output(content=content, content_type="application/json", size=len(content), truncated=False)
