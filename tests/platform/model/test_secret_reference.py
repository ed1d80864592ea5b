"""Secret references: where they are allowed and how they are resolved."""

from __future__ import annotations

from typing import Any

import pytest

from tocsin.errors import InvalidError
from tocsin.model.problems import parse_job
from tocsin.model.secret_reference import fill_secrets, name_in, references, secret_names

VALUES = {"a": "A$1", "b.c-d": "${secret:a}"}


@pytest.mark.parametrize(
    ("text", "filled"),
    [
        ("plain $5 {x}", "plain $5 {x}"),
        ("Bearer ${secret:a}", "Bearer A$1"),
        ("${secret:a}${secret:b.c-d}", "A$1${secret:a}"),
        ("$${secret:a}", "${secret:a}"),
        ("$$${secret:a}", "$A$1"),
        ("{secret:a}", "{secret:a}"),
    ],
)
def test_reference_becomes_its_value_once(text: str, filled: str) -> None:
    assert fill_secrets(text, VALUES) == filled


def test_references_are_found_with_their_locations() -> None:
    task = {"http": {"headers": {"X/Y": "${secret:a} $${secret:no}"}, "json": [1, {"k": "${secret:b}"}]}}
    assert list(references(task, "#")) == [("a", "#/http/headers/X~1Y"), ("b", "#/http/json/1/k")]
    assert [name_in(text) for text in ("${secret:a}", "x${secret:a}", "a")] == ["a", None, None]


URL = "https://example.com/"
BAD: list[tuple[dict[str, Any], str, str]] = [
    ({"http": {"url": "https://${secret:a}/x"}}, "#/task/http/url", "secret_place"),
    ({"http": {"url": "https://${secret:a}.example.com"}}, "#/task/http/url", "secret_place"),
    ({"http": {"url": URL, "headers": {"X": "${secret:a b}"}}}, "#/task/http/headers/X", "secret_name"),
    ({"http": {"url": URL, "json": {"k": "${secret:}"}}}, "#/task/http/json", "secret_name"),
    ({"celery": {"name": "a.b", "args": ["${secret:a}"]}}, "#/task/celery/args", "secret_place"),
    ({"celery": {"name": "a.b", "kwargs": {"k": "${secret:a}"}}}, "#/task/celery/kwargs", "secret_place"),
    ({"celery": {"name": "a.b", "headers": {"k": "${secret:a}"}}}, "#/task/celery/headers", "secret_place"),
    ({"docker": {"image": "a", "command": ["sh", "${secret:a}"]}}, "#/task/docker/command", "secret_place"),
    (
        {"docker": {"image": "a", "secretFiles": {"../x": "a"}}},
        "#/task/docker/secretFiles",
        "docker_secret_file",
    ),
]


@pytest.mark.parametrize(("task", "pointer", "code"), BAD)
def test_references_in_other_fields_are_rejected(task: dict[str, Any], pointer: str, code: str) -> None:
    with pytest.raises(InvalidError) as caught:
        parse_job({"name": "x", "task": task})
    assert [(p.pointer, p.code) for p in caught.value.problems] == [(pointer, code)]


def test_secret_names_are_those_of_the_references() -> None:
    task = {"url": "/${secret:a}/$${secret:b}", "json": [{"c": ("${secret:c}", 1, None)}], "${secret:d}": "{"}
    assert secret_names(task) == {name for name, _ in references(task)} == {"a", "c"}
