"""Decorator that declares a job next to the Celery task that it runs.

    @job("30 2 * * 1-5", time_zone="Europe/Berlin")
    @app.task
    def close_day(region="eu"): ...

    client.apply(declared())

The decorator sends nothing, so importing a module needs no server.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, TypeVar

from pydantic.alias_generators import to_camel

T = TypeVar("T")
_OF_THE_TASK = ("queue", "exchange", "routing_key", "priority", "expires", "headers", "completion")


@dataclass(frozen=True, slots=True)
class _Declared:
    task: Any  # Celery task; a lazy one gets its name at the first access
    document: dict[str, Any]
    message: dict[str, Any]


_jobs: list[_Declared] = []


def job(
    schedule: str | Mapping[str, Any] | None = None,
    *,
    time_zone: str | None = None,
    name: str | None = None,
    args: Sequence[Any] = (),
    kwargs: Mapping[str, Any] | None = None,
    **fields: Any,
) -> Callable[[T], T]:
    """Declare a job that runs the decorated Celery task. Use it repeatedly, with a `name`, for several jobs.

    `fields` are those of the job document (`timeout="20m"`, `retry_policy={"maxAttempts": 5}`) and of its task
    (`queue`, `expires`, `completion`, …). The default `name` is that of the task.
    """
    if time_zone is not None:
        schedule = {
            **({"cron": schedule} if isinstance(schedule, str) else schedule or {}),
            "timeZone": time_zone,
        }
    message = {to_camel(key): fields.pop(key) for key in _OF_THE_TASK if key in fields}
    message |= {"args": list(args)} if args else {}
    message |= {"kwargs": dict(kwargs)} if kwargs else {}
    document = {to_camel(key): value for key, value in fields.items()}
    document |= {"schedule": schedule} if schedule is not None else {}
    document |= {"name": name} if name else {}

    def declare(task: T) -> T:
        _check_task(task)
        _jobs.append(_Declared(task, document, message))
        return task

    return declare


def _check_task(task: Any) -> None:
    """Raise TypeError for anything but a Celery task, which is recognized without importing Celery."""
    task_class = task if isinstance(task, type) else task.__class__  # `type` would return that of a proxy
    classes = {f"{base.__module__}.{base.__name__}" for base in task_class.__mro__}
    if "celery.app.task.Task" in classes:
        return
    name, fix = getattr(task, "__qualname__", f"a {task_class.__name__} object"), "write @job above @app.task"
    if "tocsin.workflows.definitions.Workflow" in classes:
        name, fix = f"workflow {task.name}", f"create a job with `task: {{workflow: {{name: {task.name}}}}}`"
    elif "tocsin.workflows.definitions.Activity" in classes:
        name, fix = f"activity {task.name}", "call it in a workflow, and create a job with that as its task"
    raise TypeError(f"{name} is not a Celery task, so @job cannot run it: {fix}")


def declared(prefix: str = "") -> list[dict[str, Any]]:
    """Return the documents of all jobs that the imported modules declare.

    `prefix` selects tasks whose names start with it. Raises ValueError if two jobs have the same name.
    """
    documents = [
        {
            "name": declared_job.task.name,
            **declared_job.document,
            "task": {"celery": {"name": declared_job.task.name, **declared_job.message}},
        }
        for declared_job in _jobs
        if declared_job.task.name.startswith(prefix)
    ]
    duplicates = [
        name
        for name, count in Counter(declared_job["name"] for declared_job in documents).items()
        if count > 1
    ]
    if duplicates:
        raise ValueError(f"two jobs are named {duplicates[0]}: set a different name in each @job")
    return documents
