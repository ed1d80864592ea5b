"""Code as Python 3.15 allows it: type parameters, and annotations that are evaluated only when they are read.

This module has no `from __future__ import annotations`, which would turn the annotations into text.
"""

from dataclasses import dataclass
from datetime import date
from decimal import Decimal
from typing import TYPE_CHECKING, Any

import pytest
from pydantic import BaseModel

from tests.platform.workflows.values.test_data import arrivals
from tocsin import Client, activity, job, workflow
from tocsin.client import declare
from tocsin.workflows import hooks, testing

if TYPE_CHECKING:
    from collections.abc import Generator
    from logging import Logger

DAY = date(2027, 1, 2)


@activity
def bill(invoice: Invoice, log: Logger | None = None) -> Invoice:
    return Invoice(invoice.total * 2)


class Till:
    def add(self, invoice: Invoice, log: Logger | None = None) -> Decimal:
        raise NotImplementedError


@workflow
async def till(first: Invoice, log: Logger | None = None) -> Invoice:
    totals = [first.total]

    @workflow.update
    def add(invoice: Invoice, log: Logger | None = None) -> Decimal:
        totals.append(invoice.total)
        return sum(totals, Decimal())

    @add.validator
    def check(invoice: Invoice, log: Logger | None = None) -> None:
        assert isinstance(invoice, Invoice)

    await workflow.until(lambda: len(totals) > 1)
    return await bill(Invoice(sum(totals, Decimal())))


def tidy(days: int, log: Logger | None = None) -> None: ...


@dataclass
class Invoice:
    total: Decimal


class Page[T](BaseModel):
    items: list[T]


@dataclass
class Box[T]:
    content: T


@dataclass
class LabelledBox[T](Box[T]):
    label: str = ""


@dataclass
class Chain[T = date]:
    value: T
    tail: Chain[T] | None = None


type Amounts[K] = dict[K, Decimal]


def test_workflow_with_later_and_undefined_names_runs_in_a_test() -> None:
    flow = testing.start(till, first=Invoice(Decimal(1)))
    assert flow.update(Till.add, Invoice(Decimal("1.5"))) == Decimal("2.5")
    assert flow.finish().value == Invoice(Decimal(5))


@dataclass
class Receipt:
    log: Logger | None = None


def test_activity_does_not_run_if_a_field_of_its_result_has_an_undefined_name() -> None:
    receipts = []

    @activity
    def charge() -> Receipt:
        receipts.append(Receipt())
        return receipts[-1]

    @workflow
    async def pay() -> None:
        await charge()

    assert "charge could not be read (name 'Logger' is not defined)" in str(testing.run(pay).error)
    assert receipts == []


@pytest.mark.usefixtures("tocsin_environment")
def test_client_starts_a_workflow_with_later_and_undefined_names() -> None:
    run = Client().start_workflow(till, first=Invoice(Decimal(1)), id="till-1")
    assert run.update(Till.add, Invoice(Decimal("1.5"))) == Decimal("2.5")
    assert run.result() == Invoice(Decimal(5))


def test_job_can_have_an_undefined_annotation(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(declare, "_jobs", type(declare._jobs)())
    job("0 3 * * *", args=[7])(tidy)
    assert [declaration.target for declaration in declare.declarations()] == [tidy]


def test_hook_can_have_an_undefined_annotation(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(hooks, "registered", {})

    @activity.around
    def traced(info: Any) -> Generator[None]:
        yield

    assert list(hooks.registered.values()) == [traced]


@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        (Page[date], Page[date](items=[DAY])),
        (Box[date], Box(DAY)),
        (Box[date], LabelledBox(DAY, "due")),
        (Box[Invoice] | None, Box(Invoice(Decimal(1)))),
        (Chain[Decimal], Chain(Decimal(1), Chain(Decimal(2)))),
        (Chain, Chain(DAY, Chain(DAY))),
        (Amounts[date], {DAY: Decimal("1.50")}),
    ],
)
def test_value_of_a_type_with_parameters_arrives_whole(annotation: Any, value: Any) -> None:
    assert arrivals(annotation, value) == [value] * 3
