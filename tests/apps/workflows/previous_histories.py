"""Workflows that the previous release can execute as well. As a program, it prints their histories as JSON.

Each one depends on a rule that has changed since; see `tocsin.workflows.history.rules`.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator
from typing import Any

from tocsin import activity, workflow
from tocsin.workflows.testing import UpdateError, start


@activity(name="previous.echo")
def echo(value: Any) -> Any:
    return value


@workflow(name="previous.ship")
async def ship(order: str) -> str:
    await asyncio.sleep(60)
    return f"shipped {await echo(order)}"


@workflow(name="previous.order")
async def order() -> list[Any]:
    """Use each kind of decision."""
    workflow.patched("fraud check")
    values = [workflow.side_effect(lambda: 7), workflow.random().random(), str(workflow.uuid4())]
    values += await asyncio.gather(echo(1), echo(2), ship.child("7"))
    try:
        async with asyncio.timeout(10):
            await ship.child("8")
    except TimeoutError:
        values.append(str(workflow.now()))
    return values


@workflow(name="previous.changed_arguments")
async def changed_arguments() -> int:
    """Change a result, which that release stored with the change: a replay passes other arguments."""
    basket = await echo({"lines": []})
    basket["lines"].append("shipping")
    await echo(len(basket["lines"]))
    await asyncio.sleep(1)
    return 1


@workflow(name="previous.left_generator")
async def left_generator() -> int:
    async def pages() -> AsyncIterator[int]:
        try:
            yield 1
        finally:
            await asyncio.sleep(0)
            cleaned.append(await echo("left"))

    cleaned: list[str] = []
    async for _ in pages():
        break
    await asyncio.sleep(1)
    return len(cleaned)


@workflow(name="previous.chapters")
async def chapters(chapter: int = 1) -> bool:
    await echo(chapter)
    if chapter < 2:
        workflow.continue_as_new(chapter + 1)
    return workflow.info().chapter == 2


@workflow(name="previous.messages")
async def messages() -> list[Any]:
    received: list[Any] = []

    @workflow.update
    async def add(number: int) -> int:
        received.append(await echo(number))
        return len(received)

    @add.validator
    def _positive(number: int) -> None:
        if number < 0:
            raise ValueError("negative")

    await asyncio.sleep(60)

    @workflow.signal
    def note(text: str) -> None:
        received.append(text)

    received.append("defined")
    await asyncio.sleep(60)
    return received


WORKFLOWS = {each.name: each for each in (order, changed_arguments, left_generator, chapters, messages)}


def history_of(name: str) -> list[Any]:
    flow = start(WORKFLOWS[name])
    if name == messages.name:
        flow.signal("note", "early")
        flow.update("add", 1)
        try:
            flow.update("add", -1)
        except UpdateError:
            flow.update("add", 2)
    return [(event.kind, event.at.isoformat(), event.data) for event in flow.finish().history]


if __name__ == "__main__":
    print(json.dumps({name: history_of(name) for name in WORKFLOWS}))
