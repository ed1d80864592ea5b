"""Activities that are methods of an object with dependencies."""

from __future__ import annotations

from datetime import date
from functools import cached_property

import pytest

from tocsin import activity, workflow
from tocsin.workflows.testing import run


class Bank:
    """Bank that is connected when the first activity needs it."""

    connections = 0

    def __init__(self, name: str) -> None:
        self.name = name

    @cached_property
    def connection(self) -> str:
        Bank.connections += 1
        return f"connection to {self.name}"

    def charge(self, order: str, due: date) -> str:
        return f"{order} due {due:%d.%m.} by {self.connection}"

    async def refund(self, order: str) -> str:
        return f"{order} refunded by {self.connection}"


bank = Bank("Lisbon")
charge = activity(bank.charge)
refund = activity(timeout="5s")(bank.refund)


@workflow
async def pay(order: str) -> list[str]:
    return [await charge(order, date(2026, 3, 2)), await refund(order)]


def test_methods_are_executed_with_their_object() -> None:
    assert Bank.connections == 0
    expected = ["7 due 02.03. by connection to Lisbon", "7 refunded by connection to Lisbon"]
    assert run(pay, "7").value == expected
    assert run(pay, "7", activities={charge: lambda order, due: order}).value == ["7", expected[1]]
    assert Bank.connections == 1


def test_same_method_of_another_object_needs_a_name() -> None:
    activity(bank.charge)  # again, as in a module that two others import
    porto = Bank("Porto")
    with pytest.raises(ValueError, match=f"two functions have the name {charge.name}"):
        activity(porto.charge)
    assert activity(name="porto.charge")(porto.charge).name == "porto.charge"
