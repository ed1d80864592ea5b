"""Workflows that may continue on another worker, with another hash seed, after each pause."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from typing import Any

from tocsin import activity, workflow


@activity
def stock() -> dict[str, Any]:
    """Return an object whose keys PostgreSQL reorders."""
    return {"pear": [1], "fig": [2]}


@activity
def names() -> set[str]:
    """Return texts, whose hashes differ in each process."""
    return {"pear", "fig", "plum", "kiwi"}


@activity
async def price(fruit: str) -> str:
    """Return a text that names its argument."""
    return f"price of {fruit}"


async def _priced(fruit: str) -> list[str]:
    await asyncio.sleep(0.05)
    return [fruit, await price(fruit)]


@workflow
async def over_an_object() -> Any:
    """Ask for an activity for each key, with a pause after each."""
    return [await _priced(fruit) for fruit in await stock()]


@workflow
async def over_a_set() -> Any:
    """Do the same with a set."""
    return [await _priced(fruit) for fruit in await names()]


@workflow
async def as_they_end() -> Any:
    """Start all activities concurrently and collect them in completion order."""
    return [await each for each in asyncio.as_completed([_priced(str(n)) for n in range(6)])]


@workflow
async def in_groups() -> Any:
    """Wait for several gathered groups."""
    done, _ = await asyncio.wait([asyncio.gather(_priced(str(n))) for n in range(6)])
    return [[name, await price(name)] for group in done for name, _ in group.result()]


@workflow
async def changed(argument: Any = None) -> Any:
    """Change an argument and a result, and pause."""
    argument, fetched = argument or {"pear": []}, await stock()
    argument["pear"].append(1)
    fetched["fig"].append(3)
    await asyncio.sleep(0.05)
    await asyncio.sleep(0.05)
    return [[str([argument, fetched]), "[{'pear': [1]}, {'pear': [1], 'fig': [2, 3]}]"]]


async def _pages() -> AsyncIterator[int]:
    try:
        yield 1
    finally:
        await price("page")


async def _first_page() -> None:
    box: dict[str, Any] = {"pages": _pages()}
    box["itself"] = box
    async for _ in box["pages"]:
        break


@workflow
async def chapters(chapter: int = 1) -> Any:
    """Leave a generator, begin an activity, and continue as new, in code that has been patched."""
    way = workflow.patched("new way")
    await _first_page()
    workflow.logger.info("in chapter %d", chapter)
    if chapter < 4:
        asyncio.get_running_loop().create_task(price("nothing"))
        await asyncio.sleep(0.05)
        workflow.continue_as_new(chapter + 1)
    await asyncio.sleep(0.05)
    return [await _priced(str(way and workflow.patched("new way")))]
