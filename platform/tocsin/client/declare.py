"""Decorator that declares a job next to the function, Celery task or workflow that it runs.

    @job("30 2 * * 1-5", time_zone="Europe/Berlin")
    def close_day(region="eu"): ...

    client.apply(declared())

The decorator sends nothing, so importing a module needs no server.
"""

from __future__ import annotations

import inspect
import os
import sys
from annotationlib import Format
from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from pydantic.alias_generators import to_camel

# Arguments of the decorator that are fields of the task, by its kind.
_TASK_FIELDS = {
    "celery": ("queue", "exchange", "routing_key", "priority", "expires", "headers", "completion"),
    "function": ("stop_grace",),
}
_DEFAULTS = {"function": {"concurrency": "skip"}}  # as in APScheduler


@dataclass(frozen=True, slots=True, kw_only=True)
class Declaration:
    """Use of `@job`, with its place in the source."""

    kind: str
    target: Any  # function, workflow or Celery task; a lazy task gets its name at the first access
    fields: dict[str, Any]
    task_fields: dict[str, Any]
    file: str
    line: int

    @property
    def target_name(self) -> str:
        """Name by which workers know the target."""
        if self.kind == "function":
            return f"{self.target.__module__}.{self.target.__qualname__}"
        return str(self.target.name)

    def document(self) -> dict[str, Any]:
        """Return the job's document. Raises TypeError if a decorator above has changed the function's kind."""
        if self.kind == "function":
            bound = getattr(sys.modules.get(self.target.__module__), self.target.__name__, None)
            for kind, decorator in ((_CELERY_TASK, "@app.task"), (_WORKFLOW, "@workflow")):
                if kind in _classes_of(bound):
                    raise TypeError(
                        f"{self.target_name} has @job below {decorator}: write @job above {decorator}"
                    )
        task = {self.kind: {"name": self.target_name, **self.task_fields}}
        return {"name": self.target_name, **_DEFAULTS.get(self.kind, {}), **self.fields, "task": task}


_CELERY_TASK = "celery.app.task.Task"
_WORKFLOW = "tocsin.workflows.definitions.Workflow"
_jobs: list[Declaration] = []


def job[T](
    schedule: str | Mapping[str, Any] | None = None,
    *,
    time_zone: str | None = None,
    name: str | None = None,
    args: Sequence[Any] = (),
    kwargs: Mapping[str, Any] | None = None,
    **fields: Any,
) -> Callable[[T], T]:
    """Declare a job that runs the decorated function, Celery task or workflow. Repeat it with `name` for more.

    `fields` are those of the job document (`timeout="20m"`, `retry_policy={"maxAttempts": 5}`) and of its task
    (`queue`, `expires`, `completion`, …). The default `name` is that of the function or task.
    """
    if callable(schedule):
        raise TypeError('@job needs parentheses: write @job("30 7 * * *"), or @job() for manual runs only')
    if "timezone" in fields:
        raise TypeError("@job has no argument timezone: write time_zone")
    if time_zone is not None:
        schedule = {
            **({"cron": schedule} if isinstance(schedule, str) else schedule or {}),
            "timeZone": time_zone,
        }
    fields |= {"schedule": schedule} if schedule is not None else {}
    fields |= {"name": name} if name else {}
    arguments = {key: value for key, value in (("args", list(args)), ("kwargs", dict(kwargs or {}))) if value}
    caller = sys._getframe(1)
    file = caller.f_code.co_filename
    line = caller.f_lineno

    def declare(decorated: T) -> T:
        kind, target = _target_of(decorated)
        if kind == "function":
            _check_function(target, args, kwargs or {})
        of_task = _TASK_FIELDS.get(kind, ())
        task_fields = {to_camel(key): value for key, value in fields.items() if key in of_task} | arguments
        job_fields = {to_camel(key): value for key, value in fields.items() if key not in of_task}
        _jobs.append(
            Declaration(
                kind=kind, target=target, fields=job_fields, task_fields=task_fields, file=file, line=line
            )
        )
        return decorated

    return declare


def _classes_of(value: Any) -> set[str]:
    """Return the names of an object's classes, so that Celery need not be imported."""
    own_class = value if isinstance(value, type) else value.__class__  # `type` would return that of a proxy
    return {f"{base.__module__}.{base.__name__}" for base in own_class.__mro__}


def _target_of(decorated: Any) -> tuple[str, Any]:
    """Return the kind of task and its target. Raises TypeError for objects of any other type."""
    classes = _classes_of(decorated)
    if _CELERY_TASK in classes:
        return "celery", decorated
    if _WORKFLOW in classes:
        return "workflow", decorated
    if "tocsin.workflows.definitions.Activity" in classes:
        return "function", decorated.function
    if inspect.isfunction(decorated):
        return "function", decorated
    name = getattr(decorated, "__qualname__", f"a {decorated.__class__.__name__} object")
    raise TypeError(f"{name} is not a function, a Celery task or a workflow, so @job cannot run it")


def _check_function(function: Callable[..., Any], args: Sequence[Any], kwargs: Mapping[str, Any]) -> None:
    """Raise TypeError unless a worker can find the function by its name, and call it with these arguments."""
    name = function.__qualname__
    if function.__module__ == "__main__" or not name.isidentifier():
        raise TypeError(
            f"workers cannot import {name}: define it with def at the top level of a module, not a script"
        )
    if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
        raise TypeError(f"{name} is a generator, so a call would execute nothing: remove yield")
    try:
        inspect.signature(function, follow_wrapped=False, annotation_format=Format.FORWARDREF).bind(
            *args, **kwargs
        )
    except TypeError as error:
        raise TypeError(f"@job cannot call {name} ({error}): correct its args and kwargs") from None


def declarations() -> list[Declaration]:
    """Return the uses of `@job` in all imported modules."""
    return list(_jobs)


def functions() -> dict[str, Callable[..., Any]]:
    """Return the plain functions with `@job`, by name. Workers execute no others."""
    return {
        declaration.target_name: declaration.target for declaration in _jobs if declaration.kind == "function"
    }


def import_modules(names: Iterable[str]) -> None:
    """Import modules with `@job`, also from the working directory. Raises InvalidError."""
    from tocsin.workflows.team_code import loading

    if os.getcwd() not in sys.path:
        sys.path.append(os.getcwd())
    loading.import_modules(names, "TOCSIN_FUNCTIONS")


def declared(prefix: str = "") -> list[dict[str, Any]]:
    """Return the documents of all jobs that the imported modules declare.

    `prefix` selects functions and tasks whose names start with it. Raises ValueError if two jobs have the same name.
    """
    documents = [
        declaration.document() for declaration in _jobs if declaration.target_name.startswith(prefix)
    ]
    duplicates = [
        name for name, count in Counter(document["name"] for document in documents).items() if count > 1
    ]
    if duplicates:
        raise ValueError(f"two jobs are named {duplicates[0]}: set a different name in each @job")
    return documents
