"""Parameters decide as pydantic does whether arguments arrive whole."""

from __future__ import annotations

import json
from dataclasses import asdict, dataclass, field, make_dataclass
from datetime import UTC, datetime
from enum import Enum
from typing import Any, Literal

import pytest
from hypothesis import given
from hypothesis import strategies as st
from pydantic import AliasChoices, BaseModel, ConfigDict, Field, RootModel, computed_field, model_validator
from typing_extensions import TypedDict

from tocsin.model.parameters import SEALED, TYPED, Parameters
from tocsin.workflows.values import data
from tocsin.workflows.values.parameter_forms import parameters_of


@dataclass
class Line:
    cents: int = 0


@dataclass
class GiftLine(Line):
    note: str = ""


class Colour(Enum):
    RED = "red"


class Order(BaseModel):
    number: str = Field(alias="orderNumber")
    lines: list[Line] = []
    by_country: dict[str, Line] = {}
    parent: Order | None = None
    colour: Colour | Literal[0] = 0
    at: datetime | None = None

    @computed_field
    def total(self) -> int:
        return 0


class Address(TypedDict, total=False):
    city: str


class Renamed(BaseModel):
    cents: int = Field(0, validation_alias=AliasChoices("cents", "balance"))


class Converted(BaseModel):
    @model_validator(mode="before")
    @classmethod
    def convert(cls, value):
        return value


class Lenient(BaseModel):
    model_config = ConfigDict(extra="ignore")


@dataclass
class LenientLine:
    __pydantic_config__ = ConfigDict(extra="ignore")


def taking(annotation: Any):
    def function(value): ...

    function.__annotations__ = {"value": annotation}
    return function


def stored(function) -> Parameters:
    return Parameters(**json.loads(json.dumps(asdict(parameters_of(function)))))


@pytest.mark.parametrize(
    ("annotation", "value", "problem"),
    [
        (Line, {"balance": 5}, ".balance is unknown"),
        (Line, {"cents": "five"}, ".cents has another type"),
        (Line, {"cents": "5"}, None),
        (Line, {"note": "of the subclass"}, ".note is unknown"),
        (Line, {"tocsin/class": "GiftLine", "text": ""}, ".text is unknown"),
        (Line | None, {"balance": 5}, ".balance is unknown"),
        (Line | Address, {"city": "Graz"}, None),
        (Line, {TYPED: '{"balance": 5}'}, ".balance is unknown"),
        (Line, {SEALED: "…"}, None),
        (tuple[int, Line], [1, {"balance": 5}], "[…].balance is unknown"),
        (RootModel[list[Line]], [{"balance": 5}], "[…].balance is unknown"),
        (Order, {}, ".orderNumber is missing"),
        (Order, {"number": "7"}, ".number is unknown"),
        (Order, {"orderNumber": 7}, ".orderNumber has another type"),
        (Order, {"orderNumber": "7", "colour": "blue"}, ".colour has another type"),
        (
            Order,
            {"orderNumber": "7", "by_country": {"secret": {"balance": 5}}},
            ".by_country[…].balance is unknown",
        ),
        (Address, {"town": "Graz"}, ".town is unknown"),
        (str, 7, None),
        (int, "{{scheduledAt}}", None),
        *((cls, {"balance": 5}, None) for cls in (Renamed, Converted, Lenient, LenientLine, dict, Any)),
    ],
)
def test_misfit_names_the_part_that_would_be_lost_or_refused(annotation, value, problem) -> None:
    assert stored(taking(annotation)).misfit({"args": [value]}) == (problem and f"argument value{problem}")


def test_parameters_take_what_their_own_function_sends() -> None:
    plain = Order(orderNumber="7", by_country={"at": Line(1)}, colour=Colour.RED, at=datetime.now(UTC))
    for order in (plain, Order(orderNumber="8", lines=[GiftLine(1, "x")], parent=plain)):
        assert stored(function := taking(Order)).misfit(data.pack(function, [order], {})) is None


def test_arguments_are_bound_as_in_a_call() -> None:
    def old(email, days=1): ...
    def required(email, days=1, *, language): ...
    def inserted(email, language="en", days=1): ...
    def renamed(address, /, *more, **options): ...

    values = {"args": ["a@example.com", 3]}
    assert stored(required).misfit(values) == "argument language is missing"
    assert stored(old).misfit({"args": [1, 2, 3]}) == "argument 3 has no parameter"
    assert stored(old).misfit({"kwargs": {"mail": 1}}) == "argument mail is unknown"
    assert stored(renamed).misfit(values | {"kwargs": {"x": 1}}) is None
    assert stored(inserted).moved(stored(old), values) == "argument days has another position"
    assert stored(inserted).moved(stored(old), {"args": ["a@example.com"]}) is None


def test_description_of_many_nested_classes_is_bounded() -> None:
    cls: Any = Line
    for level in range(12):
        cls = make_dataclass(f"Level{level}", [(f"part{number}", cls | None, None) for number in range(3)])
    parameters = stored(taking(cls))
    assert len(json.dumps(asdict(parameters))) < 50_000
    assert parameters.misfit({"args": [{"part1": {"other": 1}}]}) == "argument value.part1.other is unknown"


KEYS = st.sampled_from("abc")


def record(fields):
    members = [
        (name, annotation, *([field(default=None)] * is_optional))
        for name, (annotation, is_optional) in fields.items()
    ]
    return make_dataclass("Record", members, kw_only=True)


ANNOTATIONS = st.recursive(
    st.sampled_from([int, int | None, Any]),
    lambda parts: (
        parts.map(lambda part: list[part])
        | st.dictionaries(KEYS, st.tuples(parts, st.booleans())).map(record)
    ),
    max_leaves=4,
)
VALUES = st.recursive(
    st.sampled_from([None, 1, "x"]),
    lambda parts: st.lists(parts, max_size=2) | st.dictionaries(KEYS, parts),
    max_leaves=4,
)


def is_part_of(sent, received) -> bool:
    if isinstance(sent, dict):
        return all(key in received and is_part_of(part, received[key]) for key, part in sent.items())
    return all(map(is_part_of, sent, received, strict=False)) if isinstance(sent, list) else sent == received


@given(ANNOTATIONS, ANNOTATIONS, st.lists(VALUES, min_size=8, max_size=8))
def test_misfit_agrees_with_pydantic(annotation, other_annotation, values) -> None:
    function, other = taking(annotation), stored(taking(other_annotation))
    parameters = stored(function)
    assert parameters.covers(parameters)
    for value in values:
        try:
            arrives = is_part_of([value], data.to_json(data.unpack(function, {"args": [value]})[0]))
        except ValueError:
            arrives = False
        assert (parameters.misfit({"args": [value]}) is None) == arrives
        assert arrives or not parameters.covers(other) or other.misfit({"args": [value]})
