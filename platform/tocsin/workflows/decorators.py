"""`workflow` and `activity`: the decorators, and the functions that code of workflows and activities can use.

    from tocsin import activity, workflow

Except for the decorators, `named`, `logger` and `handle`, everything here raises OutsideError elsewhere.

A workflow can signal or cancel another one by its ID:

    await workflow.handle("order-7").signal("paid", 250)

An activity sends the message, so it arrives at least once, even if a worker dies. The other workflow may belong to
any job of the same team.

Weakness: if a worker dies before its decisions are stored, the next worker writes the same log lines again.
"""

from __future__ import annotations

import json
import logging
from collections.abc import Callable, Coroutine, Mapping, MutableMapping
from dataclasses import dataclass, field
from datetime import datetime
from enum import Enum
from functools import partial
from random import Random
from typing import Any, NoReturn, Protocol, Unpack, overload
from uuid import UUID

from tocsin.workflows import hooks, messages, messaging, steps
from tocsin.workflows.activity_context import ActivityInfo
from tocsin.workflows.activity_context import current as current_activity
from tocsin.workflows.captures import DefiningDecorator
from tocsin.workflows.definitions import (
    Activity,
    Workflow,
    checked,
    elsewhere,
    new_activity,
    new_workflow,
    when_awaited,
)
from tocsin.workflows.engine.decisions import LOGGER_NAME
from tocsin.workflows.engine.execution import Execution, current
from tocsin.workflows.errors import OutsideError, PermanentError
from tocsin.workflows.history.events import MAX_ITEM_BYTES, WARN_EVENTS
from tocsin.workflows.keywords import WorkflowKeywords
from tocsin.workflows.messages import Method
from tocsin.workflows.options import (
    ActivityOptions,
    Concurrency,
    Duration,
    ExceptionTypes,
    JobFileActivityOptions,
    Retries,
    changed,
    refuse_long_attempt,
)
from tocsin.workflows.values import data


class WorkflowLogger(logging.LoggerAdapter[logging.Logger]):
    """Logger that is silent in a replay and adds the run ID. Outside of a workflow it is a normal logger."""

    def __init__(self) -> None:
        super().__init__(logging.getLogger(LOGGER_NAME), {})

    def isEnabledFor(self, level: int) -> bool:
        """Return whether a line of this level is written now."""
        workflow = _running()
        return not (workflow is not None and workflow.is_replaying) and super().isEnabledFor(level)

    def process(self, msg: Any, kwargs: MutableMapping[str, Any]) -> tuple[Any, MutableMapping[str, Any]]:
        """Add the run ID to the text, and to the record for JSON logs."""
        workflow = _running()
        if workflow is None:
            return msg, kwargs
        extra = {**(kwargs.get("extra") or {}), "run_id": workflow.run_id}
        return f"{msg} run_id={workflow.run_id}", {**kwargs, "extra": extra}


def _running() -> Execution | None:
    try:
        return current("workflow.logger")
    except OutsideError:
        return None


@dataclass(frozen=True, slots=True)
class WorkflowHandle:
    """Another workflow of the team, seen from a workflow's code."""

    id: str  # a workflow ID or a run ID

    @overload
    def signal(self, name: str, /, *args: Any, **kwargs: Any) -> Coroutine[Any, Any, None]: ...
    @overload
    def signal[**P](
        self, name: Method[P, object], /, *args: P.args, **kwargs: P.kwargs
    ) -> Coroutine[Any, Any, None]: ...
    def signal(self, name: Any, /, *args: Any, **kwargs: Any) -> Coroutine[Any, Any, None]:
        """Send a signal to the workflow. Raises ActivityError if it does not exist or has ended."""
        signal = checked(messages.pack, name, args, kwargs)
        return messaging.send(
            current("a handle"), messaging.SIGNAL, self.id, signal["name"], signal["args"], signal["kwargs"]
        )

    def cancel(self, reason: str = "") -> Coroutine[Any, Any, None]:
        """Request the workflow's cancellation; its code may clean up first. Raises the same errors as `signal`."""
        return messaging.send(
            current("a handle"), messaging.CANCEL, self.id, reason or "cancelled by another workflow"
        )


