"""Causes of a workflow's failure, which a repair needs.

A *step* is an input with the decisions that follow it; steps are numbered from 0 in each chapter. The exception that
ends a workflow may have been raised many steps earlier, because `finally` blocks and other tasks ran in between. Each
exception therefore gets its step when it first appears: when code waits or decides while it handles the exception,
or when the exception ends a task.

The causes are that exception and those behind it:
- its `__cause__`, and the members of a group,
- its `__context__`, unless an `except` block has started work: that fallback has replaced the failed call,
- failures of other tasks that no code has reacted to, as in `gather(return_exceptions=True)` or a `finally` block.

Exceptions whose `except` blocks were still running are listed separately: they are not tried again, but the
correction may change their code as well.
"""

from __future__ import annotations

import ast
import asyncio
import linecache
import sys
from dataclasses import dataclass, field
from functools import lru_cache
from typing import Any, Literal

# Step, and the number of the activity, child or time limit that failed; negative for a side effect, 0 for other code.
Cause = tuple[int, int]
Block = Literal["except", "finally"]  # the exit of a `with` block counts as `finally`
_ORIGIN = "_tocsin_origin"


@dataclass(slots=True)
class _Origin:
    """Notes on an exception. They refer to no other object, so that they keep no frame alive."""

    chapter: object  # code may raise the same exception object in many workflows
    cause: Cause
    has_fallback: bool = False
    siblings: set[Cause] = field(default_factory=set)


class Causes:
    """Origins of the exceptions in one chapter. Tasks are identified by their hashes."""

    def __init__(self) -> None:
        self.step = 0
        self._chapter = object()
        self._expired: Cause | None = None  # the last time limit
        self._ancestors: dict[int, list[int]] = {}  # of each live task, beginning with its creator
        self._failures: dict[int, set[Cause]] = {}  # of a task's subtasks, since it last started work
        self._handling: dict[int, dict[Cause, Block]] = {}  # also of tasks that were cancelled meanwhile
        self._created_in: dict[int, Block] = {}  # tasks that were created while an exception was handled

    def limit_expired(self, seq: int) -> None:
        """Note that the timer of a time limit fires in this step."""
        self._expired = self.step, seq

    def note(self, error: BaseException, seq: int = 0) -> _Origin:
        """Return the origin of an exception, which is this step if the exception is new."""
        origin: _Origin | None = vars(error).get(_ORIGIN)
        if origin is None or origin.chapter is not self._chapter:
            is_expiry = type(error) is TimeoutError and isinstance(error.__cause__, asyncio.CancelledError)
            cause = self._expired if is_expiry and self._expired else (self.step, seq)
            origin = vars(error)[_ORIGIN] = _Origin(self._chapter, cause)
        return origin

    def note_handled(self) -> Block | None:
        """Note the exception that the running code handles, and return the kind of its block."""
        if (handled := sys.exception()) is None:
            if self._handling:
                self._handling.pop(_current_task(), None)
            return None
        # Earlier entries stay: a cancellation may have interrupted the handling of another exception.
        block = _block_of(handled)
        handling = self._handling.setdefault(_current_task(), {})
        handling |= {cause: block for cause in self._behind(handled) if handling.get(cause) != "except"}
        return block

    def cleanup(self) -> Block | None:
        """Return the block in which the running code, or the code that created its task, handles an exception."""
        return self.note_handled() or (self._created_in.get(_current_task()) if self._created_in else None)

    def work_started(self) -> None:
        """Note that the running task requests an activity or a child, or creates a task."""
        failures = self._failures.pop(_current_task(), ()) if self._failures else ()
        if (handled := sys.exception()) is not None:
            origin = self.note(handled)
            origin.siblings.update(failures)
            origin.has_fallback |= _block_of(handled) == "except"

    def task_created(self, task: asyncio.Task[Any]) -> None:
        """Note which task has created this one."""
        self.work_started()
        creator = _current_task()
        self._ancestors[hash(task)] = self._live([creator, *self._ancestors.get(creator, ())])
        if block := self.cleanup():
            self._created_in[hash(task)] = block

    def task_ended(self, task: asyncio.Task[Any], error: BaseException | None) -> None:
        """Pass the causes of a task's failure to its nearest live ancestor: tasks outlive a failed `gather`."""
        ancestors = self._ancestors.pop(hash(task), [])
        failures = self._failures.pop(hash(task), set())
        self._created_in.pop(hash(task), None)
        handling = self._handling.pop(hash(task), {})
        if error is not None:
            self.note(error).siblings.update(failures)
            receiver = next(iter(self._live(ancestors)), 0)
            self._failures.setdefault(receiver, set()).update(self._behind(error))
        elif task.cancelled() and (handling or failures):
            self._handling[hash(task)] = {
                cause: handling.get(cause, "finally") for cause in {*failures, *handling}
            }

    def of(self, error: BaseException) -> dict[str, list[list[int]]]:
        """Return `causes` and `handling` for the event with which an exception ends the workflow."""
        handled = [pair for handling in self._handling.values() for pair in handling.items()]
        caught = {cause for cause, block in handled if block == "except"}
        causes = self._behind(error).union(*self._failures.values(), {cause for cause, _ in handled} - caught)
        return {"causes": sorted(map(list, causes)), "handling": sorted(map(list, caught - causes))}

    def _live(self, tasks: list[int]) -> list[int]:
        return [task for task in tasks if task in self._ancestors]

    def _behind(self, error: BaseException) -> set[Cause]:
        causes: set[Cause] = set()
        errors = [error]
        visited = set()
        while errors:
            error = errors.pop()
            if id(error) in visited or not isinstance(error, Exception | BaseExceptionGroup):
                continue
            visited.add(id(error))
            origin = self.note(error)
            causes |= {origin.cause, *origin.siblings}
            errors += error.exceptions if isinstance(error, BaseExceptionGroup) else ()
            if error.__cause__ is not None:
                errors.append(error.__cause__)
            elif error.__context__ is not None and not self.note(error.__context__).has_fallback:
                errors.append(error.__context__)
        return causes


def _current_task() -> int:
    loop = asyncio.events._get_running_loop()
    task = asyncio.current_task(loop) if loop else None
    return hash(task) if task else 0


def _block_of(handled: BaseException) -> Block:
    """Return the kind of block that handles an exception. Only the source shows it; without one, assume `except`."""
    if handled.__traceback__ is None:
        return "except"
    frame = handled.__traceback__.tb_frame
    blocks = _blocks_in(frame.f_code.co_filename)
    return "except" if blocks is None else blocks.get(frame.f_lineno, "finally")


@lru_cache(1000)
def _blocks_in(path: str) -> dict[int, Block] | None:
    """Return the innermost `except` or `finally` block of each line that is in one."""
    try:
        tree = ast.parse("".join(linecache.getlines(path)))
    except SyntaxError:
        return None
    blocks: dict[int, Block] = {}
    for node in ast.walk(tree):  # outer statements first
        if isinstance(node, ast.Try | ast.TryStar):
            parts: tuple[tuple[Block, list[Any]], ...] = (
                ("except", node.handlers),
                ("finally", node.finalbody),
            )
            for block, statements in parts:
                if statements:
                    blocks |= dict.fromkeys(range(statements[0].lineno, statements[-1].end_lineno + 1), block)
    return blocks if tree.body else None
