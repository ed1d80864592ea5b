"""Changes that a query or a validator makes to the variables of its workflow are undone."""

from __future__ import annotations

from collections import Counter, OrderedDict, defaultdict, deque
from copy import deepcopy
from dataclasses import dataclass, field
from types import SimpleNamespace
from typing import Any

import pytest
from pydantic import BaseModel

from tocsin import workflow
from tocsin.workflows.engine.read_only import changes_undone
from tocsin.workflows.history.events import Kind
from workflows.handover import HandedOver


@workflow
async def peeked() -> list[int]:
    items, looks, signals = [3, 1, 2], 0, []

    @workflow.query
    def ordered() -> list[int]:
        nonlocal looks
        looks += 1
        items.sort()
        return items

    @workflow.update
    def add(number: int) -> None:
        items.append(number)

    @add.validator
    def _positive(number: int) -> None:
        items.append(99)
        if number < 0:
            raise ValueError("negative")

    @workflow.signal
    def close() -> None:
        signals.append(None)

    await workflow.until(lambda: signals)
    return [*items, looks]


def test_queries_and_validators_change_nothing() -> None:
    flow = HandedOver(peeked)
    assert flow.query("ordered") == [1, 2, 3]
    updates = [flow.message(Kind.UPDATE, "add", number) for number in (-1, 4)]
    updates[1].data["id"] = "second"
    flow.give(*updates, flow.message(Kind.SIGNAL, "close"))
    assert flow.result() == [3, 1, 2, 4, 0]


@dataclass(slots=True)
class Account:
    entries: list[int] = field(default_factory=list)
    cents: int = 0


class Order(BaseModel):
    lines: dict[str, int] = {}
    state: str = "open"


@pytest.mark.parametrize(
    ("value", "change"),
    [
        ({"a": 1, "b": 2}, "value['a'] = value.pop('a')"),
        (defaultdict(list, a=[1]), "value['b']; value['a'].clear()"),
        (Counter(a=2), "value.update('ab')"),
        (OrderedDict(a=1, b=2), "value.move_to_end('a')"),
        (deque([1, 2], maxlen=2), "value.append(3)"),
        ({1, 2}, "value.discard(1); value.add(3)"),
        ((bytearray(b"ab"),), "value[0].reverse()"),
        ([Account([1])], "value[0].cents += 1; value[0].entries.pop()"),
        (Order(lines={"tea": 1}), "value.state = 'paid'; value.lines.clear()"),
        (SimpleNamespace(a=1), "value.b = value.a; del value.a"),
    ],
)
def test_containers_and_objects_are_restored(value: Any, change: str) -> None:
    before = deepcopy(value)
    with changes_undone(lambda: value):
        exec(change)
        assert repr(value) != repr(before)
    assert (value, repr(value)) == (before, repr(before))


def test_cycle_is_restored() -> None:
    cycle: list[Any] = []
    cycle.append(cycle)
    with changes_undone(lambda: cycle):
        cycle.append(1)
    assert len(cycle) == 1
