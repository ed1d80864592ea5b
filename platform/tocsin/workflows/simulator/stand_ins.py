"""Stand-ins for activities and child workflows in tests, with all attempts but without waiting."""

from __future__ import annotations

import asyncio
import difflib
import inspect
import logging
import re
from collections.abc import Callable, Coroutine, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext
from contextvars import copy_context
from dataclasses import dataclass, replace
from datetime import timedelta
from functools import partial
from typing import Any
from uuid import uuid4

from tocsin.model.policy import Failure, decide_retry
from tocsin.model.status import Reason
from tocsin.model.tasks.celery_task import RETRIES_EXCEEDED, is_step_of_canvas
from tocsin.model.tasks.task import KINDS
from tocsin.schedules import values as durations
from tocsin.workflows import hooks
from tocsin.workflows.activity_context import ActivityContext, running
from tocsin.workflows.catalog import activities_by_name, is_method_with_activity
from tocsin.workflows.definitions import (
    Activity,
    ActivityOptions,
    Workflow,
    activities,
    elsewhere,
    find,
    run_function,
    workflows,
)
from tocsin.workflows.errors import PermanentError, describe, is_permanent, log_activity_failure
from tocsin.workflows.history.events import Event
from tocsin.workflows.history.payload import Payload
from tocsin.workflows.host import Host
from tocsin.workflows.simulator import callers, celery_stand_in, django_thread
from tocsin.workflows.team_code.loading import uses_django
from tocsin.workflows.values import data

logger = logging.getLogger(__name__)
MAX_SIMULATED_ATTEMPTS = 1000
_LOGGED_ATTEMPTS = 3  # more tracebacks would bury a test's report
YEARS = timedelta(days=36_500)
# Keys: the activity or workflow, its name, or the kind of a task. A sequence is the `activities` of a `Worker`.
StandIns = Mapping[Any, Callable[..., Any]] | Sequence[object]
Result = dict[str, Any]  # data of the event that ends an activity


@dataclass(frozen=True, slots=True)
class Slow:
    """Stand-in with a duration: `Slow("2h", lambda order: "receipt")`."""

    takes: str | timedelta
    function: Callable[..., Any] = lambda *args, **kwargs: None

    def __call__(self, *args: Any, **kwargs: Any) -> Any:
        """Return the result of its function."""
        return self.function(*args, **kwargs)


def no_worker(*args: Any, **kwargs: Any) -> Any:
    """Stand-in for an activity that no worker ever starts."""


def by_name(stand_ins: StandIns) -> dict[str, Callable[..., Any]]:
    """Return the stand-ins by the names in histories. Raises ValueError for an unknown name."""
    if not isinstance(stand_ins, Mapping):
        return {name: activity.function for name, activity in activities_by_name(stand_ins).items()}
    valid_names = {**activities, **workflows, **dict.fromkeys(KINDS)}
    stand_ins_by_name = {}
    for key, function in stand_ins.items():
        name = key.name if isinstance(key, Activity | Workflow) else key
        if name not in valid_names and name is key:  # a named activity or workflow may be unknown
            matches = difflib.get_close_matches(str(name), valid_names, n=3)
            fix = (
                f"Did you mean {' or '.join(matches)}?"
                if matches
                else "Import its module first; Celery tasks have the key 'celery'."
            )
            raise ValueError(f"Stand-in for an unknown activity or workflow {name!r}. {fix}")
        stand_ins_by_name[name] = function
    return stand_ins_by_name


def find_stand_in(stand_ins: Mapping[str, Callable[..., Any]], request: Event) -> Callable[..., Any] | None:
    """Return the stand-in for a request. That of a method also applies to the subclasses that inherit the method."""
    name = next(iter(request.data.get("task", ())), request.data["name"])
    if name in stand_ins or name not in activities:
        return stand_ins.get(name)
    of_base_class = stand_ins.get(activities[name].declared_name)
    return None if is_method_with_activity(of_base_class) else of_base_class


