"""The HTTP runner's fast paths give the same results as its general paths."""

from __future__ import annotations

import random
from typing import Any

import httpx
import pytest
from pydantic import ValidationError

from tests.support.attempt import attempt
from tocsin.model.target_url import split_site, url_fault
from tocsin.model.tasks.task import HttpTask
from tocsin_tasks.http.request import Requests
from tocsin_tasks.http.runner import parse_task
from tocsin_tasks.http.target import target_of

SITES = ("http://example.com", "https://a-b.example:8443", "http://127.0.0.1:80", "https://example.com:443")
PIECES = (
    "/",
    "//",
    "/.",
    "/..",
    "a",
    "Z9_~-",
    ".",
    "?",
    "?a=1",
    "&b=",
    "=",
    "%20",
    "%2f",
    "ä",
    " ",
    "#x",
    "+",
    ";",
    ":",
    "@",
)

WEIGHTS = [12, *[1] * 3, *[12] * 2, *[1] * (len(PIECES) - 6)]


def test_split_url_equals_the_fully_parsed_url() -> None:
    dice, split = random.Random(11), 0
    for _ in range(5000):
        url = dice.choice(SITES) + "".join(dice.choices(PIECES, WEIGHTS, k=dice.randrange(6)))
        if url_fault(url) is not None:
            continue
        try:
            whole = httpx.URL(url)
        except httpx.InvalidURL:
            continue
        target = target_of(url)
        assert (target.host, target.path) == (whole.netloc.decode(), whole.raw_path.decode()), url
        split += bool(split_site(url)[1])
    assert split > 300


@pytest.mark.parametrize(
    "task",
    [
        {"url": "http://example.com/a"},
        {"url": "http://example.com/b", "method": "GET"},
        {
            "url": "http://example.com/c?d=1",
            "completion": "poll",
            "poll": {"url": "http://example.com/c?d=1"},
        },
        {"url": "http://example.com/${secret:KEY}"},
        {"url": "http://example.com/f", "json": {"tenant": 1, "days": ["{{ nominalDate }}"]}},
        {"url": "http://example.com/f", "json": {"tenant": 2, "days": ["{{ nominalDate }}"]}},
        {"url": "http://example.com/f", "json": False},
        {"url": "http://example.com/f", "json": None, "body": "x" * 3000},
        {"url": "http://example.com/e", "body": '"url": "http://example.com/e"'},
    ],
)
def test_task_with_another_path_equals_the_fully_parsed_task(task: dict[str, Any]) -> None:
    for _ in range(2):
        assert parse_task(task) == HttpTask.model_validate(task)


@pytest.mark.parametrize(
    "url", ["http://user:pw@example.com/a", "http://0177.0.0.1/a", "ftp://example.com/a"]
)
def test_site_with_a_fault_is_refused_with_any_path(url: str) -> None:
    assert url_fault(url) is not None


@pytest.mark.parametrize("method", ["GET", "HEAD", "DELETE", "OPTIONS"])
def test_request_without_extras_has_the_same_bytes(method: str) -> None:
    task: dict[str, Any] = {"url": "https://example.com/close?day=1", "method": method}
    claimed = attempt({"http": task})
    outgoing = Requests(HttpTask.model_validate(task), claimed, keys=(), callback={}, secrets={})
    target = target_of(outgoing.first.url)
    short = outgoing.request(outgoing.first, target)
    outgoing.authorize("abc")
    assert short == outgoing.request(outgoing.first, target).replace(b"Authorization: Bearer abc\r\n", b"")
    assert short.startswith(
        f"{method} /close?day=1 HTTP/1.1\r\nHost: example.com\r\nUser-Agent: tocsin/".encode()
    )


@pytest.mark.parametrize(
    "fields", [{"json": {"a": ["{{ later }}"]}}, {"json": "${secret:no name}"}, {"json": {}, "body": "text"}]
)
def test_invalid_body_is_rejected_after_a_similar_valid_task(fields: dict[str, Any]) -> None:
    parse_task({"url": "http://example.com/a", "json": {"a": ["{{ runId }}"]}})
    with pytest.raises(ValidationError):
        parse_task({"url": "http://example.com/a", **fields})
