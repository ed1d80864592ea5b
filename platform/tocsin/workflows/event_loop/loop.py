"""Event loop of one workflow: standard asyncio, made deterministic.

Callbacks run in the order in which they were scheduled. The owner sets the time and fires the timers, possibly in
another process. `asyncio.sleep`, `gather`, `wait`, `timeout`, `TaskGroup`, `Event` and similar functions work as
usual, and so does anyio; sockets, threads and signals are not available.

Python does not define the order in some cases, but a workflow must take the same path on every worker:
- The hash of a task or future is its number, so a set of them (`asyncio.wait` returns one) always has the same order.
- `asyncio.as_completed` creates tasks in the given order, not in that of a set of coroutines.
- An async generator that is left early cleans up in a task of its loop. The garbage collector is off while workflow
  code runs, because otherwise the time of the cleanup would depend on the objects of other workflows.
"""

from __future__ import annotations

import asyncio
import gc
import logging
import sys
import weakref
from asyncio import events
from collections import deque
from collections.abc import Callable, Coroutine, Generator, Iterable
from contextlib import suppress
from contextvars import Context
from functools import cache
from types import BuiltinFunctionType, FunctionType, ModuleType
from typing import Any, Protocol

from tocsin.workflows.errors import OutsideError
from tocsin.workflows.event_loop import anyio_support, python_311
from tocsin.workflows.event_loop.causes import Causes

log = logging.getLogger(__name__)
STEPS = 1_000_000  # limit of callbacks after one input, which stops a loop that never waits
MAX_CANCEL_ROUNDS = 1000  # of one cancel scope of anyio after one input


class Owner(Protocol):
    """Workflow that a loop belongs to."""

    def start_timer(self, when: float, handle: asyncio.TimerHandle) -> None:
        """Call `fire` with this handle at the given time (epoch seconds)."""

    def cancel_timer(self, handle: asyncio.TimerHandle) -> None:
        """Remove a timer."""

    def task_ended(self, task: asyncio.Task[Any], error: BaseException | None) -> None:
        """Handle the end of a task, and its exception."""


class Closed(BaseException):
    """Raised in the code of a discarded workflow, which then ends without cleanup."""


class Interrupted(BaseException):
    """Raised by a worker in code that does not return."""


class _Future(asyncio.Future[Any]):
    def __init__(self, number: int, loop: WorkflowLoop) -> None:
        self.number = number
        self.causes = loop.causes
        super().__init__(loop=loop)

    def __hash__(self) -> int:
        return self.number

    def __await__(self) -> Generator[Any, None, Any]:
        self.causes.note_handled()
        return super().__await__()


class StoppableFuture(_Future):
    """Future of work whose first cancellation only calls `stop`. A second cancellation takes effect."""

    def __init__(self, loop: WorkflowLoop, stop: Callable[[StoppableFuture], bool] | None) -> None:
        """`stop` returns whether it will cancel the future when the work has ended; None never does."""
        super().__init__(loop.next_number(), loop)
        self._stop = stop
        self._message = None
        self.is_stopping = False

    def cancel(self, msg: Any = None) -> bool:
        """Stop the work, or else cancel the future."""
        if not (self.is_stopping or self.done()) and self._stop and self._stop(self):
            self.is_stopping = True
            self._message = msg
            return True
        return super().cancel(msg or self._message)


class _Task(asyncio.Task[Any]):
    def __init__(
        self, number: int, coro: Coroutine[Any, Any, Any], loop: WorkflowLoop, **options: Any
    ) -> None:
        self.number = number
        self.causes = loop.causes
        super().__init__(coro, loop=loop, **options)

    def __hash__(self) -> int:
        return self.number

    def __await__(self) -> Generator[Any, None, Any]:
        self.causes.note_handled()
        return super().__await__()


class Wrapper(Coroutine[Any, Any, Any]):
    """Coroutine around another one. Its hash is a number, so sets of activities always have the same order."""

    def __init__(self, coroutine: Coroutine[Any, Any, Any]) -> None:
        self.cr_await = coroutine  # `stack` reads this attribute
        loop = events._get_running_loop()
        self.number = loop.next_number() if isinstance(loop, WorkflowLoop) else id(self)

    def __hash__(self) -> int:
        return self.number

    def send(self, value: Any) -> Any:
        return self.cr_await.send(value)

    def throw(self, *error: Any) -> Any:
        return self.cr_await.throw(*error)

    def close(self) -> None:
        self.cr_await.close()

    def __await__(self) -> Any:
        return self.cr_await.__await__()


