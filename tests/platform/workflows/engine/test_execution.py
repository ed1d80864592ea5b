"""Workflows without services: asyncio, replay, and code that does not match its history."""

from __future__ import annotations

import asyncio
import random
from datetime import date, timedelta
from typing import Any

import pytest
from pydantic import BaseModel

from tocsin import activity, workflow
from tocsin.workflows.engine.execution import Execution
from tocsin.workflows.errors import ActivityError, DeterminismError, OutsideError
from tocsin.workflows.history.events import Kind
from tocsin.workflows.testing import run


class Order(BaseModel):
    number: str
    cents: int
    due: date


@activity
def charge(order: Order) -> str:
    return f"receipt of {order.number} for {order.cents}, {order.due:%d.%m.%Y}"


@activity(timeout="5s", retryPolicy={"maxAttempts": 2})
async def double(number: int) -> int:
    return 2 * number


@activity
def breaks(what: str) -> None:
    raise ValueError(what)


@workflow
async def pay(order: Order, *, wait: int = 0) -> str:
    await asyncio.sleep(wait)
    return str(await charge(order))


def test_arguments_and_results_have_their_types() -> None:
    done = run(pay, Order(number="7", cents=250, due=date(2026, 3, 2)), wait=86_400 * 30)
    assert done.result == "receipt of 7 for 250, 02.03.2026"
    assert done.took == timedelta(days=30)
    kinds = [event.kind for event in done.history]
    assert kinds == [
        Kind.STARTED, Kind.TIMER_WANTED, Kind.TIMER_FIRED, Kind.ACTIVITY_WANTED, Kind.ACTIVITY_ENDED, Kind.SUCCEEDED
    ]  # fmt: skip


@workflow
async def asyncio_works(numbers: list[int]) -> dict[str, Any]:
    together = await asyncio.gather(*(double(n) for n in numbers))
    seen: list[int] = []

    async def each(number: int) -> None:
        await asyncio.sleep(10 - number)
        seen.append(number)

    async with asyncio.TaskGroup() as group:
        for number in numbers:
            group.create_task(each(number))
    try:
        async with asyncio.timeout(3):
            await asyncio.sleep(60)
    except TimeoutError:
        late = True
    return {"together": together, "seen": seen, "late": late}


def test_asyncio_works_as_everywhere() -> None:
    done = run(asyncio_works, [1, 2, 3], order=random.Random(5))
    assert done.result == {"together": [2, 4, 6], "seen": [3, 2, 1], "late": True}
    assert done.took == timedelta(seconds=12)


@workflow
async def survives() -> str:
    try:
        await breaks("once")
    except ActivityError as error:
        return f"{error.activity.split('.')[-1]}: {error.error}"
    return "no"


@workflow
async def does_not() -> None:
    await breaks("for good")


def test_failed_activity_is_an_exception() -> None:
    assert run(survives).result == "breaks: ValueError: once"
    assert "breaks failed: ValueError: for good" in (run(does_not).error or "")


def test_activities_are_replaced_by_name() -> None:
    order = Order(number="7", cents=250, due=date(2026, 3, 2))
    assert run(pay, order, activities={charge: lambda order: order.number}).result == "7"
    assert run(pay, order, activities={charge.name: lambda order: "x"}).result == "x"


@workflow(trusted=[__name__])
async def by_chance() -> int:
    if random.random() < 2:  # simulates code that depends on external state
        _calls.append(1)
    return int(
        await double(len(_calls))
        if len(_calls) % 2
        else await charge(Order(number="", cents=0, due=date.min))
    )


_calls: list[int] = []


def test_different_decisions_are_reported_with_their_event() -> None:
    with pytest.raises(
        DeterminismError, match=r"event 2 is 'activity scheduled .*double', .* 'activity scheduled .*charge'"
    ):
        run(by_chance)


@workflow
async def longer(order: Order, *, wait: int = 0) -> str:
    await double(1)
    return str(await charge(order))


@workflow
async def shorter(order: Order, *, wait: int = 0) -> str:
    return "done"


def test_history_does_not_fit_other_code() -> None:
    history = run(pay, Order(number="7", cents=250, due=date(2026, 3, 2)), wait=5).history
    Execution(pay, "run_test").replay(history)
    with pytest.raises(
        DeterminismError,
        match="event 2 is 'timer scheduled 1', but the code now requests 'activity scheduled",
    ):
        Execution(longer, "run_test").replay(history)
    with pytest.raises(
        DeterminismError, match="event 2 is 'timer scheduled 1', but the code now requests 'succeeded'"
    ):
        Execution(shorter, "run_test").replay(history)
    with pytest.raises(
        DeterminismError, match="event 2 is 'not there', but the code now requests 'timer scheduled 1'"
    ):
        Execution(pay, "run_test").replay(history[:1])


def test_outside_of_a_workflow_there_are_no_activities() -> None:
    with pytest.raises(OutsideError, match=r"activity .*double is only available in workflows.*`\.function"):
        double(2)


@workflow
async def never_waits() -> None:
    while True:  # noqa: ASYNC110
        await asyncio.sleep(0)


def test_loop_that_never_waits_is_ended(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("tocsin.workflows.event_loop.loop.STEPS", 1000)
    with pytest.raises(RuntimeError, match="the workflow never waits"):
        run(never_waits)