def execute(
    request: Event, stand_in: Callable[..., Any] | None, context: ActivityContext, host: Host | None
) -> tuple[timedelta, Result]:
    """Execute an activity with all its attempts; return the total duration, and the result or error.

    `host` is the program whose worker has the activity.
    """
    options = _options(request)
    total = timedelta(0)
    limit = timedelta(seconds=options.timeout_sec)
    step_prefix = f"test-{uuid4().hex}/"
    beats: list[Any] = [None]  # details of heartbeats
    context = replace(context, beat=lambda details: None if details is None else beats.append(details))
    for attempt in range(1, MAX_SIMULATED_ATTEMPTS + 1):
        duration = span(stand_in.takes) if isinstance(stand_in, Slow) else timedelta(0)
        failure = Failure(reason=Reason.RAISED)
        if duration > limit:
            duration = limit
            failure = Failure(reason=Reason.TIMEOUT)
            error = {"error": "it did not return in time"}
        else:
            try:
                info = replace(context.info, attempt=attempt, details=data.fresh(beats[-1]))
                of_attempt = replace(context, info=info, step_prefix=step_prefix, step_names=set())
                result = django_thread.call(partial(_call, request, stand_in, of_attempt, host))
                return total + duration, {"result": result}
            except Exception as exception:
                if attempt <= _LOGGED_ATTEMPTS:
                    log_activity_failure(logger, request.data["name"], info.run_id, attempt, exception)
                error = _failure(exception)
                has_used_retries = getattr(exception, "tocsin_has_used_retries", False)
                is_exhausted = has_used_retries and RETRIES_EXCEEDED in options.non_retryable
                if is_exhausted or is_permanent(exception, options.non_retryable):
                    return total + duration, {"reason": "permanent", **error}
        total += duration
        retry = decide_retry(options.retry_policy, attempt, failure, 1.0, total.total_seconds())
        if retry is None:
            return total, {"reason": str(failure.reason), **error}
        total += retry.delay
        if options.schedule_to_close_sec and total.total_seconds() > options.schedule_to_close_sec:
            break
    return YEARS, {"reason": str(failure.reason), **error}  # any time limit of the workflow expires first


def _failure(error: Exception) -> Result:
    details = data.details_of(error)
    return {"error": describe(error), **({"details": details} if details is not None else {})}


def execute_child(request: Event, stand_in: Callable[..., Any]) -> tuple[timedelta, Result]:
    """Call the stand-in of a child workflow; return the duration, and the result or error."""
    duration = span(stand_in.takes) if isinstance(stand_in, Slow) else timedelta(0)
    workflow = workflows.get(request.data["name"])
    try:
        annotated = workflow.function if workflow else elsewhere
        work = run_function(_surrounded(stand_in, nullcontext), annotated, Payload(dict(request.data)))
        return duration, {"result": django_thread.call(partial(_complete, work)).fields["result"]}
    except Exception as error:
        return duration, {"reason": "raised", "error": describe(error)}


def span(text: str | timedelta) -> timedelta:
    """Return a duration such as `2d`, `48h` or `1h30m`; a day has 24 hours. Raises ScheduleError."""
    if isinstance(text, timedelta):
        return text
    days = re.match(r"(\d{1,5})d", text)
    remainder = text[days.end() :] if days else text
    whole = timedelta(days=int(days[1])) if days else timedelta(0)
    return whole + (
        durations.duration("takes", remainder, low=timedelta(0), high=YEARS) if remainder else timedelta(0)
    )


def _options(request: Event) -> ActivityOptions:
    if "options" in request.data:
        return ActivityOptions.model_validate(request.data["options"])
    activity: Activity[..., Any] = find(activities, request.data["name"])
    return activity.options


def _call(
    request: Event, stand_in: Callable[..., Any] | None, context: ActivityContext, host: Host | None
) -> Any:
    name = request.data["name"]
    if "task" in request.data:
        if is_step_of_canvas(request.data["task"]):
            return celery_stand_in.execute(request.data["task"]["celery"], stand_in)
        assert stand_in is not None, f"add a stand-in for the task: activities={{{name!r}: …}}"
        return data.to_json(stand_in(request.data["task"][name]))
    is_elsewhere = stand_in is not None and name not in activities
    activity: Activity[..., Any] = (
        Activity(name=name, function=elsewhere) if is_elsewhere else find(activities, name)
    )
    if stand_in is None and activity.needs_object:
        raise PermanentError(
            f"pass its object to the test: activities=[{activity.function.__qualname__.split('.')[-2]}(…)], or "
            "wait for the workflow while its Worker runs"
        )
    function = stand_in or activity.function

    async def execute_in_context() -> Any:
        if host is not None:
            host.apply_context()
        running.set(context)
        inner = _surrounded(function, lambda: hooks.entered(context.info))
        return await activity.execute(request.data, callers.placed(function, inner, host))

    return _complete(execute_in_context())


def _surrounded(function: Callable[..., Any], scope: hooks.Scope) -> Callable[..., Any]:
    if uses_django() and not inspect.iscoroutinefunction(function):
        return django_thread.surrounded(function, scope)
    return hooks.surrounded(function, scope)


def _complete[R](work: Coroutine[Any, Any, R]) -> R:
    """Run a coroutine to its end, in a thread if the test is async, since its loop cannot run another coroutine."""
    if uses_django():
        return django_thread.complete(work)
    if not django_thread.has_running_loop():
        return asyncio.run(work)
    with ThreadPoolExecutor(1) as thread:
        return thread.submit(copy_context().run, asyncio.run, work).result()
