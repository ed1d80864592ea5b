"""Retry and backoff are pure functions of the policy, the attempt and a random number."""

from __future__ import annotations

from datetime import timedelta
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from pydantic import ValidationError

from tocsin.model.job import RetryPolicy
from tocsin.model.policy import (
    RETRY_AFTER_CAP,
    ExpiredLease,
    Failure,
    Recovery,
    backoff,
    decide_recovery,
    decide_retry,
    read_policy,
)
from tocsin.model.status import Reason

POLICY = RetryPolicy(max_attempts=5, initial_sec=10, factor=2, max_sec=60, jitter="none")


def status(code: int) -> Failure:
    return Failure(reason=Reason.HTTP_STATUS, http_status=code)


@pytest.mark.parametrize("code", [408, 425, 429, 500, 502, 503, 504, 599])
def test_statuses_that_pass_are_retried(code: int) -> None:
    assert decide_retry(POLICY, 1, status(code), 0.5) is not None


@pytest.mark.parametrize("code", [301, 400, 401, 403, 404, 409, 410, 422, 451])
def test_other_statuses_are_final(code: int) -> None:
    assert decide_retry(POLICY, 1, status(code), 0.5) is None


@pytest.mark.parametrize(
    ("reason", "again"),
    [
        (Reason.CONNECTION, True),
        (Reason.TIMEOUT, True),
        (Reason.LEASE_EXPIRED, True),
        (Reason.INTERNAL, True),
        (Reason.CANCELLED, False),
        (Reason.BAD_TASK, False),
    ],
)
def test_reasons(reason: Reason, again: bool) -> None:
    assert (decide_retry(POLICY, 1, Failure(reason=reason), 0.0) is not None) is again


def test_job_can_override_the_retry_conditions() -> None:
    policy = POLICY.model_copy(update={"retry_on": (404,), "no_retry_on": (503,)})
    assert decide_retry(policy, 1, status(404), 0.5) is not None
    assert decide_retry(policy, 1, status(503), 0.5) is None


# retryOn, noRetryOn, failure → whether it is tried again
NARROWER: list[tuple[list[Any], list[Any], Failure, bool]] = [
    (["4xx"], [404], status(404), False),
    (["4xx"], [404], status(403), True),
    ([503], ["5xx"], status(503), True),
    ([503], ["http_status"], status(500), False),
    ([], ["5xx"], status(503), False),
    (["exit 75"], ["exit_code"], Failure(reason=Reason.EXIT_CODE, exit_code=75), True),
    (["exit 75"], ["exit_code"], Failure(reason=Reason.EXIT_CODE, exit_code=1), False),
    ([], ["exit 2"], Failure(reason=Reason.EXIT_CODE, exit_code=2), False),
    ([], ["timeout"], Failure(reason=Reason.TIMEOUT, http_status=200), False),
    (["image_missing"], [], Failure(reason=Reason.IMAGE_MISSING), True),
    ([404], [], Failure(reason=Reason.TIMEOUT, http_status=404), True),
]


@pytest.mark.parametrize(("again", "never", "failure", "expected"), NARROWER)
def test_narrower_condition_counts(
    again: list[Any], never: list[Any], failure: Failure, expected: bool
) -> None:
    policy = RetryPolicy.model_validate({"retryOn": again, "noRetryOn": never})
    assert policy == RetryPolicy.model_validate(
        {"retryOn": [*map(str, again)], "noRetryOn": [*map(str, never)]}
    )
    assert (decide_retry(policy, 1, failure, 0.5) is not None) is expected


@pytest.mark.parametrize("wrong", [99, 600, "exit 0", "exit 256", "6xx", "conection", True, None, [404]])
def test_impossible_retry_condition_is_rejected(wrong: Any) -> None:
    with pytest.raises(ValidationError) as caught:
        RetryPolicy.model_validate({"retryOn": [wrong]})
    assert [error["type"] for error in caught.value.errors()] == ["retry_condition"]


def test_limit_of_all_attempts() -> None:
    policy = POLICY.model_copy(update={"total_sec": 30})
    assert decide_retry(policy, 1, status(500), 0.5, elapsed=19.9) is not None
    assert decide_retry(policy, 1, status(500), 0.5, elapsed=20.1) is None


def test_backoff_grows_to_its_cap() -> None:
    assert [backoff(POLICY, n, 0.0).total_seconds() for n in (1, 2, 3, 4, 5)] == [10, 20, 40, 60, 60]


def test_no_retry_after_the_last_attempt() -> None:
    assert decide_retry(POLICY, 4, status(500), 0.5) is not None
    assert decide_retry(POLICY, 5, status(500), 0.5) is None


@pytest.mark.slow
@given(st.integers(1, 100), st.floats(0, 1, exclude_max=True))
def test_full_jitter_stays_between_zero_and_the_backoff(attempt: int, draw: float) -> None:
    full = POLICY.model_copy(update={"jitter": "full"})
    assert timedelta(0) <= backoff(full, attempt, draw) <= backoff(POLICY, attempt, draw)


def test_backoff_with_its_jitter_begins_after_retry_after() -> None:
    def delay(after: timedelta, draw: float) -> timedelta:
        failure = Failure(reason=Reason.HTTP_STATUS, http_status=429, retry_after=after)
        retry = decide_retry(RetryPolicy(), 1, failure, draw)
        assert retry is not None
        return retry.delay

    assert [delay(timedelta(seconds=20), draw).total_seconds() for draw in (0, 0.5, 0.9)] == [20, 25, 29]
    assert delay(timedelta(days=9), 0.5) == RETRY_AFTER_CAP + timedelta(seconds=5)


@pytest.mark.parametrize(
    ("policy", "facts", "recovery"),
    [
        ({}, {}, Recovery.RETRY),
        ({}, {"attempt": 3}, Recovery.FAIL),
        ({"totalSec": 60}, {"elapsed": 60}, Recovery.FAIL),
        ({"noRetryOn": ["lease_expired"]}, {}, Recovery.FAIL),
        ({"noRetryOn": ["lease_expired"]}, {"reason": Reason.TIMEOUT}, Recovery.RETRY),
        ({"maxAttempts": 1, "fieldOfLaterRelease": 1}, {}, Recovery.FAIL),
        ({"maxAttempts": 1}, {"has_begun": False}, Recovery.RESUME),
        ({"maxAttempts": 1}, {"is_polling": True}, Recovery.RESUME),
        ({"maxAttempts": 1}, {"is_polling": True, "reason": Reason.TIMEOUT}, Recovery.FAIL),
        ({"maxAttempts": 1}, {"kind": "kubernetes"}, Recovery.RESUME),
        ({"maxAttempts": 1}, {"kind": "workflow", "deaths": 9}, Recovery.RESUME),
        ({}, {"kind": "workflow", "deaths": 10}, Recovery.FAIL),
        ({}, {"has_begun": False, "cancel_requested": True}, Recovery.CANCEL),
    ],
)
def test_recovery_of_an_expired_lease(policy, facts, recovery) -> None:
    lease = ExpiredLease(
        **{"kind": "http", "reason": Reason.LEASE_EXPIRED, "attempt": 1, "elapsed": 0} | facts
    )
    assert decide_recovery(read_policy(policy), lease) is recovery
