"""Workflow code takes the same path in each replay, whatever the order in asyncio and the delays of workers."""

from __future__ import annotations

import asyncio
import gc
from collections.abc import AsyncIterator
from dataclasses import replace
from datetime import timedelta

import pytest

from tocsin import activity, workflow
from tocsin.workflows.definitions import Workflow
from tocsin.workflows.errors import DeterminismError
from tocsin.workflows.history.events import Kind
from tocsin.workflows.testing import replay, run
from workflows.handover import HandedOver


@activity
def square(number: int) -> int:
    return number * number


async def _with_square(number: int) -> tuple[int, int]:
    return number, await square(number)


@workflow
async def as_completed() -> list[tuple[int, int]]:
    return [await each for each in asyncio.as_completed([_with_square(n) for n in range(8)])]


@workflow
async def wait_for_groups() -> list[tuple[int, int]]:
    groups = [asyncio.gather(_with_square(n), _with_square(n + 1)) for n in range(0, 8, 2)]
    done, _ = await asyncio.wait(groups)
    pairs = [pair for group in done for pair in group.result()]
    return [(n, await square(n)) for n, _ in pairs]


@pytest.mark.parametrize("flow", [as_completed, wait_for_groups])
def test_results_reach_their_callers(flow: Workflow[[], list[tuple[int, int]]]) -> None:
    assert sorted(HandedOver(flow).result()) == [[n, n * n] for n in range(8)]


async def _pages() -> AsyncIterator[int]:
    try:
        yield 1
        yield 2
    finally:
        await square(7)


async def _first_page() -> None:
    async for _ in _pages():
        break


@workflow
async def leaves_a_generator() -> int:
    await _first_page()
    return await square(2)


def test_async_generator_that_is_left_early_cleans_up() -> None:
    flow = HandedOver(leaves_a_generator)
    assert flow.result() == 4
    arguments = [event.data["args"] for event in flow.history if event.kind is Kind.ACTIVITY_WANTED]
    assert arguments == [[2], [7]]


async def _first_page_in_a_cycle() -> None:
    box: dict[str, object] = {"pages": _pages()}
    box["itself"] = box
    async for _ in box["pages"]:  # type: ignore[attr-defined]
        break


@workflow
async def leaves_a_cycle() -> None:
    await _first_page_in_a_cycle()
    await asyncio.sleep(60)


@workflow(trusted=[__name__])
async def collects_garbage() -> int:
    gc.collect()
    return await square(3)


@pytest.mark.slow
def test_garbage_collection_does_not_affect_other_workflows() -> None:
    gc.disable()
    try:
        leaver = HandedOver(leaves_a_cycle)
        other = HandedOver(collects_garbage)
    finally:
        gc.enable()
    assert other.result() == 9
    assert [event.data["args"] for event in other.history if event.kind is Kind.ACTIVITY_WANTED] == [[3]]
    assert leaver.result() is None


@workflow
async def approval() -> str:
    decisions: list[str] = []

    @workflow.signal
    def decide(decision: str) -> None:
        decisions.append(decision)

    try:
        async with asyncio.timeout(6):
            await workflow.until(lambda: decisions)
    except TimeoutError:
        return "too late"
    return decisions[0]


@pytest.mark.parametrize(("seconds", "result"), [(5, "approved"), (7, "too late")])
def test_signal_before_the_deadline_counts_even_if_the_worker_is_late(seconds: int, result: str) -> None:
    flow = HandedOver(approval)
    flow.now += timedelta(seconds=seconds)
    flow.signal("decide", "approved")
    assert flow.result() == result


@workflow
async def changed() -> int:
    await asyncio.sleep(1)
    return 1


def test_history_of_another_python_version_is_reported() -> None:
    started, *later_events = run(as_completed).history
    older = replace(started, data={**started.data, "python": "3.9"})
    with pytest.raises(DeterminismError, match=r"started with Python 3\.9: keep a worker with that version"):
        replay(changed, [older, *later_events])
    with pytest.raises(DeterminismError) as raised:
        replay(changed, [started, *later_events])
    assert "keep a worker" not in str(raised.value)
