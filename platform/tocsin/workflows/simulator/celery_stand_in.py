"""Celery tasks of a workflow under test: executed in this process, unless they are replaced."""

from __future__ import annotations

import json
from collections.abc import Callable
from functools import partial
from importlib import import_module
from typing import Any

from tocsin.model.tasks.celery_task import APPLY_TASK, CHORD_TASK, ERRBACK_TASK, FAILURE_TASK
from tocsin.workflows.celery_canvas import celery_values
from tocsin.workflows.errors import PermanentError


def execute(step: dict[str, Any], stand_in: Callable[..., Any] | None) -> Any:
    """Return the recording of a step, or raise the exception of its task."""
    celery = import_module("celery")
    recording = _hook("recording")
    steps = _hook("steps")
    app = recording.recorded_apps.get(step["app"] or "") or celery.current_app
    if step["name"] == APPLY_TASK:
        return recording.record(app.signature(celery_values.decode(json.loads(step["signature"]))))
    envelope = celery_values.decode(json.loads(step["envelope"]))
    headers = envelope["headers"] | {"task": step["name"], "id": step["id"]}
    args, kwargs, embedded = ((), step["call"], {}) if "call" in step else recording.unpack(step["body"], app)
    if step["name"] in (CHORD_TASK, FAILURE_TASK):
        steps.add_tasks(app)
    elif stand_in is None and step["name"] not in app.tasks:
        raise PermanentError(
            f"Celery's current app has no task {step['name']}: import it, or pass activities={{'celery': …}}"
        )
    if stand_in is None or "call" in step:
        task = app.tasks[step["name"]]
    else:
        task = _replaced_task(app, stand_in, step, envelope)
    request = headers | embedded | {"is_eager": True, "delivery_info": envelope}
    if stand_in is None:
        return _trace(task, args, kwargs, request)
    # Celery calls most errbacks without a message, and has no public way to replace that.
    app.backend._call_task_errbacks = partial(_replaced_errbacks, stand_in)
    try:
        return _trace(task, args, kwargs, request)
    finally:
        del app.backend._call_task_errbacks


def _replaced_errbacks(stand_in: Callable[..., Any], request: Any, error: Exception, traceback: Any) -> None:
    if request.errbacks:
        facts = {name: request.get(name) for name in ("id", "task", "args", "kwargs", "errbacks")}
        exception = {
            "exc_module": type(error).__module__,
            "exc_type": type(error).__qualname__,
            "exc_message": error.args,
        }
        stand_in({"name": ERRBACK_TASK, "args": [facts, exception, traceback], "kwargs": {}})


def _trace(task: Any, args: Any, kwargs: Any, request: dict[str, Any]) -> Any:
    """Execute a task and its own retries."""
    steps = _hook("steps")
    steps.prepare(task)
    tracer = import_module("celery.app.trace").build_tracer(task.name, task, eager=True, app=task.app)
    step = steps.Step(task, stores_results=False)
    attempt = _hook("headers").Attempt(
        request["id"], request["id"], {}, {"step": {}}, is_reported=True, is_continued=True
    )
    with attempt.entered(), step.entered():
        outcome = tracer(request["id"], args, kwargs, request)
    state = outcome.info.state if outcome.info else "SUCCESS"
    if state == "SUCCESS" or step.is_replaced:
        return step.document()
    error = outcome.info.retval
    if state == "RETRY":
        retry = error.sig
        return _trace(task, retry.args, retry.kwargs, request | {"retries": request["retries"] + 1})
    if state != "FAILURE":
        raise PermanentError(f"the task has ended as {state}, so it has no result", details={"state": state})
    error.details = {
        "id": request["id"],
        "traceback": outcome.retval.traceback,
        "exception": celery_values.encode(task.backend.prepare_exception(error, "json")),
    }
    error.tocsin_has_used_retries = attempt.has_used_retries
    raise error


def _replaced_task(
    app: Any, stand_in: Callable[..., Any], step: dict[str, Any], envelope: dict[str, Any]
) -> Any:
    """Return a task that calls the stand-in with the fields of a Celery job."""
    headers = envelope["headers"]
    time_limit, soft_time_limit = headers["timelimit"]
    fields = {
        "name": step["name"],
        "queue": envelope["routing_key"],
        "priority": envelope.get("priority"),
        "headers": headers,
        "expiresSec": step.get("expiresSec"),
        "timeLimitSec": time_limit,
        "softTimeLimitSec": soft_time_limit,
    }

    def run(*args: Any, **kwargs: Any) -> Any:
        set_fields = {name: value for name, value in fields.items() if value is not None}
        return stand_in(set_fields | {"args": list(args), "kwargs": kwargs})

    task = type(
        "StandIn", (import_module("celery").Task,), {"name": step["name"], "run": staticmethod(run)}
    )()
    task.bind(app.tasks["celery.accumulate"].app)  # the app itself, also if `app` is the proxy `current_app`
    return task


def _hook(module: str) -> Any:
    """Return a module of the hook. All of tocsin's packages with workflows contain it, and it needs only Celery."""
    return import_module(f"tocsin_tasks.celery_tasks.tracking.{module}")
