"""Lines of code in which the tasks of a workflow wait."""

from __future__ import annotations

import asyncio
import linecache
import os
from collections.abc import Iterable, Iterator
from functools import lru_cache
from itertools import islice
from pathlib import PurePath
from types import CodeType
from typing import Any

_MAX_FRAMES = 20
# A workflow task stores its stacks, so their size and the time to collect them are limited.
_STORED_FRAMES = 4
_STORED_STACKS = 4
_EXAMINED_TASKS = 20
_SOURCE_CHARS = 120
_LIBRARIES = (f"{PurePath(__file__).parents[1]}{os.sep}", f"{PurePath(asyncio.__file__).parent}{os.sep}")


def stack_of(tasks: Iterable[asyncio.Task[Any]]) -> list[dict[str, Any]]:
    """Return each waiting task with the lines in which it waits, the outermost first."""
    return [
        {
            "task": task.get_name(),
            "waitsIn": [_place(*frame) for frame in _frames(task) if not _is_entry(frame[0])],
        }
        for task in tasks
    ]


def short_stacks(tasks: Iterable[asyncio.Task[Any]], *, with_source: bool) -> list[list[tuple[str, str]]]:
    """Return the distinct stacks of the oldest tasks: place and source of the innermost lines of the team's code."""
    stacks: list[list[tuple[str, str]]] = []
    for task in islice(tasks, _EXAMINED_TASKS):
        frames = [frame for frame in _frames(task) if not frame[0].co_filename.startswith(_LIBRARIES)]
        stack = [
            (_place(*frame), _source(*frame) if with_source else "") for frame in frames[-_STORED_FRAMES:]
        ]
        if stack and stack not in stacks:
            stacks.append(stack)
    return stacks[:_STORED_STACKS]


def _frames(task: asyncio.Task[Any]) -> Iterator[tuple[CodeType, int]]:
    coroutine: Any = task.get_coro()
    for _ in range(_MAX_FRAMES):
        if (frame := getattr(coroutine, "cr_frame", None)) is not None:
            yield frame.f_code, frame.f_lineno or 0
        if (coroutine := getattr(coroutine, "cr_await", None)) is None:
            return


def _is_entry(code: CodeType) -> bool:
    """Return whether this is the function of tocsin that calls a workflow or a handler."""
    return PurePath(code.co_filename).parts[-3:] in (
        ("workflows", "engine", "execution.py"),
        ("workflows", "engine", "mailbox.py"),
    )


def _place(code: CodeType, line: int) -> str:
    return f"{_short_path(code.co_filename)}:{line} in {code.co_qualname}"


@lru_cache(1000)
def _short_path(file: str) -> str:
    path = PurePath(file)
    return f"{path.parent.name}/{path.name}"


def _source(code: CodeType, line: int) -> str:
    return linecache.getline(code.co_filename, line).strip()[:_SOURCE_CHARS]
