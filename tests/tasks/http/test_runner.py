"""The HTTP runner against a real receiver: its requests, and the outcome for every kind of response."""

from __future__ import annotations

import asyncio
import socket
from datetime import UTC, datetime, timedelta
from email.utils import format_datetime
from typing import Any

import pytest
from msgspec.structs import replace

from tests.support.attempt import attempt, begun
from tests.support.patience import PATIENCE, growing_limits
from tests.support.ports import reserve_port
from tests.support.receiver import Receiver
from tocsin import __version__, clock
from tocsin.clock import monotonic
from tocsin.config.settings import Settings
from tocsin.model.job import RetryPolicy
from tocsin.model.policy import retryable
from tocsin.model.status import Reason
from tocsin.model.tasks.http_task import HttpTask
from tocsin.security.egress import LOOPBACK
from tocsin.security.signature import BadSignatureError, verify
from tocsin.store.attempts.records import Claimed
from tocsin_tasks.execution.outcome import (
    Failed,
    Outcome,
    Poll,
    Succeeded,
)
from tocsin_tasks.http import connection_pool
from tocsin_tasks.http.response import parse_retry_after
from tocsin_tasks.http.runner import HttpRunner

LIMIT = 1000
READ = 1_048_576


def claimed(http: dict[str, Any], timeout: float = 10.0, number: int = 2) -> Claimed:
    task = {"http": HttpTask.model_validate(http).model_dump(mode="json")} if "url" in http else http
    return attempt(task, timeout=timeout, number=number)


def call(what: Claimed, *more: Claimed, **settings: Any) -> Outcome:
    """Run the attempts sequentially on one client; return the last outcome."""

    async def main() -> Outcome:
        runner = HttpRunner(
            Settings(http_allow=LOOPBACK, output_limit=LIMIT, response_limit=READ, **settings)
        )
        try:
            for claimed in (what, *more):
                outcome = await runner.run(begun(claimed))
            return outcome
        finally:
            await runner.close()

    return asyncio.run(main())


def test_request_carries_the_run_and_the_job_fields(receiver: Receiver) -> None:
    what = claimed(
        {
            "url": f"{receiver.url}/ok?a=1",
            "headers": {"X-Team": "é"},
            "json": {"a": [1]},
        }
    )
    outcome = call(what)
    assert (type(outcome), outcome.http_status) == (Succeeded, 200)
    (request,) = receiver.requests()
    run_id = str(what.lease.key)
    assert (request.method, request.path, request.json()) == ("POST", "/ok?a=1", {"a": [1]})
    expected = {
        "idempotency-key": run_id,
        "tocsin-run-id": run_id,
        "tocsin-attempt": "2",
        "tocsin-nominal-time": "2026-03-01T12:00:00.250000Z",
        "tocsin-job": "nightly",
        "user-agent": f"tocsin/{__version__}",
        "content-type": "application/json",
        "x-team": "é",
    }
    assert {name: request.headers[name] for name in expected} == expected


def test_backfill_run_has_its_original_time_and_a_new_key(receiver: Receiver) -> None:
    what = claimed({"url": f"{receiver.url}/ok", "body": "{{ nominalDate }}"})
    assert isinstance(call(replace(what, stands_for=datetime(2020, 2, 29, tzinfo=UTC), repeats=2)), Succeeded)
    (request,) = receiver.requests()
    assert request.headers["tocsin-nominal-time"] == "2020-02-29T00:00:00Z"
    assert request.headers["idempotency-key"] == f"{what.lease.key}-2"
    assert request.headers["tocsin-run-id"] == str(what.lease.key)
    assert request.body == "2020-02-29"


def test_variables_in_headers_and_body_are_substituted(receiver: Receiver) -> None:
    headers = {"X-Run": "run {{ runId }}", "X-Two": "{{attempt}}{{ attempt }}"}
    what = claimed({"url": f"{receiver.url}/ok", "headers": headers, "json": {"day": ["{{ nominalDate }}"]}})
    what = replace(what, time_zone="Pacific/Auckland")
    assert isinstance(call(what), Succeeded)
    assert isinstance(
        call(claimed({"url": f"{receiver.url}/ok", "body": "{{ jobName }} at {{ nominalTime }}"})), Succeeded
    )
    first, second = receiver.requests()
    assert first.headers["x-run"] == f"run {what.lease.key}"
    assert first.headers["x-two"] == "22"
    assert first.json() == {"day": ["2026-03-02"]}
    assert second.body == "nightly at 2026-03-01T12:00:00.250000Z"


def test_every_call_is_signed_with_every_key(receiver: Receiver) -> None:
    """With what the receiver itself sees: path and query as they came, the body as it came."""
    what = claimed({"url": f"{receiver.url}/ok?a=ü&c=%2F#fragment", "json": {"text": "ß"}})
    assert isinstance(
        call(
            what,
            claimed({"url": f"{receiver.url}/ok", "method": "GET"}),
            signing_key=f"{'a' * 16},{'b' * 16}",
        ),
        Succeeded,
    )
    for request in receiver.requests():
        header = request.headers["tocsin-signature"]
        assert header.count("v1=") == 2
        for key in (b"a" * 16, b"b" * 16):
            verify(
                [key],
                header,
                method=request.method,
                target=request.path,
                key=request.key,
                body=request.body.encode(),
            )
    with pytest.raises(BadSignatureError):
        verify([b"a" * 16], header, method="GET", target="/other", key=request.key, body=b"")


