"""A workflow that starts each second, next to the jobs of a test of an operator's procedure."""

from __future__ import annotations

import os

from tests.e2e.witness import check_each_second_ran_once
from tests.support.paths import APPS
from tests.support.platform import Platform


def environment(python_path: str = "") -> dict[str, str]:
    """Return the variables of workers that execute the workflow."""
    return {
        "TOCSIN_WORKFLOWS": "workflows.steady",
        "PYTHONPATH": os.pathsep.join(filter(None, [python_path, str(APPS)])),
    }


def start(platform: Platform, name: str = "orders") -> str:
    """Create the job of the workflow, and return its ID."""
    task = {"workflow": {"name": "workflows.steady.order", "args": [5]}}
    return platform.create(name, "", task=task, schedule={"every": "1s"}, concurrency="allow")


def judge(platform: Platform, job: str) -> None:
    """End the schedule, and assert that the workflow of each second has the right result."""
    runs = platform.quiet(job)
    check_each_second_ran_once(run["runId"] for run in runs)
    assert {run["status"] for run in runs} == {"succeeded"}
    assert {platform.run(run["runId"])["output"]["text"] for run in runs} == {"20"}