class WorkflowLoop(asyncio.AbstractEventLoop):
    """Loop that its owner runs after each input. `cleans_up`: close abandoned async generators."""

    def __init__(self, owner: Owner) -> None:
        patch_asyncio()
        self._owner: Owner = weakref.proxy(owner)  # a cycle would leave both to the garbage collector
        self.cleans_up = True
        self.first_python = ""  # version at the start of the chapter
        self.causes = Causes()
        self._ready: deque[asyncio.Handle] = deque()
        self._tasks: dict[int, asyncio.Task[Any]] = {}
        self._last_number = 0
        self.closed = False
        self.now = 0.0  # epoch seconds
        self._cancel_rounds: dict[object, int] = {}  # by cancel scope of anyio, since the loop began to run
        self._postponed: list[asyncio.Handle] = []  # callbacks that wait until the loop has other work
        self._scope_class = anyio_support.adapt(WorkflowLoop)
        self.refusal = ""  # why this process cannot run the code

    def run(self) -> None:
        """Run until all tasks wait. Raises RuntimeError if they never do, OutsideError with the `refusal`."""
        if not self._ready:
            return
        if self._cancel_rounds:
            self._ready += self._postponed
            self._cancel_rounds = {}
            self._postponed = []
        self._as_running_loop(self._run_ready)
        if self.refusal:
            raise OutsideError(self.refusal)

    @property
    def backlog(self) -> int:
        """Number of callbacks that are ready."""
        return len(self._ready)

    def run_newest(self, backlog: int) -> None:
        """Run the callbacks after the first `backlog` ones, but none of those that they schedule."""
        newest = [self._ready.pop() for _ in range(len(self._ready) - backlog)]
        for handle in reversed(newest):
            with suppress(SystemExit):
                self._as_running_loop(handle._run)

    def _run_ready(self) -> None:
        for _ in range(STEPS):
            if not self._ready:
                return
            handle = self._ready.popleft()
            if not handle.cancelled():
                try:
                    handle._run()
                except SystemExit:  # the task has failed with it, as with any exception
                    continue
        raise RuntimeError(f"the workflow never waits: it ran {STEPS} steps in a row")

    def _as_running_loop(self, work: Callable[[], None]) -> None:
        previous_loop = events._get_running_loop()
        hooks = sys.get_asyncgen_hooks()
        gc_enabled = gc.isenabled()
        # A thread has one current task, whichever loop it belongs to.
        outer_task = previous_loop and asyncio.current_task(previous_loop)
        if outer_task:
            asyncio.tasks._leave_task(outer_task.get_loop(), outer_task)
        events._set_running_loop(self)
        if self.cleans_up:
            sys.set_asyncgen_hooks(finalizer=self._clean_up)
        gc.disable()
        try:
            work()
        finally:
            events._set_running_loop(previous_loop)
            if outer_task:
                asyncio.tasks._enter_task(outer_task.get_loop(), outer_task)
            sys.set_asyncgen_hooks(*hooks)
            if gc_enabled:
                gc.enable()

    def _clean_up(self, generator: Any) -> None:
        """Close an async generator that the code has left."""
        if self.is_at_work:
            self.create_task(generator.aclose())

    @property
    def is_at_work(self) -> bool:
        """Whether the running code belongs to this loop."""
        return not self.closed and events._get_running_loop() is self

    def fire(self, handle: asyncio.TimerHandle) -> None:
        """Schedule a timer's callback for the next `run`."""
        # Stored times are rounded to microseconds, and anyio starts a timer again if it fires early.
        if 0 < handle.when() - self.now < 1e-6:
            self.now = handle.when()
        self._ready.append(handle)

    def next_number(self) -> int:
        """Return the number of the next task or future."""
        self._last_number += 1
        return self._last_number

    @property
    def waiting(self) -> list[asyncio.Task[Any]]:
        """Tasks that have not ended, the oldest first."""
        return list(self._tasks.values())

    def close(self) -> None:
        """End all tasks without cleanup: each `await` in their code raises `Closed`."""
        self.closed = True
        self._ready.clear()
        if not self._tasks:
            return
        self._as_running_loop(self._cancel_all)

    def _cancel_all(self) -> None:
        for task in self.waiting:
            task.cancel()
        for _ in range(STEPS):
            if not self._ready:
                return
            try:
                self._ready.popleft()._run()
            except BaseException:  # code may raise anything while it ends
                continue

    # Methods that asyncio calls.

    def time(self) -> float:
        return self.now

    def get_debug(self) -> bool:
        return False

    def get_task_factory(self) -> None:
        return None

    def is_running(self) -> bool:
        return True

    def is_closed(self) -> bool:
        return False

    def call_soon(  # type: ignore[override]
        self, callback: Callable[..., object], *args: Any, context: Context | None = None
    ) -> asyncio.Handle:
        handle = asyncio.Handle(callback, args, self, context)
        # A cancelled scope repeats its cancellation in every iteration until its tasks have ended. If one of them
        # waits for an activity, only the next input can end it.
        if self._scope_class and isinstance(scope := getattr(callback, "__self__", None), self._scope_class):
            self._cancel_rounds[scope] = rounds = self._cancel_rounds.get(scope, 0) + 1
            if rounds >= MAX_CANCEL_ROUNDS:
                self._postponed.append(handle)
                return handle
        self._ready.append(handle)
        return handle

    def call_later(  # type: ignore[override]
        self, delay: float, callback: Callable[..., object], *args: Any, context: Context | None = None
    ) -> asyncio.TimerHandle:
        return self.call_at(self.now + delay, callback, *args, context=context)

    def call_at(  # type: ignore[override]
        self, when: float, callback: Callable[..., object], *args: Any, context: Context | None = None
    ) -> asyncio.TimerHandle:
        self._refuse_when_closed()
        handle = asyncio.TimerHandle(when, callback, args, self, context)
        self._owner.start_timer(when, handle)
        return handle

    def _timer_handle_cancelled(self, handle: asyncio.TimerHandle) -> None:
        with suppress(ReferenceError):  # the workflow was discarded, and its coroutines are being collected
            self._owner.cancel_timer(handle)

    def create_future(self) -> asyncio.Future[Any]:
        self._refuse_when_closed()
        return _Future(self.next_number(), self)

    def create_task(
        self, coro: Coroutine[Any, Any, Any], *, name: str | None = None, **options: Any
    ) -> asyncio.Task[Any]:
        if self.closed:
            coro.close()
            raise Closed
        number = self.next_number()
        task = _Task(number, coro, self, name=name or f"task {number}", **options)
        # asyncio keeps all tasks of the process in one set. Thousands of workflows have tasks with the same hash
        # there, and each new one would be compared with all of them.
        asyncio.tasks._unregister_task(task)
        self._tasks[task.number] = task
        self.causes.task_created(task)
        task.add_done_callback(self._task_ended)
        return task

    def _task_ended(self, task: asyncio.Task[Any]) -> None:
        self._tasks.pop(hash(task), None)
        if not self.closed:
            # `task.exception()` would mark the exception as retrieved.
            error = None if task.cancelled() else task._exception
            self.causes.task_ended(task, error)
            self._owner.task_ended(task, error)

    def _refuse_when_closed(self) -> None:
        if self.closed:
            raise Closed

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        """Log the exception of a callback, but not that of a task: the owner reports it at a predictable time."""
        if "handle" in context and not self.closed:
            log.error("workflow_callback_failed: %s", context["message"], exc_info=context.get("exception"))


