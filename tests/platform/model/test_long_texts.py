"""Texts that make a backtracking pattern run for hours. A regression shows as a timeout of the test."""

from __future__ import annotations

import random
import re
from types import SimpleNamespace

import pytest
from pydantic_core import PydanticCustomError

from tocsin import yaml_strict
from tocsin.model.secret_reference import fill_secrets, references
from tocsin.model.tasks.notice_task import NoticeTask
from tocsin.model.template import check_template, fill, variables
from tocsin.store.jobs.listing import JobFilter
from tocsin_api.routes.run_event_feed import _matcher
from tocsin_cli.files.jobfile import substitute
from tocsin_cli.views.jobs import _copy
from tocsin_tasks.http.connection import _FOLD

SIZE = 1_000_000


def test_unclosed_braces_are_refused() -> None:
    with pytest.raises(PydanticCustomError, match="no matching"):
        check_template("{" * SIZE)
    assert fill("{{ a }}" + "{" * SIZE, {"a": "x"}) == "x" + "{" * SIZE


def test_unclosed_braces_in_a_channel_stay_text() -> None:
    task = NoticeTask.model_validate({"webhook": "https://example.com/", "json": {"a": "{" * SIZE}})
    assert task.json_body == {"a": "{" * SIZE}


def test_scanner_finds_the_shortest_pairs_of_braces() -> None:
    draw = random.Random(1)
    for _ in range(5000):
        text = "".join(draw.choices(["{", "}", "{{", "}}", "a", " ", "\n"], k=draw.randint(0, 12)))
        expected = [(match[1].strip(), *match.span()) for match in re.finditer(r"(?s)\{\{(.*?)\}\}", text)]
        assert list(variables(text)) == expected, text


@pytest.mark.parametrize("unit", ["$", "${secret:", "${env:"])
def test_unclosed_references_stay_text(unit: str) -> None:
    tail = unit * (SIZE // len(unit))
    assert list(references("${secret:a}" + tail)) == [("a", "")]
    assert fill_secrets("${secret:a}" + tail, {"a": "x"}) == "x" + tail
    assert substitute("${env:A}" + tail, {"A": "x"}, []) == "x" + tail


def test_dollars_without_a_reference_stay_text() -> None:
    dollars = "$" * SIZE + " "
    assert fill_secrets(dollars + "${secret:a}", {"a": "x"}) == dollars + "x"
    assert substitute(dollars + "${env:A}", {"A": "x"}, []) == dollars + "x"
    assert _copy(dollars + "$${env:A}") == dollars + "$$$${env:A}"


def test_spaces_in_a_response_header_are_kept() -> None:
    assert _FOLD.sub(b" ", b"a" + b" " * SIZE + b"b \r\n \r\n\tc") == b"a" + b" " * SIZE + b"b  c"


@pytest.mark.parametrize(
    "text", ["-" * 100_000 + "\n@", "[" + "b" * 100_000 + ", @]"], ids=["dashes", "word"]
)
def test_yaml_error_in_a_long_line_is_explained(text: str) -> None:
    with pytest.raises(yaml_strict.YamlError):
        yaml_strict.read(f"- {text}")


@pytest.mark.parametrize(
    ("pattern", "matches"), [("*a" * 40 + "*b", False), ("*a" * 40, True), ("?*", False), ("[a]*", False)]
)
def test_name_filter_of_a_stream_has_only_stars(pattern: str, matches: bool) -> None:
    job = SimpleNamespace(job_name="a" * 128, job_owner="", job_task_kind="http", job_labels={})
    change = SimpleNamespace(run=SimpleNamespace(row=job))
    assert _matcher(JobFilter(namespace="default", name=pattern))(change) is matches
