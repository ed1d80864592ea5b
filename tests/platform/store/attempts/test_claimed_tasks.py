"""Precedence of the columns that an attempt's task comes from."""

from __future__ import annotations

import json
from types import SimpleNamespace

import pytest

from tocsin.store.attempts.claimed_tasks import CACHED_TASK, Patches, task_of


def http(name, **fields):
    return {"http": {"url": f"https://example.com/{name}", **fields}}


JOB, CHANGED, BEGUN, LONG = http("job"), http("changed"), http("begun"), http("x" * CACHED_TASK)
CHANGES = [{"http": {"method": "PUT"}}]
STARTED_WITH_CHANGES = {"changed_task": CHANGED, "task_patches": CHANGES}


@pytest.mark.parametrize(
    ("columns", "task", "is_cached", "patches"),
    [
        ({}, JOB, True, None),
        ({"task": json.dumps(LONG)}, LONG, False, None),
        ({"json_body": {"b": 1, "a": 2}}, http("job", json={"b": 1, "a": 2}), False, None),
        ({"begun_task": {"attempt": 2, "task": BEGUN}}, BEGUN, False, None),
        ({"begun_task": {"attempt": 1, "task": BEGUN}}, JOB, True, None),
        ({"changed_task": CHANGED}, CHANGED, False, None),
        (STARTED_WITH_CHANGES, CHANGED, False, Patches(JOB, CHANGES)),
        (STARTED_WITH_CHANGES | {"poll_url": "https://example.com/1"}, CHANGED, False, None),
        (STARTED_WITH_CHANGES | {"begun_task": {"attempt": 2, "task": BEGUN}}, CHANGED, False, None),
        (
            STARTED_WITH_CHANGES | {"begun_task": {"attempt": 1, "task": BEGUN}},
            CHANGED,
            False,
            Patches(JOB, CHANGES),
        ),
    ],
)
def test_task_of_the_second_attempt(columns, task, is_cached, patches):
    empty = dict.fromkeys(("json_body", "changed_task", "begun_task", "task_patches", "poll_url"))
    claimed_task = task_of(SimpleNamespace(**empty | {"task": json.dumps(JOB)} | columns), 2)
    assert (claimed_task.task, bool(claimed_task.cache_key), claimed_task.patches) == (
        task,
        is_cached,
        patches,
    )
    assert task["http"]["url"] in claimed_task.text
