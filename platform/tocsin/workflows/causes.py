"""Causes of a workflow's failure, which a repair needs.

A *step* is an input with the decisions that follow it; steps are numbered from 0 in each chapter. The exception that
ends a workflow may have been raised many steps earlier, because `finally` blocks and other tasks ran in between. Each
exception therefore gets its step when it first appears: when code waits or decides while it handles the exception,
or when the exception ends a task.

The causes are that exception and those behind it:
- its `__cause__`, and the members of a group,
- its `__context__`, unless the handler did other work first: a fallback has then replaced the failed call,
- failures of other tasks that the code had not reacted to, as after `gather(return_exceptions=True)`.

Exceptions that other tasks were still handling are listed separately: the same bug may have raised them, but their
handlers may as well be fallbacks.
"""

from __future__ import annotations

import asyncio
import sys
from dataclasses import dataclass, field
from typing import Any

# Step, and the number of the activity or child that failed; negative for a side effect, 0 for other code.
Cause = tuple[int, int]
_ORIGIN = "_tocsin_origin"


@dataclass(slots=True)
class _Origin:
    """Notes on an exception. They refer to no other object, so that they keep no frame alive."""

    chapter: object  # code may raise the same exception object in many workflows
    cause: Cause
    requests: set[int] = field(default_factory=set)  # made while the exception was handled
    siblings: set[Cause] = field(default_factory=set)


class Causes:
    """Origins of the exceptions in one chapter. Tasks are identified by their hashes."""

    def __init__(self) -> None:
        self.step = 0
        self._chapter = object()
        self._parents: dict[int, int] = {}
        self._failures: dict[int, set[Cause]] = {}  # of a task's subtasks, since it last started work
        self._handling: dict[int, set[Cause]] = {}  # also of tasks that were cancelled meanwhile
        self._cleaning: set[int] = set()  # tasks that were created while an exception was handled

    def note(self, error: BaseException, seq: int = 0) -> _Origin:
        """Return the origin of an exception, which is this step if the exception is new."""
        origin: _Origin | None = vars(error).get(_ORIGIN)
        if origin is None or origin.chapter is not self._chapter:
            origin = vars(error)[_ORIGIN] = _Origin(self._chapter, (self.step, seq))
        return origin

    def note_handled(self) -> bool:
        """Note the exception that the running code handles; return whether there is one."""
        if (handled := sys.exception()) is not None:
            # A cancellation may have interrupted the handling of another exception.
            self._handling.setdefault(_current_task(), set()).update(self._behind(handled))
        elif self._handling:
            self._handling.pop(_current_task(), None)
        return handled is not None

    def is_cleanup(self) -> bool:
        """Return whether the running code handles an exception, or was started by code that did."""
        return self.note_handled() or (bool(self._cleaning) and _current_task() in self._cleaning)

    def work_started(self, seq: int = 0) -> None:
        """Note that the running task requests an activity or a child, or creates a task."""
        failures = self._failures.pop(_current_task(), ()) if self._failures else ()
        if (handled := sys.exception()) is not None:
            origin = self.note(handled)
            origin.siblings.update(failures)
            origin.requests.add(seq)

    def task_created(self, task: asyncio.Task[Any]) -> None:
        """Note which task has created this one."""
        self.work_started()
        self._parents[hash(task)] = _current_task()
        if self.is_cleanup():
            self._cleaning.add(hash(task))

    def task_ended(self, task: asyncio.Task[Any], error: BaseException | None) -> None:
        """Pass the causes of a task's failure to the task that created it."""
        parent, failures = self._parents.pop(hash(task), 0), self._failures.pop(hash(task), ())
        self._cleaning.discard(hash(task))
        if not (task.cancelled() and self._handling.get(hash(task))):
            self._handling.pop(hash(task), None)
        if error is not None:
            self.note(error).siblings.update(failures)
            self._failures.setdefault(parent if parent in self._parents else 0, set()).update(
                self._behind(error)
            )
        elif failures and task.cancelled():
            self._handling.setdefault(hash(task), set()).update(failures)

    def of(self, error: BaseException) -> dict[str, list[list[int]]]:
        """Return `causes` and `handling` for the event with which an exception ends the workflow."""
        causes = self._behind(error).union(*self._failures.values())
        handling = set[Cause]().union(*self._handling.values()) - causes
        return {"causes": sorted(map(list, causes)), "handling": sorted(map(list, handling))}

    def _behind(self, error: BaseException) -> set[Cause]:
        causes: set[Cause] = set()
        errors, visited, failed = [error], set(), {0}
        while errors:
            error = errors.pop()
            if id(error) in visited or not isinstance(error, Exception | BaseExceptionGroup):
                continue
            visited.add(id(error))
            origin = self.note(error)
            causes |= {origin.cause, *origin.siblings}
            failed.add(origin.cause[1])
            errors += error.exceptions if isinstance(error, BaseExceptionGroup) else ()
            if error.__cause__ is not None:
                errors.append(error.__cause__)
            elif error.__context__ is not None and self.note(error.__context__).requests <= failed:
                errors.append(error.__context__)
        return causes


def _current_task() -> int:
    loop = asyncio.events._get_running_loop()
    task = asyncio.current_task(loop) if loop else None
    return hash(task) if task else 0
