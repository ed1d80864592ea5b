"""Workflows that alternate between two workers: results reach their callers, and no log line is repeated."""

from __future__ import annotations

import os
from typing import Any

import pytest

from tests.support.paths import APPS
from tests.support.workflows import Shop
from tests.tasks.workflows.results import ended, result_of
from workflows import handed_over  # noqa: F401  # registers the workflows, which `ended` replays

pytestmark = pytest.mark.slow

NAMES = ("over_an_object", "over_a_set", "as_they_end", "in_groups", "changed", "chapters")
EACH = 3


def _start(shop: Shop, name: str) -> str:
    answer = shop.platform.client.post("/workflows", json={"workflow": f"workflows.handed_over.{name}"})
    assert answer.status_code == 201, answer.text
    return str(answer.json()["runId"])


def _right(name: str, result: list[list[Any]]) -> bool:
    """Return whether each result is paired with the right name."""
    if name == "changed":
        return result[0][0] == result[0][1]
    return all(text == f"price of {fruit}" for fruit, text in result)


@pytest.mark.long
def test_workflows_that_two_workers_share(shop: Shop) -> None:
    path = os.pathsep.join([str(APPS), os.environ.get("PYTHONPATH", "")])
    env = {"TOCSIN_WORKFLOWS": "workflows.handed_over", "PYTHONPATH": path}
    workers = [shop.worker(**env, PYTHONHASHSEED=seed) for seed in ("1", "2")]
    runs = [(name, _start(shop, name)) for name in NAMES * EACH]
    results = []
    for name, run in runs:  # old chapters are not kept, so `ended` would miss them
        end = shop.platform.wait_for_end(run) if name == "chapters" else ended(shop, run)
        results.append((name, result_of(end)))
    assert [(name, result) for name, result in results if not _right(name, result)] == []
    lengths = {name: len(result) for name, result in results}
    assert lengths == dict(zip(NAMES, (2, 4, 6, 6, 1, 1), strict=True))
    lines = [line for worker in workers for line in worker.text().splitlines() if "in chapter" in line]
    assert len(lines) == 4 * EACH
    assert len({line.split("in chapter")[1] for line in lines}) == 4 * EACH
