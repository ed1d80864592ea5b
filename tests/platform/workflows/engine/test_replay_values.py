"""Workflow code receives the same values on each worker, even if the code modifies them."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass
from typing import Any
from uuid import UUID, uuid4

import pytest
from pydantic import BaseModel, Field, SecretStr

from tocsin import activity, workflow
from tocsin.workflows.definitions import Workflow
from tocsin.workflows.testing import run
from workflows.handover import HandedOver

STOCK = {"pear": 1, "fig": 2, "7": 1e22, "zero": -0.0, "text": "a\0b"}


@activity
def stock() -> dict[str, Any]:
    return STOCK


@activity
def price(fruit: str) -> str:
    return f"price of {fruit}"


async def _prices(fruits: Any) -> dict[str, str]:
    return {fruit: await price(fruit) for fruit in fruits}


@workflow
async def from_an_activity() -> dict[str, str]:
    return await _prices(await stock())


@workflow
async def from_a_side_effect() -> dict[str, str]:
    return await _prices(workflow.side_effect(lambda: STOCK))


@workflow
async def from_an_argument(fruits: dict[str, Any]) -> dict[str, str]:
    return await _prices(fruits)


@workflow
async def from_the_previous_chapter(fruits: dict[str, Any] | None = None) -> dict[str, str]:
    if fruits is None:
        workflow.continue_as_new(STOCK)
    return await _prices(fruits)


@pytest.mark.parametrize(
    ("flow", "args"),
    [
        (from_an_activity, ()),
        (from_a_side_effect, ()),
        (from_an_argument, (STOCK,)),
        (from_the_previous_chapter, ()),
    ],
)
def test_loop_over_an_object_keeps_its_order(flow: Workflow[..., Any], args: tuple[Any, ...]) -> None:
    assert HandedOver(flow, *args).result() == {fruit: f"price of {fruit}" for fruit in STOCK}


@workflow
async def numbers_and_texts() -> list[str]:
    texts = [repr(value) for value in (await stock()).values()]
    await price("fig")
    return texts + [repr(value) for value in (await stock()).values()]


def test_numbers_and_texts_are_unchanged_by_the_database() -> None:
    assert HandedOver(numbers_and_texts).result() == 2 * [repr(value) for value in STOCK.values()]


@activity
def basket() -> Any:
    return {"lines": ["tea"]}


@workflow
async def changes_values(given: Any) -> Any:
    received: list[Any] = []

    @workflow.signal
    def tell(value: Any) -> None:
        value["lines"].append("signal")
        received.append(value)

    @workflow.update
    def change(value: Any) -> Any:
        value["lines"].append("update")
        received.append(value)
        return value

    noted = workflow.side_effect(lambda: {"lines": []})
    fetched = await basket()
    for name, value in {"argument": given, "side effect": noted, "activity": fetched}.items():
        value["lines"].append(name)
    await workflow.until(lambda: len(received) == 2)
    await asyncio.sleep(1)
    return [given, noted, fetched, *received]


def test_value_that_the_code_changes_is_changed_once() -> None:
    flow = HandedOver(changes_values, {"lines": ["given"]})
    flow.go_on()
    flow.signal("tell", {"lines": []})
    assert flow.update("change", {"lines": []})["result"] == {"lines": ["update"]}
    lines = [["given", "argument"], ["side effect"], ["tea", "activity"], ["signal"], ["update"]]
    assert flow.result() == [{"lines": each} for each in lines]


@workflow
async def changes_what_it_passes_on(chapter: int = 1, lines: Any = None) -> Any:
    if chapter == 1:
        workflow.continue_as_new(2, ["first"])
    lines.append("second")
    await asyncio.sleep(1)
    if chapter == 2:
        workflow.continue_as_new(3, lines)
    return lines


def test_arguments_of_a_chapter_are_changed_once() -> None:
    assert HandedOver(changes_what_it_passes_on).result() == ["first", "second", "second"]


rows_received: list[int] = []


@activity(max_attempts=3, retry_policy={"initial": "0s"})
def import_rows(rows: Any) -> int:
    rows_received.append(len(rows))
    rows.append("total")
    if activity.info().attempt < 3:
        raise ConnectionError("away")
    return len(rows)


@workflow
async def imports() -> int:
    return await import_rows(["first"])


def test_every_attempt_receives_the_arguments_of_the_call() -> None:
    rows_received.clear()
    assert run(imports).result == 2
    assert rows_received == [1, 1, 1]


class Order(BaseModel):
    number: UUID = Field(default_factory=uuid4)


@workflow
async def computed_defaults(order: Order) -> list[str]:
    numbers = [str(order.number)]
    ordered: list[Order] = []

    @workflow.signal
    def another(order: Order) -> None:
        ordered.append(order)

    await workflow.until(lambda: ordered)
    numbers.append(str(ordered[0].number))
    await price(numbers[0])
    await price(numbers[1])
    return [*numbers, str(order.number), str(ordered[0].number)]


def test_default_that_is_computed_is_computed_once() -> None:
    flow = HandedOver(computed_defaults, {})
    flow.signal("another", {})
    first_argument = flow.wanted(flow.execution.pending[0].seq).data["args"][0]
    first, second, *again = flow.result()
    assert first == first_argument
    assert again == [first, second]


calls: list[int] = []


@workflow(trusted=[__name__])
async def fails_once() -> list[str]:
    def fail() -> None:
        calls.append(1)
        raise LookupError("no setting")

    errors = []
    for _ in range(2):
        try:
            workflow.side_effect(fail)
        except LookupError as error:
            errors.append(str(error))
        await asyncio.sleep(1)
    return errors


def test_side_effect_that_fails_is_called_once() -> None:
    calls.clear()
    assert HandedOver(fails_once).result() == ["no setting", "no setting"]
    assert len(calls) == 2


@workflow
async def draws_in_a_side_effect() -> list[str]:
    drawn = [workflow.side_effect(lambda: workflow.random().random()), workflow.random().random()]
    return [await price(str(drawn)), f"price of {drawn}"]


def test_random_numbers_of_a_side_effect_do_not_change_later_ones() -> None:
    then, now = HandedOver(draws_in_a_side_effect).result()
    assert then == now


@dataclass
class Charge:
    cents: int


@dataclass
class Refund:
    cents: int


@activity
def book(entries: list[Charge | Refund], key: SecretStr | None = None) -> Charge | Refund:
    return Refund(1)


@pytest.mark.parametrize(
    ("arguments", "error"),
    [
        (([], SecretStr("real")), "argument key contains a SecretStr, which would arrive as asterisks"),
    ],
)
def test_value_that_would_arrive_as_another_is_refused(arguments: tuple[Any, ...], error: str) -> None:
    @workflow
    async def books() -> None:
        await book(*arguments)

    assert error in str(run(books).error)
