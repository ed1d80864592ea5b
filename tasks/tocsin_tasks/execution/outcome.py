"""Outcome of an execution, and the attempt's result after applying the retry policy."""

from __future__ import annotations

import random
from datetime import timedelta
from functools import partial
from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from tocsin.model.policy import Failure, decide_retry
from tocsin.model.status import Reason, Suspension
from tocsin.store.attempts.records import Claimed, Ending, Result
from tocsin.store.runs.output import Output, oversize_error
from tocsin.store.workflows.workflow_tasks import WorkflowTask

ERROR_CHARS = 500
NO_WORKER = "its pool had no worker for longer than catchUp.window"
_NO_DELAY = timedelta(0)
PASS_ON_SECONDS = (0.1, 30.0)  # minimum and maximum pause before the next worker gets a run
SEARCH_SECONDS = 5.0  # for which a run is passed on with the minimum pause
PAUSED_DELAY = timedelta(hours=1)  # between two checks whether a run's workflow is still paused
_SUSPENSION_ERRORS = {
    Suspension.PAUSE: "its workflow is paused",
    Suspension.DEPLOYMENT: "the worker was stopped; another one resumes the attempt",
}


class Succeeded(Struct, frozen=True, kw_only=True):
    """Success. `error` names what was left undone, such as recipients that a mail server refused."""

    error: str | None = None
    http_status: int | None = None
    output: Output | None = None


class Failed(Struct, frozen=True, kw_only=True):
    """Failure, to which the retry policy applies. `error` is shown to users: it has no path, header or secret."""

    failure: Failure
    error: str
    traceback: Any = None  # a masked text, or the envelope of a codec
    output: Output | None = None

    @property
    def http_status(self) -> int | None:
        return self.failure.http_status


class Cancelled(Struct, frozen=True, kw_only=True):
    """Run that is no longer wanted."""

    error: str
    reason: Reason = Reason.CANCELLED


class Skipped(Struct, frozen=True, kw_only=True):
    """Run that must not start."""

    error: str
    reason: Reason


class Poll(Struct, frozen=True, kw_only=True):
    """Work that the target continues; it is polled at `url` (with references to secrets) after the delay."""

    url: str
    delay: timedelta
    http_status: int | None = None


class AwaitCallback(Struct, frozen=True, kw_only=True):
    """Work that the target continues until it calls back."""

    http_status: int | None = None
    is_tracked: bool = False  # the Celery hook reports its state meanwhile


class Resume(Struct, frozen=True, kw_only=True):
    """Attempt that any worker continues after the delay, as the same attempt."""

    error: str
    delay: timedelta = _NO_DELAY
    begun: bool = True  # False: this worker could not start it
    has_started: bool = True  # False: the run loses the start time that this claim has set
    suspension: Suspension | None = None
    release: str | None = None  # whose workers can start it
    traceback: Any = None


class WorkflowDecided(Struct, frozen=True, kw_only=True):
    """End of a workflow task. A workflow that ends is not retried, only its activities are."""

    workflow_task: WorkflowTask


Outcome = Succeeded | Failed | Cancelled | Skipped | Poll | AwaitCallback | Resume | WorkflowDecided


def failed(reason: Reason, error: str, *, http_status: int | None = None) -> Failed:
    """Return a failure without output."""
    return Failed(failure=Failure(reason=reason, http_status=http_status), error=error)


def passed_on(claimed: Claimed, error: str) -> Resume:
    """Pass the run to another worker, because this one lacks its code or pool. Does not count as an attempt.

    The pause is the shortest one at first, since only one of many workers may have what the run needs. It then grows
    with the time, because a name that no worker knows must not keep all of them busy.
    """
    shortest, longest = PASS_ON_SECONDS
    pause = min(max((claimed.passed_on_seconds - SEARCH_SECONDS) / 4, shortest), longest)
    return Resume(delay=timedelta(seconds=pause), begun=False, error=error)


