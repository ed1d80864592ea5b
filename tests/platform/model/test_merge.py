"""Merge patches replace the stored fields and defaults that contradict them."""

from __future__ import annotations

from typing import Any

import pytest

from tocsin.model.merge import merge_job
from tocsin.model.problems import parse_job


def test_cron_fields_are_removed_with_the_expression() -> None:
    job = {
        "schedule": {"cron": "0 3 1 * 1", "gap": "skip", "fold": "both", "dayMatch": "all", "jitterSec": 5}
    }
    assert merge_job(job, {"schedule": {"every": "1h"}}) == {"schedule": {"every": "1h", "jitterSec": 5}}


@pytest.mark.parametrize(
    "limit",
    [
        {"key": "k", "max": 5},
        {"key": "k"},
        {"key": "k", "perMinute": 9},
        {"key": "k", "max": 5, "perMinute": 9},
    ],
)
def test_patched_key_has_the_defaults_of_a_new_job(limit: dict[str, Any]) -> None:
    job = {"name": "a", "task": {"http": {"url": "http://127.0.0.1:1/"}}}
    patched = parse_job(merge_job(parse_job(job).document(), {"concurrency": limit}))
    assert patched.concurrency == parse_job(job | {"concurrency": limit}).concurrency


@pytest.mark.parametrize(
    ("kind", "patch", "expected"),
    [
        ("http", {"x-key": "new"}, {"x-key": "new"}),
        ("http", {"x-key": None}, {}),
        ("http", {"x-key": "new", "X-Key": None}, {"x-key": "new"}),
        ("celery", {"x-key": "new"}, {"X-Key": "old", "x-key": "new"}),
    ],
)
def test_http_header_is_patched_in_any_case(kind: str, patch: dict, expected: dict) -> None:
    job = {"task": {kind: {"headers": {"X-Key": "old"}}}}
    assert merge_job(job, {"task": {kind: {"headers": patch}}})["task"][kind]["headers"] == expected
    assert job["task"][kind]["headers"] == {"X-Key": "old"}
