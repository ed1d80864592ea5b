"""Execution of a task that is a step of a workflow: Celery decides what follows it, and a recording keeps that.

The recording is off while the task's own code runs, so tasks that this code sends stay ordinary ones. It is on while
Celery continues the canvas after the task, and in `replace` and `add_to_chord`.

An attempt that fails only stores its own state, because another attempt may succeed. After the last one the workflow
sends FAILURE_TASK, in which Celery fails the rest of the canvas and calls the errbacks. When all members of a chord
have ended, it sends CHORD_TASK. Both have the queue and the headers of the task before them, and so its context.

If the report of a success is lost, tocsin sends the task's message again under the name RESULT_TASK. That task
returns the result from the result backend, and Celery continues the canvas with it.
"""

from __future__ import annotations

from collections.abc import Callable
from contextvars import ContextVar
from functools import partial, wraps
from typing import Any
from uuid import NAMESPACE_URL, uuid5
from weakref import WeakSet

from celery import Task, states
from celery.app.task import Context
from celery.app.trace import task_has_custom
from celery.exceptions import ChordError, Reject, Retry
from kombu.exceptions import EncodeError
from kombu.utils.json import loads as load_json

from . import outages
from .headers import attempt_of
from .recording import Payload, Recording, current, install_in_backend, pack, replace_method, unpack

FAILURE_TASK = "tocsin.failure"
CHORD_TASK = "tocsin.chord"
RESULT_TASK = "tocsin.result"
ERRBACK_TASK = "tocsin.errbacks"  # for the canvases of 0.4.0
_BACKEND_PAUSE = 5  # seconds between two reads of a result backend that is down

_prepared: WeakSet[Any] = WeakSet()
_is_in_task: ContextVar[bool] = ContextVar("tocsin_is_in_task", default=False)


class Step(Recording):
    """Recording of one execution of a task."""

    def __init__(self, task: Any, *, stores_results: bool = True) -> None:
        super().__init__(task.app, stores_results=stores_results)
        self.task = task
        self.is_last = False  # no task of a chain receives its result
        self.is_replaced = False
        self.is_complete = False  # Celery has decided all that follows the task


def _is_step(request: Any) -> bool:
    attempt = attempt_of(request)
    return attempt is not None and attempt.is_step


def prepare(task: Any) -> None:
    """Wrap the methods at which the recording of a step begins and ends, before the task's tracer is built."""
    if task in _prepared:
        return
    _prepared.add(task)
    if task_has_custom(task, "__call__"):  # Celery's own choice of the function that it calls
        type(task).__call__ = _as_body(task, type(task).__call__)
    else:
        task.run = _as_body(task, task.run)
    task.on_replace = partial(_replace, task, task.on_replace)
    task.add_to_chord = partial(_add_to_chord, task.add_to_chord)
    task.retry = partial(_retry, task, task.retry)
    outages.install(task)
    backend = type(task.backend)
    install_in_backend(task.backend)
    replace_method(backend, "mark_as_done", _mark_as_done)
    replace_method(backend, "mark_as_failure", partial(_mark_attempt, 4))
    replace_method(backend, "mark_as_revoked", partial(_mark_attempt, 3))


def add_tasks(app: Any) -> list[Any]:
    """Add the tasks through which a workflow lets Celery continue a canvas, and return them."""
    functions = {
        FAILURE_TASK: _fail_followers,
        CHORD_TASK: _continue_chord,
        RESULT_TASK: _read_result,
        ERRBACK_TASK: _call_errbacks,
    }
    # Not the app's base class, which may add arguments or take locks.
    options = {
        "base": Task,
        "bind": True,
        "shared": False,
        "ignore_result": True,
        "max_retries": None,
        "lazy": False,
    }
    return [app.task(name=name, **options)(function) for name, function in functions.items()]


def _as_body(task: Any, function: Callable[..., Any]) -> Callable[..., Any]:
    @wraps(function)
    def body(*args: Any, **kwargs: Any) -> Any:
        if not isinstance(step := current.get(), Step):
            return function(*args, **kwargs)
        followers = _followers(task.request)
        token = _is_in_task.set(True)
        try:
            with step.switched(False):
                result = function(*args, **kwargs)
        finally:
            _is_in_task.reset(token)
        if step.task is task and not _is_in_task.get():
            is_stored = not (task.ignore_result and task.request.ignore_result) and task.backend.persistent
            if is_stored and (step.messages or followers != _followers(task.request)):
                task.backend.store_result(change_marker(task.request.id), None, states.SUCCESS)
            step.is_on = True
            step.is_last = not task.request.chain
        return result

    return body


def change_marker(task_id: str) -> str:
    """Return the ID of the result that marks a task which has changed its canvas, as RESULT_TASK would not."""
    return str(uuid5(NAMESPACE_URL, f"tocsin.changed/{task_id}"))


def _followers(request: Any) -> list[list[int]]:
    return [list(map(id, signatures or ())) for signatures in (request.chain, request.callbacks)]


def _retry(task: Any, retry: Callable[..., Any], /, *args: Any, **options: Any) -> Any:
    if (attempt := attempt_of(task.request)) is None:
        return retry(*args, **options)
    attempt.is_retrying = True
    try:
        return retry(*args, **options)
    except Exception as error:  # without retries left, Celery raises the task's own exception
        if not isinstance(error, (Retry, Reject)):
            attempt.has_used_retries = True
        raise
    finally:
        attempt.is_retrying = False


