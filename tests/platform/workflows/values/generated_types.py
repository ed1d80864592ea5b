"""Hypothesis strategies for annotations, each with a strategy for its values."""

from __future__ import annotations

import dataclasses
from collections import deque
from collections.abc import Mapping, Sequence
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum, StrEnum
from itertools import count
from pathlib import PurePosixPath
from typing import Annotated, Any, Literal, NamedTuple, Union
from uuid import UUID
from zoneinfo import ZoneInfo

import pydantic
from hypothesis import strategies as st
from pydantic import AfterValidator, BaseModel, ConfigDict, Field, RootModel, computed_field, create_model
from pydantic.alias_generators import to_pascal
from typing_extensions import TypedDict


class Colour(StrEnum):
    RED = "red"


class Size(Enum):
    SMALL = 1
    LARGE = 2


@dataclasses.dataclass(frozen=True)
class Type:
    """Annotation with its values. `may_be_refused`: some of them have no form in which they arrive unchanged."""

    annotation: Any
    values: st.SearchStrategy[Any] = dataclasses.field(repr=False)
    may_be_refused: bool = False


_numbers = count()
_zones = st.sampled_from([None, UTC, ZoneInfo("Europe/Berlin")])
_TIMES = [datetime(2026, 10, 25, 2, 30, fold=fold, tzinfo=ZoneInfo("Europe/Berlin")) for fold in (0, 1)]
_TEXTS = ["2026-03-01", "red", "1", "1.5", str(UUID(int=1)), "tocsin/class", "__all__"]
SCALARS = st.sampled_from(
    [
        Type(str, st.sampled_from(_TEXTS) | st.text(max_size=3)),
        Type(date, st.dates()),
        Type(datetime, st.sampled_from(_TIMES) | st.datetimes(datetime(1900, 1, 1), timezones=_zones)),
        Type(int, st.integers()),
        Type(float, st.floats(allow_nan=False, allow_infinity=False)),
        Type(bool, st.booleans()),
        Type(bytes, st.binary(max_size=3)),
        Type(Decimal, st.decimals(allow_nan=False, allow_infinity=False, places=2)),
        Type(UUID, st.uuids()),
        Type(time, st.times().map(lambda value: value.replace(fold=0))),
        Type(timedelta, st.timedeltas(timedelta(days=-999), timedelta(days=999))),
        Type(Colour, st.sampled_from(Colour)),
        Type(Size, st.sampled_from(Size)),
        Type(PurePosixPath, st.just(PurePosixPath("a/b"))),
        Type(Literal["a", 7], st.sampled_from(["a", 7])),
        Type(type(None), st.none()),
    ]
)


def _made_of(annotation: Any, values: st.SearchStrategy[Any], *parts: Type, lossy: bool = False) -> Type:
    return Type(annotation, values, lossy or any(part.may_be_refused for part in parts))


def _tuple(parts: list[Type]) -> Type:
    annotation = tuple[tuple(part.annotation for part in parts)]  # type: ignore[misc]
    return _made_of(annotation, st.tuples(*(part.values for part in parts)), *parts)


def _union(parts: list[Type]) -> Type:
    """Two containers may fit the same items, and Python's `1 == 1.0 == True` merges keys."""
    containers = sum(
        not isinstance(part.annotation, type) or issubclass(part.annotation, dict) for part in parts
    )
    annotation = Union[tuple(part.annotation for part in parts)]  # noqa: UP007
    return _made_of(annotation, st.one_of(*(part.values for part in parts)), *parts, lossy=containers > 1)


KEYS = SCALARS | st.lists(SCALARS, min_size=2, max_size=2).flatmap(
    lambda parts: st.sampled_from([_tuple(parts), _union(parts)])
)


@st.composite
def _container(draw: st.DrawFn, types: st.SearchStrategy[Type]) -> Type:
    part, key = draw(types), draw(KEYS)
    items, members = st.lists(part.values, max_size=2), st.sets(key.values, max_size=2)
    mappings = st.dictionaries(key.values, part.values, max_size=2)
    pair = NamedTuple(f"Pair{next(_numbers)}", [("first", key.annotation), ("second", part.annotation)])  # noqa: UP014
    entry = TypedDict(f"Entry{next(_numbers)}", {"part": part.annotation})  # noqa: UP013
    choices = [
        (list[part.annotation], items),
        (dict[key.annotation, part.annotation], mappings),
        (Sequence[part.annotation], items),
        (Mapping[key.annotation, part.annotation], mappings),
        (tuple[part.annotation, ...], items.map(tuple)),
        (deque[part.annotation], items.map(deque)),
        (set[key.annotation], members),
        (frozenset[key.annotation], members.map(frozenset)),
        (pair, st.builds(pair, key.values, part.values)),
        (entry, st.fixed_dictionaries({"part": part.values})),
    ]
    return _made_of(*draw(st.sampled_from(choices)), part, key)


