"""Bodies of the reports that end an attempt."""

from __future__ import annotations

import json
from importlib import import_module
from typing import Any

from celery.exceptions import MaxRetriesExceededError, Reject
from kombu.exceptions import EncodeError

from . import recording
from .headers import RESULT_HEADER, Attempt

ERROR_CHARS = 500
TRACEBACK_CHARS = 8000


def of_result(attempt: Attempt, task: Any, result: Any) -> dict[str, Any]:
    """Return a success, with the recording of a step, or with the result if the message asks for it."""
    if attempt.is_step and (step := recording.current.get()):
        return {"status": "succeeded", **output(step.document())}
    if RESULT_HEADER not in attempt.headers:
        return {"status": "succeeded"}
    try:
        return {"status": "succeeded", **output(result, is_pickled=task.serializer == "pickle")}
    except (TypeError, ValueError, RecursionError) as error:
        return failure(f"the task's result is not valid JSON: {error}", retry=False)


def of_exception(attempt: Attempt, exception: BaseException, einfo: Any) -> dict[str, Any]:
    """Return the failure of a task that has raised."""
    final_names = attempt.facts.get("step", attempt.facts).get("nonRetryable", ())
    classes = [*type(exception).__mro__, *([MaxRetriesExceededError] if attempt.has_used_retries else [])]
    names = {name for cls in classes for name in (cls.__name__, f"{cls.__module__}.{cls.__qualname__}")}
    # The result backend raises EncodeError after the task has done its work.
    is_final = isinstance(exception, (Reject, EncodeError)) or not names.isdisjoint(final_names)
    details = _exception_output(attempt.task_id, exception, einfo) if RESULT_HEADER in attempt.headers else {}
    return {**failure(f"{type(exception).__name__}: {exception}", retry=not is_final), **details}


def of_state(attempt: Attempt, state: str, error: str) -> dict[str, Any]:
    """Return a failure without an exception and without a retry."""
    details = output({"state": state}) if RESULT_HEADER in attempt.headers else {}
    return {**failure(error, retry=False), **details}


def failure(error: str, *, retry: bool) -> dict[str, Any]:
    """Return a failure without details."""
    return {"status": "failed", "error": error.replace("\0", "\\x00")[:ERROR_CHARS], "retry": retry}


def output(value: Any, *, is_pickled: bool = False) -> dict[str, Any]:
    """Return the fields of a report for a value, in the form of `tocsin.workflows.celery_canvas.celery_values`."""
    serializer: Any = import_module("kombu.utils.json")
    text = serializer.dumps(value)
    if is_pickled and serializer.loads(text) != value:
        raise ValueError(
            "unlike pickle, JSON would change it; use lists instead of tuples, and texts as keys"
        )
    strict = json.loads(text, parse_constant=lambda name: {"__type__": "tocsin.float", "__value__": name})
    text = json.dumps(strict, ensure_ascii=False, separators=(",", ":"))
    text.encode()  # raises ValueError for half of a surrogate pair
    return {"output": text, "contentType": "application/json"}


def _exception_output(task_id: str, exception: BaseException, einfo: Any) -> dict[str, Any]:
    """Return the fields of a report with what errbacks need of a failure."""
    kind = {"exc_module": type(exception).__module__, "exc_type": type(exception).__qualname__}
    traceback = str(getattr(einfo, "traceback", ""))[-TRACEBACK_CHARS:].encode(errors="replace").decode()
    details = {"id": task_id, "traceback": traceback}
    try:
        return output({**details, "exception": {**kind, "exc_message": exception.args}})
    except (TypeError, ValueError, RecursionError):
        return output({**details, "exception": {**kind, "exc_message": list(map(ascii, exception.args))}})
