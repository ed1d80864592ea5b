"""Workflows that emit items, and hooks that record what they see."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Iterator
from contextvars import ContextVar
from decimal import Decimal
from typing import Any

from opentelemetry import trace

from tocsin import ActivityError, PermanentError, activity, workflow
from tocsin.workflows.activity_context import ActivityInfo
from workflows.effects import Ledger

QUICK = {"initial": "0.01s"}
tenant: ContextVar[tuple[str, int]] = ContextVar("tenant")


def use_tenant(info: ActivityInfo) -> Iterator[None]:
    """Hook, which only workers and some tests register."""
    if info.context.get("tenant") == "banned":
        raise PermanentError("the tenant is banned")
    tenant.set((info.context.get("tenant", ""), threading.get_ident()))
    try:
        yield
    except ValueError as error:
        activity.emit(f"the hook saw {error}")


@activity
def count(prefix: str, end: int) -> None:
    for number in range(end):
        activity.emit(f"{prefix}{number}")


@activity(retry_policy=QUICK)
async def stutter() -> None:
    activity.emit("Hel")
    if activity.info().attempt == 1:
        raise ValueError("the model is overloaded")
    activity.emit("lo\0<b>\x1b")


@activity(timeout="10m")
async def hang_once(tag: str) -> None:
    activity.emit("begun")
    if activity.info().attempt == 1 and not Ledger(tag).is_fixed:
        await asyncio.Event().wait()


@activity
def look() -> list[Any]:
    info, (name, thread) = activity.info(), tenant.get()
    assert thread == threading.get_ident()
    return [info.workflow_id, info.name.rpartition(".")[2], name]


@activity
async def look_async() -> str:
    return tenant.get()[0]


@activity
def current_span() -> str:
    span = trace.get_current_span().get_span_context()
    return f"{span.trace_id:032x}-{span.span_id:016x}"


@workflow
async def chat(chapter: int = 1) -> None:
    closed: list[bool] = []

    @workflow.signal
    def close() -> None:
        closed.append(True)

    @workflow.query
    def loud() -> None:
        workflow.emit("never")

    workflow.emit({"chapter": chapter, "price": Decimal("1.50")})
    if chapter == 1:
        await stutter()
        workflow.continue_as_new(2)
    await workflow.until(lambda: closed)
    workflow.emit("bye")


@workflow
async def choir(voices: int, end: int) -> None:
    await asyncio.gather(*(count(f"{voice}:", end) for voice in range(voices)))


@workflow
async def interrupted(tag: str) -> None:
    workflow.emit("before")
    await hang_once(tag)
    workflow.emit("after")


@workflow
async def wide(timers: int) -> None:
    """Take more decisions in one step than a transaction stores."""
    for number in range(timers):
        workflow.set_labels(number=str(number))
        workflow.emit(number)


@workflow
async def shout(size: int) -> None:
    workflow.emit("x" * (size - 2))


@workflow
async def inner() -> list[Any]:
    return [workflow.info().workflow_id, await look()]


@workflow
async def outer(chapter: int = 1) -> list[Any]:
    if chapter == 1:
        workflow.continue_as_new(2)
    info = workflow.info()
    queued = look.with_options(concurrency={"max": 1})
    seen = [await look(), await queued(), await look_async(), await inner.with_options(id="in").child()]
    return [info.workflow_id, dict(info.context), *seen]


@workflow
async def swallowed() -> str:
    try:
        await stutter.with_options(max_attempts=1)()
    except ActivityError as error:
        return error.error
    return "no error"


@workflow
async def traced() -> str:
    return await current_span()
