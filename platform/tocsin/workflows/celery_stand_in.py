"""Celery tasks of a workflow under test: executed by Celery's current app, unless they are replaced."""

from __future__ import annotations

import json
from collections.abc import Callable
from importlib import import_module
from typing import Any

from tocsin.model.celery_task import ERRBACK_TASK, OPTIONS_HEADER
from tocsin.workflows import celery_values
from tocsin.workflows.errors import PermanentError


def execute(task: dict[str, Any], stand_in: Callable[..., Any] | None, task_id: str) -> Any:
    """Return the encoded result of a signature's task, or raise its exception."""
    task = celery_values.decode(task)
    return celery_values.encode(stand_in(task) if stand_in else _apply(task, task_id))


def _apply(task: dict[str, Any], task_id: str) -> Any:
    app, name = import_module("celery").current_app, task["name"]
    if name == ERRBACK_TASK:
        request, exception, traceback = task["args"]
        context = import_module("celery.app.task").Context(request, delivery_info={"is_eager": True})
        error = app.backend.exception_to_python(exception)
        return app.backend.mark_as_failure(context.id, error, traceback, request=context, store_result=False)
    if name not in app.tasks:
        raise PermanentError(
            f"Celery's current app has no task {name}: import it, or pass activities={{'celery': …}}"
        )
    options = {"task_id": task_id} | celery_values.decode(json.loads(task["headers"].pop(OPTIONS_HEADER)))[
        "options"
    ]
    result = app.tasks[name].apply(
        task["args"], task["kwargs"], headers=task["headers"], throw=False, **options
    )
    if result.failed():
        error = result.result
        error.details = {
            "id": result.id,
            "traceback": result.traceback,
            "exception": celery_values.encode(app.backend.prepare_exception(error, "json")),
        }
        raise error
    if not result.successful():
        raise PermanentError(
            f"the task has ended as {result.state}, so it has no result", details={"state": result.state}
        )
    return result.result
