"""Pure policy decisions: retries, overlapping runs, and permits."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime, timedelta
from enum import Enum
from functools import lru_cache
from typing import Any

import msgspec
from pydantic import Field, field_validator

from tocsin.ids import RunKey
from tocsin.model.duration import Whole
from tocsin.model.job import RetryPolicy
from tocsin.model.retry_condition import exactness
from tocsin.model.status import Overlap, Reason, Tier
from tocsin.model.tasks.task_kinds import TASK_KINDS

# Request timeout, "too early", rate limiting and server errors are temporary; other client errors would occur again.
RETRIED_STATUSES = frozenset({408, 425, 429})
_RETRIED_REASONS = frozenset(
    {Reason.CONNECTION, Reason.TIMEOUT, Reason.LEASE_EXPIRED, Reason.REPORTED, Reason.INTERNAL, Reason.RAISED}
)
# A container's program may have failed for a temporary reason; a missing image stays missing.
_RETRIED_REASONS |= {Reason.EXIT_CODE, Reason.SIGNAL, Reason.OUT_OF_MEMORY, Reason.IMAGE_PULL, Reason.ENGINE}
_RETRIED_REASONS |= {Reason.SECRET, Reason.TOKEN}  # the secret or the worker's key may be added meanwhile
MAX_DEATHS = 10  # of workers in one workflow task
RETRY_AFTER_CAP = timedelta(hours=1)
UNLIMITED_ATTEMPTS = 2**31 - 1  # a number, which the statements of earlier releases can compare


class ActivityRetryPolicy(RetryPolicy):
    """Retry policy that allows any number of attempts. It reads the policy of a job as well."""

    max_attempts: Whole = Field(3, ge=1, le=UNLIMITED_ATTEMPTS, description="None: no limit.")

    @field_validator("max_attempts", mode="before")
    @classmethod
    def _read_none(cls, value: object) -> object:
        return UNLIMITED_ATTEMPTS if value is None else value


@dataclass(frozen=True, slots=True, kw_only=True)
class Failure:
    """Cause of a failed attempt."""

    reason: Reason
    http_status: int | None = None
    exit_code: int | None = None
    retry_after: timedelta | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Retry:
    """Decision to try again after this delay; the attempt number only rises."""

    delay: timedelta


def retryable(policy: RetryPolicy, failure: Failure) -> bool:
    """Return whether this policy retries this kind of failure."""
    failure_values = (failure.reason, failure.http_status, failure.exit_code)
    retry_match = max((exactness(condition, *failure_values) for condition in policy.retry_on), default=0)
    no_retry_match = max(
        (exactness(condition, *failure_values) for condition in policy.no_retry_on), default=0
    )
    if retry_match or no_retry_match:
        return retry_match > no_retry_match
    if failure.reason is not Reason.HTTP_STATUS:
        return failure.reason in _RETRIED_REASONS
    status = failure.http_status or 0
    return status in RETRIED_STATUSES or status >= 500


def backoff(policy: RetryPolicy, attempt: int, draw: float) -> timedelta:
    """Return the delay after failed attempt number `attempt` (1 is the first); `draw` in [0, 1) is the jitter.

    Full jitter: a delay between zero and the exponential value spreads retries best (M. Brooker, "Exponential Backoff
    And Jitter", 2015).
    """
    exponent = min(attempt - 1, 64)  # beyond this every factor above 1 has reached the maximum
    seconds = min(policy.max_sec, policy.initial_sec * policy.factor**exponent)
    return timedelta(seconds=seconds * (draw if policy.jitter == "full" else 1.0))


def read_policy(stored: Mapping[str, Any] | None) -> RetryPolicy:
    """Return a stored retry policy; only the limits of one that a newer release has written."""
    return _parsed_policy(msgspec.json.encode(stored or {}))


@lru_cache(1000)
def _parsed_policy(text: bytes) -> RetryPolicy:
    stored = msgspec.json.decode(text)
    limits = {key: stored[key] for key in ("maxAttempts", "totalSec") if key in stored}
    for document in (stored, limits):
        with suppress(ValueError):
            return ActivityRetryPolicy.model_validate(document)
    return RetryPolicy()


def allows_attempt(policy: RetryPolicy, attempt: int, elapsed: float = 0.0) -> bool:
    """Return whether attempt number `attempt` may begin `elapsed` seconds after the first one."""
    is_late = attempt > 1 and policy.total_sec is not None and elapsed >= policy.total_sec
    return attempt <= policy.max_attempts and not is_late


def may_retry(policy: RetryPolicy, attempt: int, failure: Failure, elapsed: float = 0.0) -> bool:
    """Return whether the next attempt may follow this failed one, `elapsed` seconds after the first one began."""
    return retryable(policy, failure) and allows_attempt(policy, attempt + 1, elapsed)


def is_unrepeatable(stored: Mapping[str, Any] | None) -> bool:
    """Return whether a stored retry policy forbids another attempt after one whose outcome is unknown."""
    return _is_unrepeatable(msgspec.json.encode(stored or {}))


@lru_cache(1000)
def _is_unrepeatable(text: bytes) -> bool:
    return not may_retry(_parsed_policy(text), 1, Failure(reason=Reason.LEASE_EXPIRED))


def decide_retry(
    policy: RetryPolicy, attempt: int, failure: Failure, draw: float, elapsed: float = 0.0
) -> Retry | None:
    """Return a retry, or None when the run has failed permanently.

    `elapsed` is the time in seconds since the first attempt began. The backoff begins after the target's
    `Retry-After`, so that its jitter spreads the runs that received the same header.
    """
    delay = backoff(policy, attempt, draw)
    if failure.retry_after is not None:
        delay += min(failure.retry_after, RETRY_AFTER_CAP)
    return (
        Retry(delay=delay) if may_retry(policy, attempt, failure, elapsed + delay.total_seconds()) else None
    )


class Recovery(Enum):
    """Decision about a run whose lease has expired."""

    RESUME = "resume"  # another worker continues the same attempt
    RETRY = "retry"  # the next attempt starts without a backoff, because the target has not failed
    FAIL = "fail"
    CANCEL = "cancel"


@dataclass(frozen=True, slots=True, kw_only=True)
class ExpiredLease:
    """Facts about an attempt whose lease has expired."""

    kind: str  # of its task
    reason: Reason  # TIMEOUT after its deadline, otherwise LEASE_EXPIRED
    attempt: int  # since the last redrive
    elapsed: float
    cancel_requested: bool = False
    has_begun: bool = True  # not if it was only claimed, or a worker must first look for its Celery task
    is_polling: bool = False
    deaths: int | None = None  # workers that the task of a workflow has lost, including this one


def decide_recovery(policy: RetryPolicy, lease: ExpiredLease) -> Recovery:
    """Return how a run continues whose worker has died, or has not reported by the deadline."""
    if lease.cancel_requested:
        return Recovery.CANCEL
    if not lease.has_begun:
        return Recovery.RESUME
    if (lease.deaths or 0) >= MAX_DEATHS:
        return Recovery.FAIL
    survives_worker = lease.kind in TASK_KINDS and TASK_KINDS[lease.kind].survives_worker
    if survives_worker or (lease.is_polling and lease.reason is not Reason.TIMEOUT):
        return Recovery.RESUME
    is_retried = may_retry(policy, lease.attempt, Failure(reason=lease.reason), lease.elapsed)
    return Recovery.RETRY if is_retried else Recovery.FAIL


class Admission(Enum):
    """Decision of the overlap policy about a due run."""

    QUEUED = "queued"
    WAITING = "waiting"
    OVERLAP = "overlap"
    QUEUE_FULL = "queue_full"
    REPLACED = "replaced"


@dataclass(frozen=True, slots=True, kw_only=True)
class Limit:
    """Overlap policy of a job: at most `max_running` concurrent runs; under `queue`, `queue_limit` may wait."""

    overlap: Overlap
    max_running: int
    queue_limit: int

    @property
    def queue_size(self) -> int:
        """Number of runs that may wait, unless the policy is `skip`."""
        return self.queue_limit if self.overlap is Overlap.QUEUE else 1


def admit(
    limit: Limit, active: int, waiting: int, candidates: list[bool], *, is_overtaken: bool = False
) -> list[Admission]:
    """Decide for each candidate run of one job, in the order of their scheduled times.

    A candidate is True when it is already waiting (a released run), False when it is new. `active` counts admitted
    runs, `waiting` waiting ones including the released candidates. A new run never overtakes a waiting one. Where
    `skip` and `queue_one` must drop some of the new runs, they drop the oldest. `is_overtaken`: a live run is newer
    than all candidates.
    """
    if limit.overlap is Overlap.ALLOW:  # an edit has removed the policy
        return [Admission.QUEUED] * len(candidates)
    decisions = []
    for number, waits in enumerate(candidates, start=1):
        behind = waiting > 0 and not waits
        if limit.overlap is Overlap.CANCEL_RUNNING and number < len(candidates):
            waiting -= waits
            decisions.append(Admission.REPLACED)  # replaced by the newest run
        elif active < limit.max_running and not behind:
            active += 1
            waiting -= waits
            decisions.append(Admission.QUEUED)
        elif waits:
            decisions.append(Admission.WAITING)
        elif limit.overlap is Overlap.SKIP:
            decisions.append(Admission.OVERLAP)
        elif waiting < limit.queue_size:
            waiting += 1
            decisions.append(Admission.WAITING)
        elif is_overtaken and limit.overlap is Overlap.CANCEL_RUNNING:
            decisions.append(Admission.REPLACED)
        else:
            decisions.append(Admission.QUEUE_FULL)
    if limit.overlap in (Overlap.SKIP, Overlap.QUEUE_ONE):
        released = sum(candidates)
        dropped = (Admission.OVERLAP, Admission.QUEUE_FULL)
        decisions[released:] = sorted(decisions[released:], key=lambda decision: decision not in dropped)
    return decisions


def admit_requested(limit: Limit, active: int, count: int) -> list[Admission]:
    """Decide for this number of requested runs, which start if there is room and otherwise wait."""
    room = count if limit.overlap is Overlap.ALLOW else limit.max_running - active
    return [Admission.QUEUED if number < room else Admission.WAITING for number in range(count)]


UNSERVED = len(Tier)  # added to the rank of a run without a worker, which then waits behind all tiers


def effective_rank(rank: int, queue: str | None, served: Collection[str]) -> int:
    """Return the rank of a run in this queue, as `store.concurrency.sql.RERANK` does.

    Without any served queue, no run has to let others pass. Neither does a workflow, whose queue promises its order.
    """
    if rank < 0:  # a retry
        return rank
    keeps_place = not served or queue in served or (queue or "").startswith("workflow/")
    return rank % UNSERVED + (0 if keeps_place else UNSERVED)


@dataclass(frozen=True, slots=True, kw_only=True)
class WaitingRun:
    """Run that has not begun its attempt under a concurrency limit; None means that there is no such limit."""

    key: RunKey
    limit_key: str
    most: int | None  # maximum concurrent runs under the limit
    per_minute: int | None  # maximum starts per minute under the limit
    requested_at: datetime  # for the run of a job, its scheduled time
    rank: int = Tier.DEFAULT.rank  # of its tier; see `effective_rank`
    queue: str | None = None  # from which a worker takes it
    ticket: int | None = None  # identifies its place in the queue
    has_permit: bool = False  # a retry, which waits only for the rate


def grant(
    waiting: Iterable[WaitingRun], live: Mapping[str, int], begun: Mapping[str, int], team: int | None
) -> list[WaitingRun]:
    """Return the runs that may start: retries first, then the others by tier, and in a tier in the order given.

    `live` counts concurrent runs by limit, `begun` the attempts of the last minute; `team` is the number of runs
    that the team's quota still allows. Once a run of a limit has to wait, all later ones of the same limit wait as
    well: otherwise runs with a lower maximum would never start.
    """
    running = Counter(live)
    recent = Counter(begun)
    blocked = set()
    granted: list[WaitingRun] = []
    new_permits = 0
    for run in sorted(waiting, key=lambda run: (not run.has_permit, run.rank)):
        if not run.has_permit and team is not None and new_permits >= team:
            continue
        # A run that was active before its job got the limit needs a permit, but continues even if none is free.
        is_active = run.has_permit or run.rank < 0
        full = not is_active and run.most is not None and running[run.limit_key] >= run.most
        if (
            run.limit_key in blocked
            or full
            or (run.per_minute is not None and recent[run.limit_key] >= run.per_minute)
        ):
            blocked.add(run.limit_key)
            continue
        new_permits += not run.has_permit
        running[run.limit_key] += not run.has_permit
        recent[run.limit_key] += 1
        granted.append(run)
    return granted


def displace(
    waiting: Sequence[WaitingRun],
    holders: Sequence[WaitingRun],
    live: Mapping[str, int],
    begun: Mapping[str, int],
    team: int | None,
) -> list[WaitingRun]:
    """Return the holders of permits that would not get them now, behind the waiting runs of higher tiers.

    The holders have not begun. The counts are those of `grant`, without the holders.
    """
    kept = {run.key for run in grant([*holders, *waiting], live, begun, team)}
    return [run for run in holders if run.key not in kept]