def _checked_name(name: object) -> str:
    if not (isinstance(name, str) and 0 < len(name) <= 255 and name.isprintable()):
        raise ValueError(f'{name!r:.80} is not a valid name: pass a text such as "shop.orders.charge"')
    return name


def _message_name(function: Callable[..., Any], name: str) -> str:
    if not callable(function):
        raise TypeError(f"{function!r:.80} is not a function: pass the name of a message as name=…")
    # `str.__str__` returns the value of an enum member.
    return str.__str__(_checked_name(name)) if name else function.__name__


def _item(value: Any) -> tuple[Any, int]:
    """Return an item of a stream as JSON, and its size."""
    item = data.to_json(value)
    if (size := len(json.dumps(item, ensure_ascii=False).encode(errors="replace"))) > MAX_ITEM_BYTES:
        raise PermanentError(
            f"an emitted item has {size} bytes of JSON, more than {MAX_ITEM_BYTES}: split it"
        )
    return item, size


@dataclass(frozen=True, slots=True, kw_only=True)
class WorkflowInfo:
    """State of a workflow, seen from its own code."""

    run_id: str
    events: int  # number of events in its history
    chapter: int  # starts at 1 and increases each time the workflow continues as new
    workflow_id: str = ""  # the ID that it was started with; `JOB@RUN` in a run of a job
    context: Mapping[str, str] = field(default_factory=dict, hash=False)  # from its start, or its parent
    is_large: bool = False  # whether the events of this chapter have 20 MB

    @property
    def long(self) -> bool:
        """Whether the history is so long that the workflow should continue as new."""
        return self.events >= WARN_EVENTS or self.is_large


