"""The test environment for workflows: async tests, stand-ins, options, clocks, and replays of stored histories."""

from __future__ import annotations

import asyncio
import json
import random
import time
from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock

import pytest

from tocsin import ActivityError, activity, workflow
from tocsin.workflows.errors import DeterminismError
from tocsin.workflows.testing import START, Slow, no_worker, replay, run, start


@activity(max_attempts=2)
def double(number: float) -> float:
    return 2 * number


@activity
async def wait_briefly(number: int) -> int:
    await asyncio.sleep(0)
    return number


@workflow
async def part(number: int) -> date:
    await double(number)
    return date(2026, 1, number)


@workflow
async def pay(order: str, cents: int = 0, activities: tuple[str, ...] = ()) -> list[Any]:
    return [order, await double(cents), await wait_briefly(3), *activities]


def test_async_tests() -> None:
    async def test() -> None:
        loop = asyncio.get_running_loop()
        assert run(pay, "7", 250).result == ["7", 500, 3]
        assert run(pay, "7", activities={double: AsyncMock(return_value=1)}).result == ["7", 1, 3]
        flow = start(part, 2)
        flow.advance("1s")
        assert flow.result == "2026-01-02"
        assert asyncio.get_running_loop() is loop
        await asyncio.sleep(0)

    asyncio.run(test())


def test_keywords_of_the_workflow_and_of_the_test_environment() -> None:
    assert run(pay, order="7", cents=1).result == ["7", 2, 3]
    assert run(pay, order="7", cents=1, activities={double: lambda number: 5}).result == ["7", 5, 3]
    assert run(pay, order="7", activities=("a", "b")).result == ["7", 0, 3, "a", "b"]
    assert run(pay, "7", order=random.Random(1)).result == ["7", 0, 3]
    with pytest.raises(TypeError, match="missing a required argument: 'order'"):
        run(pay, cents=1, order=random.Random(1))


@workflow
async def parent() -> list[Any]:
    day = await part.child(3)
    try:
        await part.child(4)
    except ActivityError as error:
        return [day.isoformat(), error.error, workflow.now().isoformat()]
    return []


def test_children_can_be_replaced_by_stand_ins() -> None:
    def stand_in(number: int) -> date:
        if number == 4:
            raise LookupError("no day")
        return date(2028, 2, 29)

    expected = ["2028-02-29", "LookupError: no day", "2026-01-01T04:00:00+00:00"]
    assert run(parent, activities={part: Slow("2h", stand_in)}).result == expected
    assert run(parent, activities={part.name: AsyncMock(return_value="2027-01-01")}).result == []
    with pytest.raises(
        AssertionError, match=r"parent waits forever in workflows/test_testing.py:\d+ in parent"
    ):
        run(parent, activities={part: no_worker})


def test_unknown_stand_ins_are_refused() -> None:
    misspelt = double.name.replace("double", "duoble")
    with pytest.raises(
        ValueError, match=f"unknown activity or workflow '{misspelt}'. Did you mean {double.name}"
    ):
        run(pay, "7", activities={misspelt: lambda number: 1})


@workflow
async def impatient() -> str:
    try:
        await double.with_options(max_attempts=1)(1)
    except ActivityError as error:
        return error.error
    return "no error"


def test_options_of_a_single_call_apply() -> None:
    attempts: list[int] = []

    def fail(number: float) -> float:
        attempts.append(activity.info().attempt)
        raise ConnectionError("away")

    assert run(impatient, activities={double: fail}).value == "ConnectionError: away"
    assert attempts == [1]


@workflow
async def subscription(day: int) -> list[date]:
    days = []
    for _ in range(3):
        days.append(workflow.now().date())
        await asyncio.sleep(day * 86_400)
    return days


def test_clock_starts_at_the_given_time() -> None:
    leap_day = datetime(2028, 2, 28, 12, tzinfo=UTC)
    done = run(subscription, 1, now=leap_day)
    assert done.value == [date(2028, 2, 28), date(2028, 2, 29), date(2028, 3, 1)]
    assert done.result == ["2028-02-28", "2028-02-29", "2028-03-01"]
    flow = start(subscription, 1)
    flow.advance("2d")
    assert (flow.now, flow.ended) == (START + timedelta(days=2), False)
    with pytest.raises(AssertionError, match="has not ended"):
        _ = flow.value
    flow.advance("1d1h")
    assert flow.value[0] == START.date()
    with pytest.raises(ValueError, match="has no time zone"):
        start(subscription, 1, now=datetime(2028, 2, 29))


