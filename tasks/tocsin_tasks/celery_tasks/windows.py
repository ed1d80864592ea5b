"""Limit of the tasks that are sent but not recorded, which a crash of the process would repeat."""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable
from functools import partial

from tocsin_tasks.execution.attempts import Attempt

MAX_UNRECORDED_TASKS = 100


class Window:
    """Attempts of one shard that may send their tasks; used on the executor's loop."""

    def __init__(self) -> None:
        self._free = MAX_UNRECORDED_TASKS
        self._waiting: OrderedDict[Attempt, Callable[[], None]] = OrderedDict()

    @property
    def is_full(self) -> bool:
        """Whether a further attempt would wait; any thread."""
        return not self._free

    def enter(self, attempt: Attempt, send: Callable[[], None]) -> None:
        """Call `send` when the attempt has a place. It keeps that place until its result is stored."""
        attempt.on_removed = partial(self._leave, attempt)
        if self._free:
            self._free -= 1
            send()
        else:
            self._waiting[attempt] = send

    def _leave(self, attempt: Attempt) -> None:
        attempt.on_removed = None
        if self._waiting.pop(attempt, None) is not None:
            return
        if self._waiting:
            _, send = self._waiting.popitem(last=False)
            send()
        else:
            self._free += 1
