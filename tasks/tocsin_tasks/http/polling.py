"""Outcomes of attempts with `completion: poll`.

A failed attempt starts the work again. A poll that fails therefore never ends the attempt, and the target is polled
once more when the timeout has passed.
"""

from __future__ import annotations

import random
from collections.abc import Mapping
from datetime import timedelta
from urllib.parse import quote

from msgspec.structs import replace

from tocsin import clock
from tocsin.model.policy import RETRY_AFTER_CAP, Failure
from tocsin.model.status import NOT_STOPPED, Reason
from tocsin.model.target_url import MAX_URL_LENGTH, url_fault
from tocsin.model.tasks.polling import MissingBodyError, Polling
from tocsin_tasks.execution.attempts import Attempt
from tocsin_tasks.execution.outcome import Failed, Outcome, Poll, Succeeded, failed
from tocsin_tasks.http.response import Response, parse_retry_after
from tocsin_tasks.http.target import resolve_location

_PERMANENT = frozenset({Reason.BAD_TASK, Reason.TARGET_REFUSED})


def start_polling(
    attempt: Attempt, polling: Polling, url: str | None, response: Response, secrets: Mapping[str, str]
) -> Outcome:
    """Return the first poll after the target has accepted the work."""
    poll = first_poll(polling, url, response.url, response.location, secrets)
    if isinstance(poll, str):
        return failed(Reason.BAD_TASK, poll, http_status=response.status)
    return _poll_later(attempt, poll, response)


def classify_poll(attempt: Attempt, polling: Polling, response: Response, failure: Failed | None) -> Outcome:
    """Return the outcome of a poll; `failure` is the reason why it has no complete response."""
    if failure is None:
        if outcome := _reported_outcome(polling, response):
            return outcome
    elif failure.failure.reason in _PERMANENT:
        return failure
    if clock.monotonic() < attempt.deadline:
        assert attempt.claimed.poll_url is not None
        poll = Poll(url=attempt.claimed.poll_url, delay=timedelta(seconds=polling.interval_sec))
        return _poll_later(attempt, poll, response)
    message = "the target did not finish the work within the timeout"
    if failure is not None:
        cause = "it timed out" if failure.failure.reason is Reason.TIMEOUT else failure.error
        message = f"the timeout has passed, and the last poll failed: {cause}"
    return failed(Reason.TIMEOUT, f"{message}; {NOT_STOPPED}")


def _reported_outcome(polling: Polling, response: Response) -> Outcome | None:
    """Return the outcome that a response reports; None while the work continues."""
    try:
        has_succeeded = polling.verdict(response.status or 0, response.kept.content())
    except MissingBodyError:
        reason = Reason.BAD_ANSWER
        message = f"the outcome is unknown, because {response.kept.fault}"
    else:
        if has_succeeded is None:
            return None
        if has_succeeded:
            return Succeeded(http_status=response.status, output=response.output(), error=response.kept.fault)
        reason = Reason.REPORTED
        message = f"the target reported a failure when polled (status {response.status})"
    failure = Failure(reason=reason, http_status=response.status)
    return Failed(failure=failure, error=message, output=response.output())


def _poll_later(attempt: Attempt, poll: Poll, response: Response) -> Poll:
    """Poll after the interval and after the delay that the target asks for, but not after the timeout."""
    retry_after = min(parse_retry_after(response.retry_after) or timedelta(0), RETRY_AFTER_CAP)
    retry_after += poll.delay * random.random()  # spreads the runs that received the same header
    time_left = timedelta(seconds=max(0.0, attempt.deadline - clock.monotonic()))
    return replace(poll, delay=min(max(poll.delay, retry_after), time_left), http_status=response.status)


def first_poll(
    polling: Polling, url: str | None, base: str, location: str | None, secrets: Mapping[str, str]
) -> Poll | str:
    """Return the first poll after a 202 from `base`, or the error; `url` is the task's poll URL, with references."""
    delay = timedelta(seconds=polling.interval_sec)
    if url is not None:
        return Poll(url=url, delay=delay)
    if location is None:
        return "the target responded with 202 and no Location header, and the task has no poll.url"
    try:
        location_url = resolve_location(base, location)
    except ValueError:
        return "the Location header of the target's 202 is not a valid URL"
    if len(location_url) > MAX_URL_LENGTH or url_fault(location_url) is not None:
        return "the URL in the Location header of the target's 202 is not allowed"
    for name, value in secrets.items():
        for encoded in (quote(value), quote(value, safe=""), value):
            location_url = location_url.replace(encoded, f"${{secret:{name}}}")
    return Poll(url=location_url, delay=delay)