def test_without_a_key_nothing_is_signed(receiver: Receiver) -> None:
    call(claimed({"url": f"{receiver.url}/ok"}))
    assert "tocsin-signature" not in receiver.requests()[0].headers


@pytest.mark.slow
@pytest.mark.parametrize("method", ["GET", "HEAD", "PUT", "PATCH", "DELETE", "OPTIONS"])
def test_every_method_is_sent_as_configured(receiver: Receiver, method: str) -> None:
    body = None if method == "HEAD" else "tëxt"
    call(claimed({"url": f"{receiver.url}/ok", "method": method, "body": body}))
    (request,) = receiver.requests()
    assert (request.method, request.body) == (method, body or "")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("status", "expect", "good", "again"),
    [
        (200, ["2xx"], True, None),
        (204, ["2xx"], True, None),
        (404, ["2xx", "404"], True, None),
        (200, ["204"], False, False),
        (301, ["2xx"], False, False),
        (301, ["3xx"], True, None),
        (400, ["2xx"], False, False),
        (404, ["2xx"], False, False),
        (408, ["2xx"], False, True),
        (425, ["2xx"], False, True),
        (429, ["2xx"], False, True),
        (500, ["2xx"], False, True),
        (503, ["2xx"], False, True),
    ],
)
def test_status_decides(
    receiver: Receiver, status: int, expect: list[str], good: bool, again: bool | None
) -> None:
    outcome = call(claimed({"url": f"{receiver.url}/status/{status}", "expectStatus": expect}))
    assert outcome.http_status == status
    assert isinstance(outcome, Succeeded) is good
    if isinstance(outcome, Failed):
        assert outcome.failure.reason is Reason.HTTP_STATUS
        assert retryable(RetryPolicy(), outcome.failure) is again
        assert str(status) in (outcome.error or "")


def test_retry_after_comes_back(receiver: Receiver) -> None:
    outcome = call(claimed({"url": f"{receiver.url}/retry-after?seconds=7"}))
    assert isinstance(outcome, Failed)
    assert outcome.failure.retry_after == timedelta(seconds=7)


