"""A job's timeout and attempts apply to its workflow when set explicitly, even to their default values."""

from __future__ import annotations

from typing import Any

import pytest

from tocsin.errors import InvalidError
from tocsin.model.merge import merge_job
from tocsin.model.problems import parse_job
from tocsin.model.workflow_limits import has_attempts, has_timeout

JOB = {"name": "nightly", "task": {"workflow": {"name": "shop.pay"}}}


def _holds(document: dict[str, Any]) -> tuple[bool, bool]:
    task = document["task"]["workflow"]
    return has_timeout(task), has_attempts(task)


@pytest.mark.parametrize(
    ("more", "holds"),
    [
        ({}, (False, False)),
        ({"timeout": "5m"}, (True, False)),
        ({"timeoutSec": 86_400 * 30}, (True, False)),
        ({"retryPolicy": {"maxAttempts": 3}}, (False, True)),
        ({"retryPolicy": {"maxAttempts": 5, "initial": "1s"}}, (False, True)),
        ({"retryPolicy": {"initial": "1s"}}, (False, False)),
    ],
)
def test_named_options_hold_and_stay_so_when_the_document_is_sent_back(
    more: dict[str, Any], holds: tuple[bool, bool]
) -> None:
    document = parse_job(JOB | more).document()
    assert _holds(document) == holds
    assert parse_job(document).document() == document


def test_patch_names_options_and_takes_them_away() -> None:
    document = parse_job(JOB).document()
    assert "limits" not in document["task"]["workflow"], "a stored job of the previous release stays as it is"
    document = parse_job(merge_job(document, {"timeout": "5m"})).document()
    assert _holds(document) == (True, False)
    document = parse_job(merge_job(document, {"timeout": None, "retryPolicy": {"maxAttempts": 3}})).document()
    assert _holds(document) == (False, True)


def test_stored_job_of_an_earlier_release_gets_no_limits() -> None:
    stored = parse_job(JOB).document() | {"timeoutSec": 7200.0}
    assert _holds(parse_job(stored).document()) == (False, False)


def test_only_a_workflow_may_take_longer_than_a_day() -> None:
    with pytest.raises(InvalidError) as refused:
        parse_job({"name": "x", "task": {"http": {"url": "http://shop/"}}, "timeout": "25h"})
    (problem,) = refused.value.problems
    assert (problem.pointer, problem.code, problem.fix) == (
        "#/timeout",
        "less_than_equal",
        "write 24h or less",
    )