def _step_of(request: Any) -> Step | None:
    step = current.get()
    return step if isinstance(step, Step) and _is_step(request) else None


def _replace(task: Any, on_replace: Callable[..., Any], signature: Any) -> Any:
    if (step := _step_of(task.request)) is None:
        return on_replace(signature)
    step.is_replaced, task.request.is_eager = (
        True,
        False,
    )  # a test executes the step eagerly, but not its canvas
    with step.switched(True):
        return on_replace(signature)


def _add_to_chord(add_to_chord: Callable[..., Any], *args: Any, **options: Any) -> Any:
    if (step := current.get()) is None:
        return add_to_chord(*args, **options)
    with step.switched(True):
        return add_to_chord(*args, **options)


def _mark_as_done(
    original: Callable[..., Any], backend: Any, task_id: str, result: Any, *args: Any, **options: Any
) -> Any:
    if not isinstance(step := current.get(), Step) or not step.is_on or _is_in_task.get():
        return original(backend, task_id, result, *args, **options)
    try:
        if step.is_last:
            step.result = _packed_result(step.task, result)
        original(backend, task_id, result, *args, **options)
        step.is_complete = True
        return None
    finally:
        step.is_on = False


def _packed_result(task: Any, result: Any) -> Payload:
    """Return a result as JSON, which the API can show, unless the app's serializer keeps more. Raises EncodeError."""
    try:
        payload = pack(result, task.app.conf.result_serializer)
    except EncodeError:
        if task.ignore_result or task.request.ignore_result:
            return pack(None, "json")
        raise
    try:
        as_json = payload if payload[0] == "application/json" else pack(result, "json")
        return as_json if as_json is payload or repr(unpack(as_json, task.app)) == repr(result) else payload
    except EncodeError:
        return payload


def _mark_attempt(place: int, original: Callable[..., Any], *args: Any, **options: Any) -> Any:
    """Store the end of an attempt without its effect on the canvas. `place` is the position of `request`."""
    request = args[place] if len(args) > place else options.get("request")
    if not _is_step(request):
        return original(*args, **options)
    if (step := current.get()) is not None:
        step.is_on = False
    alone = Context({**vars(request), "chord": None, "chain": None, "errbacks": None})
    if len(args) > place:
        return original(*args[:place], alone, *args[place + 1 :], **options)
    return original(*args, **{**options, "request": alone})


def _fail_followers(task: Any, message: dict[str, Any], failure: dict[str, Any]) -> None:
    """Do what Celery does after the failure or the revocation of a task."""
    step, headers = current.get(), load_json(message["envelope"])["headers"]  # type: ignore[no-untyped-call]
    assert step is not None
    args, kwargs, embedded = unpack(message["body"], task.app)
    request = Context(
        {**headers, **embedded},
        args=args,
        kwargs=kwargs,
        delivery_info=task.request.delivery_info,
        hostname=task.request.hostname,
    )
    backend = getattr(task.app.tasks.get(request.task), "backend", task.backend)
    options = {"request": request, "store_result": not request.ignore_result}
    with step.switched(True):
        if failure.get("state") == states.REVOKED:
            backend.mark_as_revoked(request.id, "revoked", **options)
        else:
            error = backend.exception_to_python(load_json(failure["exception"]))  # type: ignore[no-untyped-call]
            backend.mark_as_failure(request.id, error, failure.get("traceback"), **options)


def _continue_chord(task: Any, body: Payload, parts: list[dict[str, Any]], nesting: Any, last: str) -> None:
    """Send the body of a chord with the results of its members, or fail it. `last` is the last member's ID."""
    step = current.get()
    app = task.app
    assert step is not None
    signature = app.signature(unpack(body, app))
    failed = next((part for part in parts if "exception" in part), None)
    with step.switched(True):
        if failed is None:
            results = {part["id"]: unpack(part["result"], app) for part in parts}
            signature.apply_async((_nested(nesting or list(results), results),), parent_id=last)
            return
        cause = task.backend.exception_to_python(unpack(failed["exception"], app))
        try:
            raise ChordError(f"Dependency {failed['id']} raised {cause!r}") from cause
        except ChordError as error:  # the backend reads the exception that is being handled
            task.backend.chord_error_from_stack(signature, error)


def _read_result(_task: Any, *_: Any, **__: Any) -> Any:
    """Return the stored result of the task whose message this one has."""
    try:
        stored = _task.backend.get_task_meta(_task.request.id, cache=False)
    except Exception as error:  # of any backend's driver
        raise _task.retry(exc=error, countdown=_BACKEND_PAUSE) from error
    if stored["status"] != states.SUCCESS:
        raise LookupError("the task has succeeded, but the result backend no longer has its result")
    return stored["result"]


def _call_errbacks(
    task: Any, request: dict[str, Any], exception: dict[str, Any], traceback: str | None
) -> None:
    """Call the errbacks of a failed task as Celery does."""
    context = Context(request, id=request["id"] or task.request.id, delivery_info=task.request.delivery_info)
    error = task.backend.exception_to_python(exception)
    task.backend.mark_as_failure(context.id, error, traceback, request=context, store_result=False)


def _nested(ids: Any, results: dict[str, Any]) -> Any:
    return [_nested(item, results) for item in ids] if isinstance(ids, list) else results[ids]