def test_polled_target_sets_the_earliest_poll_time(
    receiver: Receiver, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("random.random", lambda: 0.5)
    task = {"url": f"{receiver.url}/ok", "completion": "poll", "poll": {"interval": "10s"}}
    for seconds, delay in ((30, 35), (3, 10), (3600, 60)):  # the last one would be after the timeout
        url, began = f"{receiver.url}/retry-after?seconds={seconds}", monotonic()
        outcome = call(replace(claimed(task, timeout=60), poll_url=url))
        assert isinstance(outcome, Poll)
        assert delay - (monotonic() - began) <= outcome.delay.total_seconds() <= delay


@pytest.mark.parametrize("completion", ["answer", "callback"])
def test_edit_that_removes_polling_does_not_count_as_success(receiver: Receiver, completion: str) -> None:
    """The job's rule for success is gone, and the target may answer 200 while it is still working."""
    url = f"{receiver.url}/ok"
    outcome = call(replace(claimed({"url": url, "completion": completion}), poll_url=url))
    assert isinstance(outcome, Failed)
    assert outcome.failure.reason is Reason.BAD_TASK
    assert "the outcome is unknown" in (outcome.error or "")
    assert receiver.requests() == []


def test_retry_after_is_seconds_or_a_date() -> None:
    assert parse_retry_after("120") == timedelta(seconds=120)
    ahead = parse_retry_after(format_datetime(clock.now() + timedelta(minutes=5), usegmt=True))
    assert ahead is not None
    assert timedelta(minutes=4) < ahead <= timedelta(minutes=5)
    assert parse_retry_after("Sun, 06 Nov 1994 08:49:37 GMT") == timedelta(0)
    for nonsense in (None, "", "soon", "-5", "1.5", "²", "Sun, 99 Foo 1994", "9" * 4000):
        assert parse_retry_after(nonsense) in (None, timedelta(days=1))


@pytest.mark.slow
def test_deadline_bounds_a_server_that_trickles(receiver: Receiver) -> None:
    """Each read succeeds within a second; only a total deadline ends this."""
    for seconds in growing_limits(2):
        outcome = call(claimed({"url": f"{receiver.url}/trickle"}, timeout=seconds))
        assert isinstance(outcome, Failed)
        if outcome.output is not None and outcome.output.content:
            break
    assert (outcome.failure.reason, outcome.http_status) == (Reason.TIMEOUT, 200)
    assert outcome.output is not None
    assert outcome.output.content.startswith(b".")


@pytest.mark.slow
def test_deadline_bounds_a_head_that_trickles(receiver: Receiver) -> None:
    outcome = call(claimed({"url": f"{receiver.url}/drip"}, timeout=1.5))
    assert isinstance(outcome, Failed)
    assert (outcome.failure.reason, outcome.http_status) == (Reason.TIMEOUT, None)


@pytest.mark.slow
def test_deadline_bounds_a_target_that_reads_nothing() -> None:
    """The body is larger than what the system's buffers take."""

    async def main() -> None:
        silent = socket.create_server(("127.0.0.1", 0))
        url = f"http://127.0.0.1:{silent.getsockname()[1]}/"
        runner = HttpRunner(Settings(http_allow=LOOPBACK))
        what = claimed({"url": url, "json": ["x" * 1000] * 20_000}, timeout=0.5)
        outcome = await runner.run(begun(what))
        assert isinstance(outcome, Failed)
        assert outcome.failure.reason is Reason.TIMEOUT
        await runner.close()
        silent.close()

    asyncio.run(main())


def test_deadline_bounds_a_silent_server(receiver: Receiver) -> None:
    outcome = call(claimed({"url": f"{receiver.url}/hold"}, timeout=0.3))
    assert isinstance(outcome, Failed)
    assert (outcome.failure.reason, outcome.http_status) == (Reason.TIMEOUT, None)
    assert "0.3 s" in (outcome.error or "")


@pytest.mark.parametrize("size", [LIMIT - 1, LIMIT, LIMIT + 1, 100_000])
def test_output_is_kept_up_to_its_limit(receiver: Receiver, size: int) -> None:
    output = call(claimed({"url": f"{receiver.url}/big?bytes={size}"})).output
    assert output is not None
    assert (output.content.count(b"x"), output.size) == (min(size, LIMIT), size)
    assert output.truncated is (size > LIMIT)
    assert (f"{size - LIMIT} bytes left out" in output.content.decode()) is (size > LIMIT)


def test_huge_response_is_read_to_its_end(receiver: Receiver) -> None:
    outcome = call(claimed({"url": f"{receiver.url}/big?bytes={20 * READ}"}))
    assert (type(outcome), outcome.http_status) == (Succeeded, 200)
    assert outcome.output is not None
    assert outcome.output.content.count(b"x") == LIMIT
    assert outcome.output.truncated
    assert outcome.output.size == 20 * READ


def test_empty_response_has_no_output(receiver: Receiver) -> None:
    assert call(claimed({"url": f"{receiver.url}/status/200?times=9"})).output is None


def test_closed_connection_and_a_refused_one_are_connection_failures(receiver: Receiver) -> None:
    for url in (f"{receiver.url}/close?token=secret", f"http://127.0.0.1:{reserve_port()}/?token=secret"):
        outcome = call(claimed({"url": url}))
        assert isinstance(outcome, Failed)
        assert outcome.failure.reason is Reason.CONNECTION
        assert "127.0.0.1:" in (outcome.error or "")
        assert "secret" not in (outcome.error or "")


def test_invalid_http_response_is_not_requested_again() -> None:
    """The target has done its work; as a connection that broke it would be called three times."""

    async def main() -> None:
        async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            await reader.readuntil(b"\r\n\r\n")
            writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\nContent-Length: 3\r\n\r\nok")

        async with await asyncio.start_server(answer, "127.0.0.1", 0) as server:
            port = server.sockets[0].getsockname()[1]
            runner = HttpRunner(Settings(http_allow=LOOPBACK))
            outcome = await runner.run(begun(claimed({"url": f"http://127.0.0.1:{port}/"})))
            await runner.close()
        assert isinstance(outcome, Failed)
        assert outcome.failure.reason is Reason.BAD_ANSWER
        assert not retryable(RetryPolicy(), outcome.failure)
        assert "several lengths" in (outcome.error or "")

    asyncio.run(main())


def test_task_that_cannot_be_read_is_a_bad_task() -> None:
    for task in ({}, {"docker": {}}, {"http": {"url": "ftp://x/"}}, {"http": {"url": "http://h/", "new": 1}}):
        outcome = call(claimed(task))
        assert isinstance(outcome, Failed)
        assert outcome.failure.reason is Reason.BAD_TASK
        assert not retryable(RetryPolicy(), outcome.failure)


@pytest.mark.parametrize(
    ("policy", "calls"),
    [({"maxAttempts": 1}, 1), ({"noRetryOn": ["connection"]}, 1), ({"maxAttempts": 2}, 2)],
)
def test_request_is_sent_again_only_if_the_policy_allows(receiver, monkeypatch, policy, calls) -> None:
    for name in ("RACE_SECONDS", "RECENT_SECONDS", "KEEPALIVE_SECONDS"):
        monkeypatch.setattr(connection_pool, name, PATIENCE)
    closing = replace(claimed({"url": f"{receiver.url}/close"}, number=1), retry_policy=policy)
    assert call(claimed({"url": f"{receiver.url}/ok"}), closing).failure.reason is Reason.CONNECTION
    assert len(receiver.requests()) == 1 + calls
