"""Outcomes of polls: a wrong failure would start the work again."""

from __future__ import annotations

import asyncio
import gzip
import json
from typing import Any

import pytest
from msgspec.structs import replace

from tests.support.attempt import attempt, begun
from tests.support.ports import reserve_port
from tocsin.config.settings import Settings
from tocsin.model.status import Reason
from tocsin.security.egress import LOOPBACK
from tocsin.store.attempts.records import Ending, Result
from tocsin.store.secrets.reading import Secrets
from tocsin_tasks.execution.outcome import Resume, conclude
from tocsin_tasks.http.runner import HttpRunner

LIMIT = 10_000
BY_STATE = {
    "success": {"pointer": "/state", "equals": "done"},
    "failure": {"pointer": "/state", "equals": "failed"},
}


def polled(state: str, size: int = 0, *, seconds_left: float = 60, **fields: Any) -> Result:
    """Poll a target whose compressed response has this state, and return the result of a first attempt."""

    async def respond(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        body = gzip.compress(json.dumps({"state": state}).ljust(size).encode())
        writer.write(b"HTTP/1.1 200 OK\r\nContent-Encoding: gzip\r\n\r\n" + body)
        writer.close()

    async def main() -> Result:
        async with await asyncio.start_server(respond, "127.0.0.1", 0) as server:
            url = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}/"
            task = {"http": {"url": url, "completion": "poll", "poll": BY_STATE, **fields}}
            poll = begun(replace(attempt(task, timeout=seconds_left, number=1), poll_url=url))
            poll.secrets = Secrets(values={"key": "open-sesame"})
            runner = HttpRunner(Settings(http_allow=LOOPBACK, output_limit=100, response_limit=LIMIT))
            outcome = await runner.run(poll)
            await runner.close()
        return conclude(poll.claimed, outcome)

    return asyncio.run(main())


@pytest.mark.parametrize(
    ("state", "size", "seconds_left", "ending", "reason"),
    [
        ("done", LIMIT, 60, Ending.SUCCEEDED, None),
        ("failed", LIMIT, 60, Ending.RETRY, Reason.REPORTED),
        ("running", LIMIT, 60, Ending.POLL, Reason.POLLING),
        ("done", LIMIT + 1, 60, Ending.FAILED, Reason.BAD_ANSWER),
        ("done", 0, 0, Ending.SUCCEEDED, None),
        ("running", 0, 0, Ending.RETRY, Reason.TIMEOUT),
    ],
)
def test_whole_response_decides_even_after_the_timeout(state, size, seconds_left, ending, reason) -> None:
    result = polled(state, size, seconds_left=seconds_left)
    assert (result.ending, result.reason) == (ending, reason)


def test_condition_on_the_status_needs_no_body() -> None:
    result = polled("done", LIMIT + 1, poll={})
    assert (result.ending, result.output.truncated) == (Ending.SUCCEEDED, True)


def test_polling_continues_without_a_token() -> None:
    client = {
        "tokenUrl": f"http://127.0.0.1:{reserve_port()}/",
        "clientId": "a",
        "clientSecret": "${secret:key}",
    }
    assert polled("done", auth={"oauth2": client}).ending is Ending.POLL
    assert (
        "last poll failed: the token endpoint"
        in polled("done", auth={"oauth2": client}, seconds_left=0).error
    )


def test_interrupted_poll_keeps_its_url() -> None:
    result = conclude(replace(attempt({}), poll_url="http://target.example/7"), Resume(error="stopped"))
    assert (result.ending, result.poll_url) == (Ending.POLL, "http://target.example/7")
