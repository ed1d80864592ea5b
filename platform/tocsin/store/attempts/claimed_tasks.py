"""The task of an attempt, from the columns that `attempts.CLAIM` returns. Pure.

The first of these applies:

1. `changed_task`: the run was started with changes.
2. `begun_task`: this attempt began before its job was edited.
3. `task`, which is the step's own task or else that of the job, with the exact `json_body`.

An attempt that begins applies the run's `task_patches` to the present task of its job.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import lru_cache
from typing import Any, NamedTuple

from tocsin.workflows.values.exact_json import task_from_text, task_with_body
from tocsin.workflows.values.json_text import decode_json

CACHED_TASK = 2000  # longest text of a task that a worker keeps for the job's next run


class Patches(NamedTuple):
    """Changes of a run that must be applied to the task of its job; see `task_patches`."""

    job_task: dict[str, Any]
    changes: Sequence[dict[str, Any]]


class ClaimedTask(NamedTuple):
    """Task of an attempt. Runs of the same job share it, so it must not be changed."""

    task: dict[str, Any]
    text: str  # in which template variables can be searched
    cache_key: str  # empty unless the text is short, and is all that the task depends on
    patches: Patches | None


def task_of(row: Any, attempt: int) -> ClaimedTask:
    """Return the task of this attempt of a claimed run."""
    has_begun_task = bool(row.begun_task) and row.begun_task["attempt"] == attempt
    needs_patches = row.task_patches and not has_begun_task and not row.poll_url
    patches = Patches(_job_task(row), row.task_patches) if needs_patches else None
    if run_task := row.changed_task or (has_begun_task and row.begun_task["task"]):
        return ClaimedTask(run_task, str(run_task), "", patches)
    is_cached = row.json_body is None and len(row.task) <= CACHED_TASK
    return ClaimedTask(_job_task(row), row.task, row.task if is_cached else "", patches)


def _job_task(row: Any) -> dict[str, Any]:
    task = _cached_task(row.task) if len(row.task) <= CACHED_TASK else _cached_task.__wrapped__(row.task)
    return task_with_body(task, row.json_body)


@lru_cache(1000)
def _cached_task(text: str) -> dict[str, Any]:
    return task_from_text(decode_json(text))