_as_completed = asyncio.as_completed


def as_completed(fs: Iterable[Any], *, timeout: float | None = None) -> Any:
    """Return the awaitables as they end, as asyncio does. In a workflow they become tasks in the given order."""
    if isinstance(events._get_running_loop(), WorkflowLoop) and not asyncio.isfuture(fs):
        fs = [asyncio.ensure_future(awaitable) for awaitable in fs]
    return _as_completed(fs, timeout=timeout)


_all_tasks = asyncio.all_tasks


def all_tasks(loop: asyncio.AbstractEventLoop | None = None) -> set[asyncio.Task[Any]]:
    """Return the unfinished tasks of a loop, as asyncio does; a workflow's loop has its own list of them."""
    loop = loop or events.get_running_loop()
    return set(loop._tasks.values()) if isinstance(loop, WorkflowLoop) else _all_tasks(loop)


def _number_of(gathered: Any) -> int:
    """Return a number of the loop as the hash of a `gather` future, which asyncio creates without the loop."""
    loop = gathered._loop
    if not isinstance(loop, WorkflowLoop):
        return object.__hash__(gathered)
    if not hasattr(gathered, "number"):
        gathered.number = loop.next_number()
    return int(gathered.number)


@cache
def patch_asyncio() -> None:
    """Replace the parts for which asyncio has no hook; only processes that run or check workflows do so."""
    asyncio.tasks._GatheringFuture.__hash__ = _number_of  # type: ignore[attr-defined]
    replacements: dict[Any, Any] = {_as_completed: as_completed, _all_tasks: all_tasks}
    replacements |= python_311.REPLACEMENTS
    # In all modules, because a program may have imported the names before it starts its worker.
    for name, module in list(sys.modules.items()):
        if issubclass(type(module), ModuleType) and name not in (__name__, python_311.__name__):
            variables = object.__getattribute__(module, "__dict__")  # `vars` would load a lazy module
            for variable, value in list(variables.items()):
                if type(value) in (FunctionType, BuiltinFunctionType) and value in replacements:
                    variables[variable] = replacements[value]
