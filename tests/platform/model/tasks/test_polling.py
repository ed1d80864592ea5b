"""Interpretation of a polled target's responses."""

from __future__ import annotations

from typing import Any

import pytest

from tocsin.errors import InvalidError
from tocsin.model.problems import parse, parse_job
from tocsin.model.tasks.polling import Polling

STATE = {
    "success": {"pointer": "/job/state", "equals": ["done", "skipped"]},
    "failure": {"pointer": "/job/state", "equals": "failed"},
}
# polling, status, body → whether the work is done
ANSWERS: list[tuple[dict[str, Any], int, bytes, bool | None]] = [
    ({}, 200, b"", True),
    ({}, 202, b"", None),
    ({}, 303, b"", True),  # the result is elsewhere (RFC 9110, 15.4.4)
    ({}, 404, b"", False),
    ({}, 429, b"", None),
    ({}, 503, b"", None),
    (STATE, 200, b'{"job": {"state": "done"}}', True),
    (STATE, 200, b'{"job": {"state": "running"}}', None),
    (STATE, 200, b'{"job": {"state": "failed"}}', False),
    (STATE, 200, b"no JSON", None),
    (STATE, 200, b'{"job": []}', None),
    ({"success": {"pointer": "/0/a~1b", "equals": 1}}, 200, b'[{"a/b": 1}]', True),
    ({"success": {"pointer": "/0", "equals": True}}, 200, b"[1]", None),
    ({"success": {"status": 303}}, 303, b"", True),
]


@pytest.mark.parametrize(("polling", "status", "body", "done"), ANSWERS)
def test_response_determines_the_state_of_the_work(
    polling: dict[str, Any], status: int, body: bytes, done: bool | None
) -> None:
    assert parse(Polling, polling).verdict(status, body) is done


@pytest.mark.parametrize(
    ("http", "pointer", "code"),
    [
        ({"poll": {}}, "#/task/http/poll", "http_poll"),
        ({"completion": "poll", "poll": {"success": {}}}, "#/task/http/poll/success", "poll_condition"),
        (
            {"completion": "poll", "poll": {"success": {"pointer": "/a"}}},
            "#/task/http/poll/success",
            "poll_condition",
        ),
        (
            {"completion": "poll", "poll": {"success": {"pointer": "a", "equals": 1}}},
            "#/task/http/poll/success/pointer",
            "poll_pointer",
        ),
        ({"completion": "poll", "poll": {"url": "ftp://x/"}}, "#/task/http/poll/url", "http_url"),
        (
            {"completion": "poll", "poll": {"url": "https://x/{{ id }}"}},
            "#/task/http/poll/url",
            "template_name",
        ),
        (
            {"completion": "poll", "poll": {"interval": "10ms"}},
            "#/task/http/poll/interval",
            "greater_than_equal",
        ),
    ],
)
def test_invalid_polling_configuration_is_rejected(http: dict[str, Any], pointer: str, code: str) -> None:
    with pytest.raises(InvalidError) as caught:
        parse_job({"name": "x", "task": {"http": {"url": "https://example.com/", **http}}})
    assert [(p.pointer, p.code) for p in caught.value.problems] == [(pointer, code)]
