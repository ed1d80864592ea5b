"""Errors about documents and settings never show pydantic's own messages."""

from __future__ import annotations

import re
from typing import Any, get_args

import pytest
from pydantic_core.core_schema import ErrorType

from tocsin.config.settings import load
from tocsin.errors import InvalidError
from tocsin.model.job import JobDocument
from tocsin.model.problems import parse_job
from tocsin.model.validation_messages import detail

FOREIGN = re.compile(
    r"[Ii]nput|[Ee]xtra|[Vv]alue error|[Ff]ield required|permitted|valid (string|integer|number)|instance of"
)
GOOD: dict[str, Any] = {
    "name": "a", "task": {"http": {"url": "https://x.example/"}}, "schedule": "@daily", "labels": {"a": "b"},
    "retryPolicy": {"retryOn": [404]}, "concurrency": {"max": 2}, "catchUp": {"mode": "all"},
}  # fmt: skip
ODD = [
    None,
    True,
    5,
    -1,
    1.5,
    "",
    "x",
    "5",
    [],
    ["x"],
    {},
    {"x": 1},
    {"http": {"url": 5}},
    "x" * 5000,
    float("nan"),
]
DOCKER = {"image": "a:1", "memory": "1g", "volumes": [], "env": {}}


def problem_texts(document: dict[str, Any]) -> list[str]:
    try:
        parse_job(document)
    except InvalidError as error:
        return [f"{problem.detail}; {problem.fix}" for problem in error.problems]
    return []


def test_errors_never_show_pydantic_messages() -> None:
    names = [field.alias or name for name, field in JobDocument.model_fields.items()]
    below = [
        ("retryPolicy", n) for n in ("maxAttempts", "factor", "initialSec", "initial", "jitter", "retryOn")
    ]
    below += [("concurrency", n) for n in ("overlap", "max")] + [("catchUp", "mode"), ("catchUp", "window")]
    documents = [GOOD | {name: odd} for name in (*names, "nonsense") for odd in ODD]
    documents += [GOOD | {name: {key: odd}} for name, key in below for odd in ODD]
    http = (
        "url",
        "method",
        "headers",
        "body",
        "expectStatus",
        "followRedirects",
        "maxRedirects",
        "completion",
        "x",
    )
    documents += [GOOD | {"task": {"http": GOOD["task"]["http"] | {key: odd}}} for key in http for odd in ODD]
    documents += [
        GOOD | {"task": {"docker": DOCKER | {key: odd}}}
        for key in (*DOCKER, "command", "cpus")
        for odd in ODD
    ]
    documents += [
        GOOD | {"task": {"celery": {"name": "a.b", key: odd}}}
        for key in ("args", "kwargs", "queue")
        for odd in ODD
    ]
    messages = {text for document in documents for text in problem_texts(document)}
    assert len(messages) > 60
    assert [text for text in messages if FOREIGN.search(text)] == []


def test_every_kind_of_error_has_words() -> None:
    for kind in get_args(ErrorType):
        assert not FOREIGN.search(detail(kind, "Value error, write it", "timeout", 5))


@pytest.mark.parametrize(
    ("variable", "value", "said"),
    [
        (
            "RETENTION_DAYS",
            "soon",
            "`soon` is not a whole number; write a whole number in TOCSIN_RETENTION_DAYS",
        ),
        ("BODY_LIMIT", "-1", "`-1` is too small; write 1024 or more in TOCSIN_BODY_LIMIT"),
        ("BROKER_URL", "x", "TOCSIN_BROKER_URL: write a URL such as amqp://host"),
    ],
)
def test_setting_is_refused_in_our_words(
    variable: str, value: str, said: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv(f"TOCSIN_{variable}", value)
    with pytest.raises(InvalidError) as caught:
        load()
    assert said in str(caught.value)
    assert not FOREIGN.search(str(caught.value))
