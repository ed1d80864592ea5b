"""Errors of workflows and activities."""

from __future__ import annotations

import builtins
import os
import re
import sys
import traceback
from collections.abc import Callable, Collection
from logging import Logger
from typing import Any

from tocsin.errors import TocsinError

TRACEBACK_CHARS = 8000
_PART_CHARS = 1500  # of one frame or one exception's text, so that a long text leaves room for the frames


class ActivityError(TocsinError):
    """Failure of an activity or child workflow after its last attempt.

    - `activity`: its name.
    - `reason`: the reason of its run: `raised`, `permanent`, `timeout`, …
    - `error`: type and text of the exception in the last attempt, or a description.
    - `details`: the attribute `details` of that exception as JSON, or the JSON output of a failed task.
    """

    def __init__(
        self, activity: str, reason: str, error: str, details: Any = None, *, type: str = ""
    ) -> None:
        super().__init__(f"{activity} failed: {error or reason}")
        self.activity = activity
        self.reason = reason
        self.error = error
        self.details = details
        self._type = type

    @property
    def type(self) -> str:
        """Name of the exception's class, also if a child has passed it on; empty if there was no exception."""
        if self._type:
            return self._type
        name = self.error.partition(":")[0]
        is_of_celery = (
            self.reason == "reported" and isinstance(self.details, dict) and "exception" in self.details
        )
        return (
            name if (self.reason in ("raised", "permanent") or is_of_celery) and name.isidentifier() else ""
        )


class OutsideError(TocsinError):
    """Use of a workflow function outside of a workflow, or of an activity function outside of an activity."""


class CodecError(OutsideError):
    """Value that this process cannot decode, because it has no codec or another key."""


class NewerRulesError(OutsideError):
    """History or activity that a later version of tocsin has written, by rules that this one does not know."""


def _quoted(event: str) -> str:
    """Return an event in quotes, named as in `tocsin workflow history`."""
    return repr(re.sub(r"^([a-z]+)_wanted", r"\1 scheduled", event))


class DeterminismError(TocsinError):
    """Workflow code that does not match its history. `place` is the number of the event."""

    def __init__(
        self, place: int, recorded: str, now: str, *, began_with: str = "", raised: str = ""
    ) -> None:
        outcome = f"raises {raised.rstrip('.')}" if raised else f"requests {_quoted(now)}"
        fix = (
            "It fits up to this failure: `tocsin workflow reset` continues from there."
            if recorded == "failed"
            else "Restore the previous code, or keep it for old workflows with workflow.patched()."
        )
        super().__init__(
            f"the workflow's code does not match its history: event {place} is {_quoted(recorded)}, but the code now "
            f"{outcome}. {fix}"
            + (
                f" The workflow was started with {began_with}: keep a worker with that version until the "
                "workflow has ended."
                if began_with
                else ""
            )
        )
        self.place = place


class ArgumentsError(DeterminismError):
    """Workflow code that takes the recorded decision with other values."""

    def __init__(self, place: int, recorded: str, values: str, before: str, now: str) -> None:
        TocsinError.__init__(
            self,
            f"the workflow's code does not match its history: event {place} is {_quoted(recorded)}, but its {values} "
            f"value now differs: {now} instead of {before}. The code has changed, or depends on a clock, "
            "random numbers or the order of a set: get such values from workflow.now(), workflow.random(), "
            "workflow.side_effect() or an activity.",
        )
        self.place = place


class UnreadableResultError(DeterminismError):
    """Workflow code whose annotation does not fit a result in its history."""

    def __init__(self, place: int, activity: str, annotation: object, error: Exception) -> None:
        type_name = annotation.__qualname__ if isinstance(annotation, type) else annotation
        TocsinError.__init__(
            self,
            f"the workflow's code does not match its history: event {place} has a result of {activity} that cannot "
            f"be read as {type_name} ({error}). Let the type accept earlier results, for example with a default "
            "for a new field.",
        )
        self.place = place


class PatchError(DeterminismError):
    """Workflow code that does not ask for a patch which its history has."""

    def __init__(self, place: int, change: str) -> None:
        TocsinError.__init__(
            self,
            f"the workflow's code does not match its history: event {place} is the patch {change!r}, but the code "
            f"does not ask for it there. Deploy the release that has workflow.patched({change!r}); to retire the "
            f"patch, call workflow.deprecate_patch({change!r}) in its place.",
        )
        self.place = place


