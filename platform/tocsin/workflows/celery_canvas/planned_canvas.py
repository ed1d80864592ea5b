"""Canvases of release 0.4.0: those that have begun there, and those of its clients and stored jobs.

They follow a plan of the whole canvas (`canvas_plan`). Values stay in the form of `celery_values.encode`.
As in Celery, a failure stops its own chain only, and the failure of a callback does not change the result.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from datetime import timedelta
from typing import Any

from tocsin.model.tasks.celery_task import ERRBACK_TASK
from tocsin.workflows.celery_canvas import celery_values
from tocsin.workflows.celery_canvas.canvas_plan import Call, Chain, Chord, Group, Node, plan
from tocsin.workflows.engine.decisions import LOGGER_NAME
from tocsin.workflows.engine.execution import current
from tocsin.workflows.errors import ActivityError
from tocsin.workflows.options import ActivityOptions

_ROUTING = ("queue", "exchange", "routing_key", "route_name")


async def run(signature: dict[str, Any], options: ActivityOptions, *, needs_app: bool) -> Any:
    """Return the result of a canvas."""
    return celery_values.to_result(await _PlanExecution(options, needs_app=needs_app).run(plan(signature)))


async def run_signature(signature: Any, options: ActivityOptions) -> Any:
    """Return the typed result of a signature in a workflow."""
    root = plan(celery_values.encode(signature))
    return celery_values.decode(await _PlanExecution(options, needs_app=True).run(root))


class _GroupResult(list[Any]):
    """Results of a group's members. Celery unwraps them if they are the only result of another group."""


class _PlanExecution:
    """Execution of a plan. With `needs_app`, only a process with the Celery app sends a task without a queue."""

    def __init__(self, options: ActivityOptions, *, needs_app: bool) -> None:
        self._workflow = current("workflow.task")
        self._options = options
        self._needs_app = needs_app
        self._callbacks: list[asyncio.Task[None]] = []

    async def run(self, root: Node) -> Any:
        """Return the result when all tasks and callbacks have ended. Raises ActivityError."""
        try:
            result = await self._run(root, ())
        except ActivityError:
            await self._await_callbacks()
            raise
        else:
            await self._await_callbacks()
            return result
        finally:
            for callback in self._callbacks:
                callback.cancel()

    async def _await_callbacks(self) -> None:
        while self._callbacks:
            await self._callbacks.pop()

    async def _run(self, node: Node, previous: Sequence[Any]) -> Any:
        match node:
            case Call():
                return await self._call(node, previous)
            case Chain(steps):
                for step in steps:
                    previous = (await self._run(step, previous),)
                return previous[0] if previous else None
            case Group(members):
                results = await self._all(members, previous)
                return (
                    results[0]
                    if len(results) == 1 and isinstance(results[0], _GroupResult)
                    else _GroupResult(results)
                )
            case Chord(header, body, args):
                try:
                    results = await self._all(header.members, (*previous, *args))
                except ActivityError as error:
                    exception = _exception("ChordError", f"Dependency raised {error.error}")
                    for call in _first_calls(body) if _report(error).get("state") != "IGNORED" else ():
                        self._call_errbacks(call, (), {"exception": exception})
                    raise
                return await self._run(body, (results,))

    async def _all(self, members: Sequence[Node], previous: Sequence[Any]) -> list[Any]:
        results = await asyncio.gather(
            *(self._run(member, previous) for member in members), return_exceptions=True
        )
        for result in results:
            if isinstance(result, BaseException):
                raise result
        return results

    async def _call(self, call: Call, previous: Sequence[Any]) -> Any:
        now = self._workflow.now
        if (delay := (call.eta - now).total_seconds() if call.eta else call.countdown) > 0:
            if isinstance(expires := call.options.get("expires"), int | float):  # it includes the delay
                call = replace(
                    call, options={**call.options, "expires": (now + timedelta(seconds=expires)).isoformat()}
                )
            await asyncio.sleep(delay)
        try:
            result = await self._workflow.task(
                {"celery": call.task(previous, needs_app=self._needs_app)}, self._options
            )
        except ActivityError as error:
            error.activity, error.args = call.name, (f"{call.name} failed: {error.error}",)
            report = _report(error)
            if report.get("state", "FAILURE") == "FAILURE":  # Celery calls none for ignored and revoked tasks
                exception = _exception("TaskError", error.error)
                self._call_errbacks(call, previous, {"exception": exception, **report})
            raise
        for link in call.links:
            self._start_callback(link, (result,))
        return result

    def _call_errbacks(self, call: Call, previous: Sequence[Any], report: Mapping[str, Any]) -> None:
        """Let a worker of the failed task's queue call its errbacks, once for all attempts."""
        if not call.errbacks:
            return
        request = {
            "id": report.get("id") or call.options.get("task_id"),
            "task": call.name,
            "args": call.task(previous)["args"],
            "kwargs": dict(call.kwargs),
            "errbacks": list(call.errbacks),
        }
        routing = {"route_name": call.name} | {
            name: call.options[name] for name in _ROUTING if name in call.options
        }
        args = (request, report["exception"], report.get("traceback"))
        self._start_callback(
            Call(name=ERRBACK_TASK, args=args, kwargs={}, is_immutable=True, options=routing), ()
        )

    def _start_callback(self, node: Node, previous: Sequence[Any]) -> None:
        async def callback() -> None:
            try:
                await self._run(node, previous)
            except ActivityError as error:
                if not self._workflow.is_replaying:
                    logging.getLogger(LOGGER_NAME).error(
                        "canvas_callback_failed run_id=%s: %s", self._workflow.run_id, error
                    )

        self._callbacks.append(asyncio.create_task(callback()))


def _report(error: ActivityError) -> Mapping[str, Any]:
    """Return what `tocsin_track` has reported of a failure."""
    return error.details if isinstance(error.details, Mapping) else {}


def _exception(name: str, message: str) -> dict[str, Any]:
    """Return one of its exceptions as Celery's result backends store it."""
    return {"exc_module": "celery.exceptions", "exc_type": name, "exc_message": [message]}


def _first_calls(node: Node) -> Iterator[Call]:
    """Yield the calls whose errbacks apply if a chord with this body fails."""
    match node:
        case Call():
            yield node
        case Chain([first, *_]) | Chord(body=first):
            yield from _first_calls(first)
        case Group(members):
            for member in members:
                yield from _first_calls(member)