def held(claimed: Claimed) -> Resume:
    """Return a run without beginning it, because its workflow is paused or has not read its cancellation.

    Resuming the workflow makes the run due again.
    """
    if claimed.hold != "pause":
        return passed_on(claimed, "its workflow is being cancelled")
    return suspended(Suspension.PAUSE, PAUSED_DELAY, begun=False)


def suspended(suspension: Suspension, delay: timedelta, *, begun: bool = True) -> Resume:
    """Return an attempt that is interrupted as intended, so that it does not count as stuck."""
    return Resume(error=_SUSPENSION_ERRORS[suspension], delay=delay, begun=begun, suspension=suspension)


def conclude(claimed: Claimed, outcome: Outcome, took: float = 0.0) -> Result:
    """Return the result of the attempt, `took` seconds after its claim: success, retry or failure."""
    result = partial(Result, lease=claimed.lease, blocks_others=claimed.blocks_others)
    match outcome:
        case Succeeded(output=Output(truncated=True) as output) if claimed.lease.of:
            error: str | None = outcome.error or oversize_error(output)
            return result(
                ending=Ending.FAILED,
                reason=Reason.PERMANENT,
                error=error,
                http_status=outcome.http_status,
                output=output,
            )
        case Succeeded():
            error = outcome.error and outcome.error[:ERROR_CHARS]
            return result(
                ending=Ending.SUCCEEDED, error=error, http_status=outcome.http_status, output=outcome.output
            )
        case Failed():
            elapsed = claimed.elapsed + took
            retry = decide_retry(claimed.policy, claimed.number, outcome.failure, random.random(), elapsed)
            return result(
                ending=Ending.RETRY if retry else Ending.FAILED,
                reason=outcome.failure.reason,
                error=outcome.error[:ERROR_CHARS],
                traceback=outcome.traceback,
                http_status=outcome.http_status,
                delay=retry.delay if retry else _NO_DELAY,
                output=outcome.output,
            )
        case Cancelled():
            return result(ending=Ending.CANCELLED, reason=outcome.reason, error=outcome.error)
        case Skipped():
            return result(ending=Ending.SKIPPED, reason=outcome.reason, error=outcome.error)
        case Poll():
            return result(
                ending=Ending.POLL,
                reason=Reason.POLLING,
                error="the target is working on it and is polled",
                http_status=outcome.http_status,
                delay=outcome.delay,
                poll_url=outcome.url,
            )
        case AwaitCallback():
            return result(
                ending=Ending.CALLBACK, http_status=outcome.http_status, is_tracked=outcome.is_tracked
            )
        case Resume() if claimed.poll_url is not None:
            # Without the URL, the next worker would repeat the call.
            poll = Poll(url=claimed.poll_url, delay=outcome.delay)
            return replace(conclude(claimed, poll), error=outcome.error)
        case Resume():
            return result(
                ending=Ending.RESUME if outcome.begun or claimed.is_sent else Ending.PASS_ON,
                reason=Reason.RESUMED,
                error=outcome.error,
                delay=outcome.delay,
                has_started=outcome.has_started,
                suspension=outcome.suspension,
                release=outcome.release,
                traceback=outcome.traceback,
            )
        case WorkflowDecided(workflow_task=workflow_task):
            end = workflow_task.end
            error = end.data.get("error") if end else workflow_task.error
            ending = Ending(end.kind) if end else Ending.SLEEP
            # The engine's own messages end with the command that continues, so they stay whole.
            if error and not (end and end.data.get("cut")):
                error = error[:ERROR_CHARS]
            return result(ending=ending, error=error, workflow_task=workflow_task)


def within_total(claimed: Claimed) -> Claimed:
    """Return the attempt with its timeout reduced to the time left for all attempts."""
    total = claimed.retry_policy.get("totalSec")
    if total is None or total - claimed.elapsed >= claimed.timeout:
        return claimed
    return replace(claimed, timeout=max(0.0, total - claimed.elapsed))


def missed(claimed: Claimed) -> Result:
    """Return the result of a run that its catch-up policy skips."""
    return Result(
        lease=claimed.lease,
        blocks_others=claimed.blocks_others,
        ending=Ending.SKIPPED,
        reason=Reason.REPLACED,
        error=NO_WORKER,
    )
