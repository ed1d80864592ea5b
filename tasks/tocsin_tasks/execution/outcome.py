"""Outcome of an execution, and the attempt's result after applying the retry policy."""

from __future__ import annotations

import random
from datetime import timedelta
from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from tocsin.model.job import RetryPolicy
from tocsin.model.policy import Failure, decide_retry
from tocsin.model.status import WORKFLOW_PAUSED, Reason
from tocsin.store.attempts.records import Claimed, Ending, Output, Result
from tocsin.store.workflows.workflow_tasks import WorkflowTask

ERROR_CHARS = 500
NO_WORKER = "its pool had no worker for longer than catchUp.window"
_NO_DELAY = timedelta(0)
PASS_ON_SECONDS = (0.1, 30.0)  # minimum and maximum pause before the next worker gets a run
PAUSED_DELAY = timedelta(hours=1)  # between two checks whether a run's workflow is still paused


class Poll(Struct, frozen=True, kw_only=True):
    """Request to poll the target: the URL (with references to secrets), and the delay."""

    url: str
    delay: timedelta


class Outcome(Struct, frozen=True, kw_only=True):
    """Outcome of an execution: success when `failure` is None, unless it awaits a callback or polling (`poll`).

    `error` is shown to users and contains no secret: no path, no header.
    """

    failure: Failure | None = None
    awaits_callback: bool = False
    replaced: bool = False  # a newer run of the job replaces it
    withdrawn: bool = False  # the origin of the job no longer asks for it
    workflow_task: WorkflowTask | None = None  # decisions of a workflow task
    resume_after: timedelta | None = None  # the same attempt continues after this time
    begun: bool = True  # False: this worker could not start it, and passes it to another one
    poll: Poll | None = None
    error: str | None = None
    traceback: Any = None  # of a failure or `resume_after`: a masked text, or the envelope of a codec
    http_status: int | None = None
    output: Output | None = None


def failed(reason: Reason, error: str, *, http_status: int | None = None) -> Outcome:
    """Return a failure without output."""
    return Outcome(
        failure=Failure(reason=reason, http_status=http_status), error=error, http_status=http_status
    )


def passed_on(claimed: Claimed, error: str) -> Outcome:
    """Pass the run to another worker, because this one lacks its code or pool. Does not count as an attempt.

    The pause is a quarter of the time since the run was first passed on: the next worker probably has what it needs,
    but a name that no worker knows must not keep all of them busy.
    """
    shortest, longest = PASS_ON_SECONDS
    pause = min(max(claimed.passed_on_seconds / 4, shortest), longest)
    return Outcome(resume_after=timedelta(seconds=pause), begun=False, error=error)


def held(claimed: Claimed) -> Outcome:
    """Return a run without beginning it, because its workflow is paused or has not read its cancellation.

    Resuming the workflow makes the run due again.
    """
    if claimed.hold != "pause":
        return passed_on(claimed, "its workflow is being cancelled")
    return Outcome(resume_after=PAUSED_DELAY, begun=False, error=WORKFLOW_PAUSED)


def conclude(claimed: Claimed, outcome: Outcome, took: float = 0.0) -> Result:
    """Return the result of the attempt, `took` seconds after its claim: success, retry or failure."""
    if outcome.poll is not None:
        return Result(
            lease=claimed.lease,
            blocks_others=claimed.blocks_others,
            ending=Ending.POLL,
            reason=Reason.POLLING,
            error="the target is working on it and is polled",
            http_status=outcome.http_status,
            delay=outcome.poll.delay,
            poll_url=outcome.poll.url,
        )
    if outcome.resume_after is not None:
        result = resumed(claimed, outcome.error or "", outcome.resume_after)
        ending = Ending.RESUME if outcome.begun else Ending.PASS_ON
        return replace(result, ending=ending, traceback=outcome.traceback)
    if outcome.workflow_task is not None:
        return _workflow_task(claimed, outcome.workflow_task)
    if outcome.replaced or outcome.withdrawn:
        return Result(
            lease=claimed.lease,
            blocks_others=claimed.blocks_others,
            ending=Ending.CANCELLED,
            reason=Reason.REPLACED if outcome.replaced else Reason.CANCELLED,
            error=outcome.error,
        )
    failure = outcome.failure
    ending, delay = Ending.CALLBACK if outcome.awaits_callback else Ending.SUCCEEDED, _NO_DELAY
    if failure is not None:
        # A policy of a newer version that this worker cannot read must not lose the run.
        policy = read_policy(claimed)
        number = claimed.lease.attempt - claimed.past_attempts
        retry = decide_retry(policy, number, failure, random.random(), claimed.elapsed + took)
        ending, delay = (Ending.RETRY, retry.delay) if retry else (Ending.FAILED, delay)
    return Result(
        lease=claimed.lease,
        blocks_others=claimed.blocks_others,
        ending=ending,
        reason=failure.reason if failure else None,
        error=outcome.error and outcome.error[:ERROR_CHARS],
        traceback=outcome.traceback,
        http_status=outcome.http_status,
        delay=delay,
        output=outcome.output,
    )


def _workflow_task(claimed: Claimed, workflow_task: WorkflowTask) -> Result:
    """Return the result of a workflow task. A workflow that ends is not retried, only its activities are."""
    end = workflow_task.end
    error = end.data.get("error") if end else workflow_task.error
    return Result(
        lease=claimed.lease,
        blocks_others=claimed.blocks_others,
        ending=Ending(end.kind) if end else Ending.SLEEP,
        error=error and error[:ERROR_CHARS],
        workflow_task=workflow_task,
    )


def within_total(claimed: Claimed) -> Claimed:
    """Return the attempt with its timeout reduced to the time left for all attempts."""
    total = claimed.retry_policy.get("totalSec")
    if total is None or total - claimed.elapsed >= claimed.timeout:
        return claimed
    return replace(claimed, timeout=max(0.0, total - claimed.elapsed))


def cancelled(claimed: Claimed) -> Result:
    """Return the result of an attempt that was cancelled on request."""
    return Result(
        lease=claimed.lease,
        blocks_others=claimed.blocks_others,
        ending=Ending.CANCELLED,
        reason=Reason.CANCELLED,
        error="cancelled on request",
    )


def missed(claimed: Claimed) -> Result:
    """Return the result of a run that its catch-up policy skips."""
    return Result(
        lease=claimed.lease,
        blocks_others=claimed.blocks_others,
        ending=Ending.SKIPPED,
        reason=Reason.REPLACED,
        error=NO_WORKER,
    )


def resumed(
    claimed: Claimed,
    error: str = "the worker was stopped; another one resumes the attempt",
    delay: timedelta = timedelta(0),
) -> Result:
    """Return the result for an attempt that another worker resumes after the delay, as the same attempt."""
    return Result(
        lease=claimed.lease,
        blocks_others=claimed.blocks_others,
        ending=Ending.RESUME,
        reason=Reason.RESUMED,
        error=error,
        delay=delay,
    )


def read_policy(claimed: Claimed) -> RetryPolicy:
    """Return the job's retry policy, or the default one when it is not valid."""
    try:
        return RetryPolicy.model_validate(claimed.retry_policy)
    except ValueError:
        return RetryPolicy()