@dataclass
class Clock:
    """Hides a clock from the check."""

    calls: int = 0

    def now(self) -> float:
        self.calls += 1
        return time.time()

    def odd(self) -> bool:
        self.calls += 1
        return self.calls % 2 == 1


clock = Clock()


@workflow
async def uses_a_clock(steps: int) -> bool:
    for _ in range(steps):
        await double(1)
    now = clock.now()
    return await double(now) == now


@workflow
async def uses_a_variable() -> float:
    return await double(1) if clock.odd() else await wait_briefly(2)


def test_hidden_randomness_is_reported_with_its_location() -> None:
    clock.calls = 0
    with pytest.raises(DeterminismError) as raised:
        run(uses_a_variable)
    (note,) = raised.value.__notes__
    assert (
        f"decided differently at workflows/test_testing.py:{_line_of(uses_a_variable, 1)} in uses_a_variable"
        in note
    )
    assert (
        f"The first execution requested {double.name}(1), the replay {wait_briefly.name}(2). Look for a clock"
        in note
    )


@pytest.mark.parametrize("steps", [0, 1, 10, 50])
def test_clock_in_arguments_is_detected(steps: int) -> None:
    with pytest.raises(DeterminismError) as raised:
        run(uses_a_clock, steps)
    (note,) = raised.value.__notes__
    assert (
        f"{_line_of(uses_a_clock, 4)} in uses_a_clock. The first execution requested {double.name}(1" in note
    )


def _line_of(flow: Any, offset: int) -> int:
    return int(flow.function.__code__.co_firstlineno) + 1 + offset


@workflow
async def changed(order: str, cents: int = 0) -> None:
    await asyncio.sleep(1)


def test_replay_of_a_stored_history(tmp_path: Path) -> None:
    history, path = run(pay, "7", 250).history, tmp_path / "order-7.jsonl"
    lines = (
        {"number": number, "at": event.at.isoformat(), "kind": event.kind, "data": event.data}
        for number, event in enumerate(history, 1)
    )
    path.write_text("\n".join(map(json.dumps, lines)))
    for stored in (history, path, str(path)):
        replay(pay, stored)
        with pytest.raises(DeterminismError, match="event 2 is 'activity scheduled"):
            replay(changed, stored)
    path.write_text("{}")
    with pytest.raises(ValueError, match=r"order-7.jsonl is not a history: write one with"):
        replay(pay, path)


@workflow
async def queue(items: list[str]) -> None:
    """Expose one read-only query and one that advances an iterator, which cannot be undone."""

    @workflow.query
    def count() -> int:
        return len(items)

    from_the_end = reversed(items)

    @workflow.query
    def take() -> str:
        return next(from_the_end)

    await workflow.until(lambda: not items)


def test_query_that_changes_the_workflow_is_found() -> None:
    flow = start(queue, ["a", "b", "c"])
    assert flow.query("count") == 3
    with pytest.raises(AssertionError, match="query take changes the workflow: it returned 'c', then 'b'"):
        flow.query("take")


@workflow
async def with_failing_callback() -> str:
    asyncio.get_running_loop().call_soon(int, "no number")
    await asyncio.sleep(0)
    return "continued"


def test_exception_of_a_callback_is_logged(caplog: pytest.LogCaptureFixture) -> None:
    assert run(with_failing_callback).result == "continued"
    assert "workflow_callback_failed" in caplog.text
    assert "no number" in caplog.text


@activity
def count_boxes(text: str) -> int:
    return int(text)


@workflow
async def packs() -> int:
    return await count_boxes("box")


def test_failure_of_an_activity_is_logged_with_its_line(caplog: pytest.LogCaptureFixture) -> None:
    with pytest.raises(AssertionError, match="invalid literal"):
        _ = run(packs).value
    assert caplog.messages[0].startswith(f"activity_failed activity={count_boxes.name} ")
    assert "return int(text)" in caplog.text


class Article:
    """Class that pydantic cannot read."""


@dataclass
class Parcel:
    article: Article


@workflow
async def ships(parcel: Parcel) -> None:
    pass


def test_refusal_of_an_unknown_class_names_the_argument_and_the_remedy() -> None:
    with pytest.raises(ValueError, match=r"^argument parcel: .* or give it a pydantic serializer$"):
        run(ships, Parcel(Article()))