class WorkflowApi(DefiningDecorator):
    """The name `workflow`: a decorator, and functions for the code of workflows."""

    logger = WorkflowLogger()  # `workflow.logger.info("charged %s", order)` is silent in replays

    @overload
    def __call__[**P, R](self, function: Callable[P, Coroutine[Any, Any, R]], /) -> Workflow[P, R]: ...
    @overload
    def __call__[**P, R](
        self, /, *, name: str = "", **options: Unpack[WorkflowKeywords]
    ) -> Callable[[Callable[P, Coroutine[Any, Any, R]]], Workflow[P, R]]: ...
    def __call__(self, function: Any = None, /, *, name: str = "", **options: Any) -> Any:
        """Make an async function a workflow: `@workflow`, or `@workflow(on_parent_end="cancel")`.

        - `name`: by default `module.function`.
        - `timeout`, `max_attempts`, `retry_policy`, `delay`, `pool`, `tier`, `concurrency`, `labels`, `owner`,
          `context`, `if_running`, `if_ended`: the options of `Client.start_workflow`. They apply to each start that
          uses this object, by a client, a parent or a test.
        - `workflow_id`: its ID in the team. `id`: its ID as a child, below that of its parent.
        - `on_parent_end`: what happens to it as a child if its parent ends first: terminate, cancel or abandon.
        - `wait_for_stop`: a cancelled `await` of it waits for the end of its cleanup; `on_parent_end` is then
          cancel by default.
        - `trusted`: modules whose code it may call although the check reports them as unsafe.

        Raises TypeError for a function that is not async, OptionError, and ValueError for a name in use.
        """
        if function is None:
            return lambda function: new_workflow(function, name, options)
        return new_workflow(function, name, options)

    def named(self, name: str) -> Workflow[..., Any]:
        """Return a workflow that this process need not import: `await workflow.named("shop.ship").child(7)`.

        Its result is plain JSON, and its options are only those of `with_options`.
        """
        return Workflow(name=_checked_name(name), function=elsewhere)

    def now(self) -> datetime:
        """Return the workflow's current time, which is the same in each replay."""
        return current("workflow.now").volatile().now

    def random(self) -> Random:
        """Return a random number generator that gives the same numbers in each replay."""
        return current("workflow.random").random

    def uuid4(self) -> UUID:
        """Return a random UUID that is the same in each replay."""
        return current("workflow.uuid4").uuid4()

    def info(self) -> WorkflowInfo:
        """Return the IDs, the context, the number of events and the chapter of this workflow."""
        current_workflow = current("workflow.info").volatile()
        return WorkflowInfo(
            run_id=current_workflow.run_id,
            events=current_workflow.events_seen,
            chapter=current_workflow.chapter,
            is_large=current_workflow.is_large,
            workflow_id=current_workflow.workflow_id,
            context=dict(current_workflow.context),
        )

    def emit(self, value: Any) -> None:
        """Add a value to the workflow's stream. It is stored once, with the step; a replay emits nothing."""
        current("workflow.emit").emit(checked(_item, value)[0])

    @overload
    def side_effect(self, function: Callable[[], Enum | None]) -> Any: ...  # a StrEnum returns as a str
    @overload  # values that JSON does not change
    def side_effect[S: str | float | None](self, function: Callable[[], S]) -> S: ...
    @overload
    def side_effect(self, function: Callable[[], object]) -> Any: ...
    def side_effect(self, function: Callable[[], Any]) -> Any:
        """Call a function once and store its result as JSON, for example to read a setting.

        The function may run again if the worker dies at that moment. Use an activity for anything that can fail.
        """
        return current("workflow.side_effect").side_effect(function)

    def patched(self, change: str) -> bool:
        """Return whether a workflow uses the new code; False if its history was written before the change.

            if workflow.patched("fraud check"):
                await check(order)

        Code without this call does not continue a workflow that has taken the new branch; see `deprecate_patch`.
        """
        return current("workflow.patched").patched(change)

    def deprecate_patch(self, change: str) -> None:
        """Replace `patched` and its old branch, when all workflows from before the change have ended.

        Remove this call when all workflows that have passed `patched` have ended too.
        """
        current("workflow.deprecate_patch").patched(change, is_deprecated=True)

    def until(self, condition: Callable[[], object]) -> Coroutine[Any, Any, None]:
        """Wait until a condition on the workflow's variables is true. Use `asyncio.timeout` to limit the wait."""
        current_workflow = current("workflow.until")
        current_workflow.may_decide()
        return when_awaited(lambda: current_workflow.until(condition))

    def all_handlers_finished(self) -> bool:
        """Return whether all functions of signals and updates have returned.

        The end of a workflow interrupts those that still run. To wait for them:

            await workflow.until(workflow.all_handlers_finished)
        """
        return current("workflow.all_handlers_finished").mailbox.all_handlers_finished

    def task(
        self, *, options: dict[str, Any] | None = None, **task: dict[str, Any]
    ) -> Coroutine[Any, Any, Any]:
        """Execute any task of tocsin, written as in a job: `await workflow.task(http={"url": …})`.

        Returns its output, parsed if it is JSON, otherwise as text. `options` are those of an activity. Raises
        ValueError for an invalid task or invalid options.

        `celery` can also be a signature or a canvas: `await workflow.task(celery=charge.s(7))` returns the task's
        result, or raises ActivityError.
        """
        from tocsin.model.tasks.task import Task
        from tocsin.workflows.celery_canvas.canvas_execution import OPTIONS as CELERY_OPTIONS
        from tocsin.workflows.celery_canvas.celery_signatures import signature_request

        is_signature = (
            task.keys() == {"celery"} and isinstance(task["celery"], dict) and "task" in task["celery"]
        )
        limits = changed(
            CELERY_OPTIONS if is_signature else ActivityOptions(), options or {}, "workflow.task"
        )
        refuse_long_attempt(limits, "workflow.task", "split the work, or use an activity with heartbeats")
        if not limits.record_args:
            raise ValueError("workflow.task always records its task: remove record_args, or use an activity")
        if is_signature:
            return when_awaited(signature_request(task["celery"], limits))
        if limits.non_retryable:
            raise ValueError(
                "non_retryable needs an activity or a signature: use no_retry_on in retry_policy"
            )
        document = Task.model_validate(task).model_dump(mode="json", by_alias=True, exclude_unset=True)
        current_workflow = current("workflow.task")
        current_workflow.may_decide()
        return when_awaited(lambda: current_workflow.task(document, limits))

    def set_labels(self, **labels: str | None) -> None:
        """Change labels of this run, which can be used to list workflows: `workflow.set_labels(state="paid")`.

        They are added to the labels from the start; None removes a label that the code has set. Raises ValueError.
        """
        current("workflow.set_labels").set_labels(labels)

    def handle(self, workflow_id: str) -> WorkflowHandle:
        """Return a handle of another workflow: `await workflow.handle("order-7").signal("paid", 250)`."""
        return WorkflowHandle(workflow_id)

    def continue_as_new(self, *args: Any, **kwargs: Any) -> NoReturn:
        """Restart the workflow with these arguments and an empty history; the run stays the same.

        Functions of signals and updates that still run finish first, but cannot change these arguments any more. To
        pass their changes on, `await workflow.until(workflow.all_handlers_finished)` before this call.
        """
        current("workflow.continue_as_new").continue_as_new(args, kwargs)

    @overload
    def signal[F: Callable[..., Any]](self, function: F, *, name: str = "") -> F: ...
    @overload
    def signal[F: Callable[..., Any]](self, *, name: str) -> Callable[[F], F]: ...
    def signal(self, function: Any = None, *, name: str = "") -> Any:
        """Define the function for signals, inside a workflow: `@workflow.signal`, or `@workflow.signal(name="paid")`.

        The default name is the function's. It also receives the signals that arrived before its definition.
        """
        if function is None:
            return partial(self.signal, name=name)
        current("workflow.signal").mailbox.define_signal(_message_name(function, name), function)
        return function

    @overload
    def query[F: Callable[..., Any]](self, function: F, *, name: str = "") -> F: ...
    @overload
    def query[F: Callable[..., Any]](self, *, name: str) -> Callable[[F], F]: ...
    def query(self, function: Any = None, *, name: str = "") -> Any:
        """Define the function for queries, inside a workflow: `@workflow.query`, or `@workflow.query(name="total")`.

        The default name is the function's. The function must not change the workflow.
        """
        if function is None:
            return partial(self.query, name=name)
        mailbox = current("workflow.query").mailbox
        mailbox.define_query(_message_name(function, name), messages.plain(function, "a query"))
        return function

    @overload
    def update[**P, R](self, function: Callable[P, R], *, name: str = "") -> messages.Update[P, R]: ...
    @overload
    def update[**P, R](self, *, name: str) -> Callable[[Callable[P, R]], messages.Update[P, R]]: ...
    def update(self, function: Any = None, *, name: str = "") -> Any:
        """Define the function for updates, inside a workflow: `@workflow.update`, or `@workflow.update(name="add")`.

        The default name is the function's. The caller receives its result. `@that_function.validator` defines a
        function that runs first and refuses an update by raising.
        """
        if function is None:
            return partial(self.update, name=name)
        update: messages.Update = messages.Update(function)
        current("workflow.update").mailbox.define_update(_message_name(function, name), update)
        return update


