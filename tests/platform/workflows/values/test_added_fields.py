"""Releases whose dataclasses and models differ by optional fields replay each other's histories."""

from __future__ import annotations

import asyncio
from dataclasses import field, make_dataclass
from decimal import Decimal
from typing import Any

import pytest
from pydantic import Field, create_model

from tocsin import activity, workflow
from tocsin.workflows.errors import DeterminismError
from tocsin.workflows.history.events import INPUTS, Kind
from tocsin.workflows.testing import replay, start
from workflows.handover import taken_over

Address = make_dataclass("Address", [("city", str, "Berlin")])
DEFAULTS = {
    "none": (str | None, lambda: None),
    "number": (Decimal, lambda: Decimal("1.50")),
    "set": (frozenset[str], frozenset),
    "record": (Address, Address),
}


def order_class(kind: str, added: str | None = None) -> type:
    annotation, factory = DEFAULTS[added or "none"]
    if kind == "dataclass":
        fields = [("extra", annotation, field(default_factory=factory))] if added else []
        return make_dataclass("Order", [("key", str), *fields])
    extra = {"extra": (annotation, Field(default_factory=factory, alias="Extra"))} if added else {}
    return create_model("Order", key=(str, ...), **extra)


def release(cls: type, **changes: Any):
    """Return a workflow that receives the class and passes it on in every way."""

    def store(orders, untyped):
        return orders[0]

    async def ship(order):
        return order

    async def main(order):
        orders = []

        def add(order):
            orders.append(order)
            return order

        add.__annotations__ = {"order": cls, "return": cls}
        workflow.signal(add)
        workflow.update(add)
        await asyncio.sleep(1)
        workflow.side_effect(lambda: 7)
        stored = await store_activity([cls(**{"key": "7"} | changes), order], {"orders": orders})
        await workflow.handle("other").signal("add", stored)
        return await child.child(stored)

    store.__annotations__ = {"orders": list[cls], "return": cls}
    main.__annotations__ = ship.__annotations__ = {"order": cls, "return": cls}
    store_activity, child = activity(store), workflow(ship)
    return workflow(main)


def history_of(cls: type, **changes: Any):
    flow = start(release(cls, **changes), cls(key="1"), activities={"tocsin.signal": lambda *_: None})
    flow.signal("add", {"key": "2"})
    flow.update("add", {"key": "3"})
    return flow.finish().history


@pytest.mark.parametrize("added", DEFAULTS)
@pytest.mark.parametrize("kind", ["dataclass", "model"])
def test_optional_field_can_be_added_and_rolled_back(kind: str, added: str) -> None:
    old, new = order_class(kind), order_class(kind, added)
    for writer, reader in ((old, new), (new, old)):
        history = history_of(writer)
        assert history[-1].kind is Kind.SUCCEEDED
        inputs = [place for place, event in enumerate(history) if event.kind in INPUTS]
        for place in inputs[1:]:
            assert not taken_over(release(reader), history[:place]).ended
        replay(release(reader), history)


@pytest.mark.parametrize(
    ("reader", "changes"),
    [
        (order_class("dataclass", "none"), {"extra": "coupon"}),
        (order_class("model", "none"), {"Extra": "coupon"}),
        (order_class("dataclass", "none"), {"key": "8"}),
    ],
    ids=["dataclass with a value", "model with a value", "other value"],
)
def test_other_values_are_a_mismatch(reader: type, changes: dict[str, Any]) -> None:
    history = history_of(order_class("dataclass"))
    with pytest.raises(DeterminismError, match=r"activity scheduled .*store.* its args value now differs"):
        replay(release(reader, **changes), history)


@pytest.mark.parametrize("document", [{"key": "7", "city": "Berlin"}, {}, {"key": "7", "other": None}])
def test_keys_of_a_dict_are_compared_exactly(document: dict[str, Any]) -> None:
    def sending(value: dict[str, Any]):
        @workflow
        async def send() -> Any:
            return value

        return send

    history = start(sending({"key": "7"})).finish().history
    with pytest.raises(DeterminismError, match="its result value now differs"):
        replay(sending(document), history)


@pytest.mark.slow
@pytest.mark.parametrize("source", [Kind.STARTED, Kind.SIGNAL, Kind.UPDATE, Kind.ACTIVITY_ENDED])
@pytest.mark.parametrize(("kind", "key"), [("dataclass", "extra"), ("model", "Extra")])
def test_field_may_have_a_value_that_the_old_release_dropped(kind: str, key: str, source: Kind) -> None:
    for added, value in {"none": "DE", "number": 2.5, "record": {"city": "Bonn", "zip": "53111"}}.items():
        history = history_of(order_class(kind))
        fields = next(event.data for event in history if event.kind is source)
        (fields.get("result") or fields["args"][0])[key] = value
        assert taken_over(release(order_class(kind, added)), history).ended