class HandlerError(DeterminismError):
    """Workflow code without the function for a signal that another release has received."""

    def __init__(self, place: int, signal: str) -> None:
        TocsinError.__init__(
            self,
            f"the workflow's code does not match its history: another release has received the signal {signal!r}, "
            f"but the code has no function for it. Deploy that release, or define {signal} again.",
        )
        self.place = place


class RepeatError(TocsinError):
    """Refusal of a request by a repair before release 0.7.0, which the replay of that history raises again."""


class ReadOnlyError(TocsinError):
    """Change of the workflow by a read-only function: a query, a validator or a side effect."""


class PermanentError(TocsinError):
    """Exception for an activity whose next attempt would fail as well: it is not retried.

    `details` is JSON for the workflow, which reads it from `ActivityError.details`.
    """

    details: Any = None

    def __init__(self, *args: object, details: Any = None) -> None:
        super().__init__(*args)
        if details is not None:
            self.details = details


class NotJsonError(PermanentError, ValueError):
    """Value without a JSON form."""


class SideEffectError(TocsinError):
    """Exception of a side effect whose type is not built into Python."""


def class_name(cls: type) -> str:
    """Return the name by which `non_retryable` stores a class."""
    return f"{cls.__module__}.{cls.__qualname__}"


def is_permanent(error: BaseException, non_retryable: Collection[str]) -> bool:
    """Return whether the exception of an activity excludes a retry, by its class or by one of the base classes."""
    return isinstance(error, PermanentError) or any(
        cls.__name__ in non_retryable or class_name(cls) in non_retryable for cls in type(error).__mro__
    )


def describe(error: BaseException) -> str:
    """Return the type and text of an exception as a history stores them, with the members of a group.

    The text can always be stored: characters that UTF-8 or PostgreSQL refuse are escaped. If the exception's own text
    cannot be computed, its type is used.
    """
    try:
        text = str(error)
    except Exception as broken:
        text = f"its text cannot be made ({type(broken).__name__})"
    if isinstance(error, BaseExceptionGroup):
        text += f": {'; '.join(describe(member) for member in error.exceptions)}"
    return _storable(f"{type(error).__name__}: {text}" if text else type(error).__name__)


def traceback_of(error: BaseException, mask: Callable[[str], str] = str) -> str:
    """Return the traceback of an exception without tocsin's own frames; only its end if it is long.

    `mask` hides secrets, before a cut can split one.
    """
    summary = traceback.TracebackException.from_exception(error)
    _drop_own_frames(summary)
    parts = (mask(_storable(part)) for part in summary.format())
    text = "".join(part if len(part) <= _PART_CHARS else f"{part[:_PART_CHARS]}…\n" for part in parts)
    return text if len(text) <= TRACEBACK_CHARS else f"…{text[-TRACEBACK_CHARS:]}"


def is_own_file(path: str) -> bool:
    """Return whether a source file belongs to tocsin."""
    packages = filter(None, map(sys.modules.get, ("tocsin", "tocsin_tasks")))
    return any(path.startswith(f"{folder}{os.sep}") for package in packages for folder in package.__path__)


def log_activity_failure(logger: Logger, name: str, run_id: str, attempt: int, error: BaseException) -> None:
    """Log an exception from the team's first frame on. Error trackers send the variables of the frames."""
    frames = error.__traceback__
    while frames is not None and is_own_file(frames.tb_frame.f_code.co_filename):
        frames = frames.tb_next
    exc_info = (type(error), error, frames)
    logger.error("activity_failed activity=%s run_id=%s attempt=%d", name, run_id, attempt, exc_info=exc_info)


def _drop_own_frames(summary: traceback.TracebackException) -> None:
    summaries = [summary]
    for link in summaries:
        link.stack[:] = [frame for frame in link.stack if not is_own_file(frame.filename)]
        summaries += filter(None, (link.__cause__, link.__context__, *(link.exceptions or ())))


def _storable(text: str) -> str:
    return text.encode(errors="backslashreplace").decode().replace("\0", "\\x00")


def raised_again(text: str) -> Exception:
    """Return the exception that `describe` described.

    It has the same type if Python has it, otherwise it is a SideEffectError.
    """
    name, _, message = text.partition(": ")
    kind = getattr(builtins, name, None)
    if isinstance(kind, type) and issubclass(kind, Exception):
        try:
            return kind(message)
        except TypeError:  # the class needs more arguments
            pass
    return SideEffectError(text)