def _instances(cls: type, required: dict[str, Type], optional: dict[str, Type]) -> st.SearchStrategy[Any]:
    fields = st.fixed_dictionaries(
        {name: part.values for name, part in required.items()},
        optional={name: part.values for name, part in optional.items()},
    )
    if issubclass(cls, BaseModel):
        return fields.map(lambda values: cls.model_validate(values, by_name=True))
    return fields.map(lambda values: cls(**values))


@st.composite
def _dataclass(draw: st.DrawFn, types: st.SearchStrategy[Type]) -> Type:
    first, second = draw(types), draw(types)
    options = {"frozen": draw(st.booleans()), "kw_only": draw(st.booleans())}
    base = dataclasses.make_dataclass(f"Data{next(_numbers)}", [("first", first.annotation)], **options)
    fields = [("second", second.annotation)]
    child = dataclasses.make_dataclass(f"Data{next(_numbers)}", fields, bases=(base,), **options)
    values = _instances(base, {"first": first}, {}) | _instances(
        child, {"first": first, "second": second}, {}
    )
    return _made_of(base, values, first, second)


_CONFIGS = st.fixed_dictionaries(
    {},
    optional={
        "strict": st.just(True),
        "extra": st.sampled_from(["forbid", "allow"]),
        "alias_generator": st.just(to_pascal),
        "ser_json_bytes": st.just("base64"),
        "frozen": st.just(True),
    },
)
_OPTIONS = [
    {},
    {"alias": "other"},
    {"serialization_alias": "out"},
    {"validation_alias": "in"},
    {"exclude": True},
]


@st.composite
def _model(draw: st.DrawFn, types: st.SearchStrategy[Type]) -> Type:
    first, second, options = draw(types), draw(types), draw(st.sampled_from(_OPTIONS))
    config, doubles = ConfigDict(**draw(_CONFIGS)), draw(st.integers(0, 7)) == 7
    body = {"model_config": config, "__module__": __name__}
    if draw(st.booleans()):
        body["total"] = computed_field(property(lambda self: 7), return_type=int)
    base = create_model(
        f"Model{next(_numbers)}",
        __base__=type("Base", (BaseModel,), body),
        first=(first.annotation, ...),
        second=(second.annotation | None, Field(None, **options)),
        cents=(Annotated[int, AfterValidator(lambda cents: 2 * cents)] if doubles else int, 0),
    )
    child = create_model(f"Model{next(_numbers)}", __base__=base, card=(str, "visa"))
    integers = Type(int, st.integers(0, 2))
    optional = {
        "second": second,
        "cents": integers,
        **({"more": integers} if config.get("extra") == "allow" else {}),
    }
    values = st.one_of(_instances(cls, {"first": first}, optional) for cls in (base, child))
    return _made_of(base, values, first, second, lossy=doubles or "exclude" in options)


def _root_model(part: Type) -> Type:
    cls = create_model(f"Root{next(_numbers)}", __base__=RootModel, root=(part.annotation, ...))
    return _made_of(cls, part.values.map(cls), part)


def _pydantic_dataclass(part: Type) -> Type:
    plain = dataclasses.make_dataclass(f"Checked{next(_numbers)}", [("first", part.annotation)])
    cls = pydantic.dataclasses.dataclass(plain, config=ConfigDict(alias_generator=to_pascal))
    return _made_of(cls, part.values.map(cls), part)


@st.composite
def _composed(draw: st.DrawFn, depth: int) -> Type:
    types = SCALARS | _composed(depth - 1) if depth > 1 else SCALARS
    pairs = st.lists(types, min_size=2, max_size=2)
    wrappers = types.map(_root_model) | types.map(_pydantic_dataclass)
    kinds = [
        _model(types),
        _dataclass(types),
        _container(types),
        pairs.map(_union),
        pairs.map(_tuple),
        wrappers,
    ]
    return draw(draw(st.sampled_from(kinds)))


TYPES = _composed(3)
