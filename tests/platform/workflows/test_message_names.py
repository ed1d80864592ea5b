"""Signals, queries and updates whose names differ from those of their functions."""

import asyncio
from enum import Enum

import pytest

from tocsin import Client, workflow
from tocsin.testing import Environment
from tocsin.workflows.messages import names_in

TOTAL = "basket.total"


class Names(str, Enum):  # noqa: UP042
    ADD = "basket.add"


@workflow
async def basket() -> list[int]:
    await asyncio.sleep(5)  # the messages arrive before their functions
    prices, closed = [], asyncio.Event()

    @workflow.update(name=Names.ADD)
    def on_add(price: int) -> int:
        prices.append(price)
        return len(prices)

    @on_add.validator
    def refuse_negative(price: int) -> None:
        assert price >= 0, "negative"

    @workflow.query(name=TOTAL)
    def on_total() -> int:
        return sum(prices)

    @workflow.signal(name="check-out")
    def on_check_out() -> None:
        closed.set()

    await closed.wait()
    return prices


def test_messages_reach_their_functions_by_the_given_names():
    with Environment():
        run = Client().start_workflow(basket)
        assert run.update("basket.add", 5) == 1
        with pytest.raises(Exception, match="negative"):
            run.update("basket.add", -1)
        assert run.query("basket.total") == 5
        run.signal("check-out")
        assert run.result() == [5]
        assert Client().execute_workflow(basket, signal=("check-out",)) == []


def test_given_names_are_known_before_their_functions_are_defined():
    assert {"basket.add", "basket.total", "check-out"} <= names_in(basket.function)
    assert "negative" not in names_in(basket.function)