class ActivityDecorator(Protocol):
    """Result of `activity(timeout=…)`, which makes a sync or async function an activity."""

    @overload
    def __call__[**P, R](self, function: Callable[P, Coroutine[Any, Any, R]], /) -> Activity[P, R]: ...
    @overload
    def __call__[**P, R](self, function: Callable[P, R], /) -> Activity[P, R]: ...


class ActivityApi(DefiningDecorator):
    """The name `activity`: a decorator, and functions for the code of activities."""

    once = staticmethod(steps.once)

    @overload
    def __call__[**P, R](self, function: Callable[P, Coroutine[Any, Any, R]], /) -> Activity[P, R]: ...
    @overload
    def __call__[**P, R](self, function: Callable[P, R], /) -> Activity[P, R]: ...
    @overload
    def __call__(
        self,
        /,
        *,
        name: str = "",
        timeout: Duration = ...,
        max_attempts: int | None = ...,
        non_retryable: ExceptionTypes = ...,
        heartbeat: Duration | None = ...,
        schedule_to_start: Duration | None = ...,
        schedule_to_close: Duration | None = ...,
        retry_policy: Retries = ...,
        pool: str | None = ...,
        concurrency: Concurrency | None = ...,
        record_args: bool = ...,
        wait_for_stop: bool = ...,
        **job_file_options: Unpack[JobFileActivityOptions],
    ) -> ActivityDecorator: ...
    def __call__(self, function: Any = None, /, *, name: str = "", **options: Any) -> Any:
        """Make a function an activity: `@activity` or `@activity(timeout="5m", max_attempts=5)`.

        - `name`: by default `module.function`.
        - `timeout`: limit for one attempt, by default 60 s; more than a day needs `heartbeat`.
        - `max_attempts`: by default 3; 1 disables retries, None removes the limit.
        - `non_retryable`: exception classes, or their names, that are not retried; includes their subclasses.
        - `heartbeat`: longest time between two calls of `activity.heartbeat`.
        - `schedule_to_start`: longest wait for a worker.
        - `schedule_to_close`: longest total time of all attempts and the waits between them.
        - `retry_policy`: backoff and conditions, as in a job: `{"initial": "1s", "max": "5m"}`.
        - `pool`: worker pool that executes it; by default that of its workflow.
        - `concurrency`: limits for all its executions together: `{"max": 2, "per_minute": 60}`.
        - `record_args`: False keeps its arguments out of the history, for large ones such as a conversation.
        - `wait_for_stop`: a cancellation reaches the workflow's code only after the function has ended.

        Sync functions run in a thread. To use a method, make it an activity together with its object, which holds its
        dependencies: `charge = activity(Bank(url).charge)`.

        Raises OptionError, and ValueError for a name in use.
        """
        if function is None:
            return lambda function: new_activity(function, name, options)
        return new_activity(function, name, options)

    def named(self, name: str) -> Activity[..., Any]:
        """Return an activity that this process need not import: `await activity.named("shop.charge")(7)`.

        Its result is plain JSON, and its options are only those of `with_options`.
        """
        return Activity(name=_checked_name(name), function=elsewhere)

    def info(self) -> ActivityInfo:
        """Return the current attempt, its workflow's ID and context, and the previous attempt's last heartbeat."""
        return current_activity("activity.info").info

    def emit(self, value: Any) -> None:
        """Add a value to the stream of the activity's workflow, without waiting. Raises as `heartbeat` does."""
        current_activity("activity.emit").emit(*_item(value))

    def around[H: hooks.Hook](self, hook: H) -> H:
        """Run a generator function around each attempt of all activities of this process, in the attempt's thread.

            @activity.around
            def tenant(info):
                with use_tenant(info.context["tenant"]):
                    yield  # raises the activity's exception

        An exception of the hook fails the attempt. Raises TypeError for other functions.
        """
        hooks.register(hook)
        return hook

    def heartbeat(self, details: Any = None) -> None:
        """Report that the activity is still running, with its progress as `details`.

        The next attempt can read the details from `info().details`. Raises ActivityCancelled if the result is no
        longer needed.
        """
        current_activity("activity.heartbeat").beat(data.to_json(details))


workflow = WorkflowApi()
activity = ActivityApi()
