"""Comparison of a value with its decoded copy. `==` is not enough: it takes `1` for `True`, and ignores zones.

`are_unchanged` follows the annotation, and compares all values at one of its positions together. `difference`
follows one value: it decides the unusual cases, and explains a refusal. `tagged_form` explains `is_public`.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from datetime import date, datetime, timedelta, timezone
from decimal import Decimal
from enum import Enum
from itertools import chain, compress, repeat
from operator import attrgetter, is_
from types import NoneType
from typing import Any
from uuid import UUID

from pydantic import BaseModel
from pydantic_core import TzInfo

from tocsin.workflows.history.rules import chapter_rules
from tocsin.workflows.values import zoned_times
from tocsin.workflows.values.contents import ATOMS, columns_of, extra_fields
from tocsin.workflows.values.declared import Declared, Shape, fields_of, is_record, shape_for, shape_of
from tocsin.workflows.values.generics import generic_origin
from tocsin.workflows.values.plain_json import key_text, loss, objects_in, quoted, sort_key
from tocsin.workflows.values.replacements import SECRETS
from tocsin.workflows.values.unset_fields import is_equal, unset_names

_COMPARABLE = ATOMS | {UUID, Decimal, date, timedelta}  # `==` is exact within each of these classes
_WITHOUT_ZONE = frozenset({NoneType, timezone, TzInfo})
_set_fields = attrgetter("__pydantic_fields_set__")
Columns = tuple[list[Any], list[Any], Declared]  # sent and received values at one position


def are_unchanged(sent: list[Any], received: list[Any], declared: Declared, is_public: bool) -> bool:
    """Return whether `difference` would find none in any pair. The caller has excluded `Contents.may_lose_parts`."""
    if not declared.alternatives:
        return True
    classes = dict.fromkeys(map(type, sent))
    for cls in classes:
        before = sent
        after = received
        if len(classes) > 1:
            matches = list(map(is_, map(type, sent), repeat(cls)))
            before = list(compress(sent, matches))
            after = list(compress(received, matches))
        if (shape := shape_of(declared, cls)) is None and cls in ATOMS:
            continue  # converted on purpose
        columns = _columns(before, after, shape) if shape and set(map(type, after)) == {cls} else None
        if columns is None:
            if any(map(difference, before, after, repeat(declared), repeat(is_public))):
                return False
        elif not all(are_unchanged(*column, is_public) for column in columns):
            return False
    return True


def _columns(sent: list[Any], received: list[Any], shape: Shape) -> list[Columns] | None:
    """Return the parts that remain to be compared for values of one class; None if `difference` must decide."""
    cls = type(sent[0])

    def have_same(feature: Any) -> bool:
        return list(map(feature, sent)) == list(map(feature, received))

    if cls is datetime:
        zones = set(map(type, map(attrgetter("tzinfo"), chain(sent, received))))
        return [] if zones <= _WITHOUT_ZONE and sent == received and have_same(datetime.utcoffset) else None
    if shape.kind == "scalar":
        return [] if (cls in _COMPARABLE or issubclass(cls, Enum)) and sent == received else None
    if shape.kind == "record":
        if (
            shape.excluded
            or shape.json_fields
            or (issubclass(cls, BaseModel) and not _have_same_fields(sent, received, shape))
        ):
            return None
        before = columns_of(cls, sent)
        after = columns_of(cls, received)
        return [(before[name], after[name], shape.part(name)) for name in before]
    if cls is dict:
        return _dict_columns(sent, received, shape) if have_same(len) else None
    if shape.kind != "sequence" or not have_same(len):
        return None
    if not shape.named:
        return [(_joined(sent), _joined(received), shape.unnamed)]
    if len(set(map(len, sent))) > 1:
        return None
    positions = enumerate(zip(zip(*sent, strict=True), zip(*received, strict=True), strict=True))
    return [(list(first), list(second), shape.part(index)) for index, (first, second) in positions]


def _have_same_fields(sent: list[Any], received: list[Any], shape: Shape) -> bool:
    """Return whether models have no extra fields, and agree on which declared ones they have and have set."""
    if any(map(extra_fields, chain(sent, received))) or _joined(map(vars, sent)) != _joined(
        map(vars, received)
    ):
        return False
    newly_set = map(set.difference, map(_set_fields, received), map(_set_fields, sent), strict=False)
    return not shape.defaults or shape.defaults.keys().isdisjoint(chain.from_iterable(newly_set))


def _dict_columns(sent: list[Any], received: list[Any], shape: Shape) -> list[Columns] | None:
    if shape.named:  # a TypedDict arrives in the order of its class
        names = set().union(*sent)
        if not names <= shape.named.keys() or list(map(dict.keys, sent)) != list(map(dict.keys, received)):
            return None
        return [
            (
                list(map(dict.get, sent, repeat(name))),
                list(map(dict.get, received, repeat(name))),
                shape.part(name),
            )
            for name in names
        ]
    keys = _joined(sent)
    received_keys = _joined(received)
    if keys != received_keys:
        return None
    columns = [(keys, received_keys, shape.keys)]
    if shape.unnamed.alternatives:
        columns.append((_joined(map(dict.values, sent)), _joined(map(dict.values, received)), shape.unnamed))
    return columns


def _joined(groups: Iterable[Iterable[Any]]) -> list[Any]:
    return list(chain.from_iterable(groups))


def difference(sent: Any, received: Any, declared: Declared, is_public: bool) -> str | None:
    """Return the path and description of the first declared part that has changed; None if there is none.

    A record that its validator narrows to a subclass is compared with the validator's result.
    """
    if type(sent) in ATOMS and type(received) is type(sent) and sent == received:
        return None
    if type(received) is not type(sent) and isinstance(received, type(sent)) and is_record(type(sent)):
        sent = (
            declared.narrowed(sent, type(received)) if chapter_rules.get().accepts_narrowed_values else sent
        )
    if type(received) is BaseModel and chapter_rules.get().refuses_lost_parts:
        return " is annotated as BaseModel, so it would arrive without its fields"
    if not declared.is_validated and declared.serializing_annotation(sent) is not None:
        is_kept = isinstance(received, type(sent)) or declared.serializing_annotation(received) is not None
        return (
            None
            if is_kept
            else f" is a {type(sent).__name__}, but would arrive as a {type(received).__name__}"
        )
    shape = shape_for(sent, declared)
    if shape is None:
        return _loss(sent, received) or (_lost_subclass(sent, received) if declared.alternatives else None)
    if shape.kind == "scalar" and isinstance(sent, SECRETS):
        return None
    received_shape = shape if type(received) is type(sent) else shape_of(declared, type(received))
    if received_shape is None or received_shape.cls is not shape.cls:
        return f" is a {type(sent).__name__}, but would arrive as a {type(received).__name__}"
    if shape.kind == "scalar":
        if name := _changed_attribute(sent, received):
            return f".{name} would not arrive, because only the value of a {type(sent).__name__} is stored"
        if zoned_times.is_time(sent):
            sent = zoned_times.to_text(sent, is_public)
            received = zoned_times.to_text(received, is_public)
        return (
            None
            if is_equal(sent, received)
            else f" is {quoted(sent)}, but would arrive as {quoted(received)}"
        )
    if shape.kind == "record":
        return _field_difference(sent, received, shape, is_public)
    if len(sent) != len(received) and not shape.named:
        return f" has {len(sent)} items, but would arrive with {len(received)}"
    if shape.kind != "sequence":
        return _key_difference(sent, received, shape, is_public)
    for index, (part, received_part) in enumerate(zip(sent, received, strict=False)):
        if change := difference(part, received_part, shape.part(index), is_public):
            return f"[{index}]{change}"
    return None


def _changed_attribute(sent: Any, received: Any) -> str | None:
    """Return an attribute of a subclass of `str`, `int` or `float` that its constructor does not restore."""
    is_restored = isinstance(sent, str | int | float) and type(received) is type(sent)
    if not (is_restored and chapter_rules.get().reads_own_types):
        return None
    for name, part in getattr(sent, "__dict__", {}).items():
        if not (hasattr(received, name) and is_equal(part, getattr(received, name))):
            return str(name)
    return None


def _field_difference(sent: Any, received: Any, shape: Shape, is_public: bool) -> str | None:
    fields = fields_of(sent)
    received_fields = fields_of(received)
    if fields.keys() != received_fields.keys():
        return f" would not arrive with the same fields: {', '.join(sorted(fields.keys() ^ received_fields))}"
    for name, part in fields.items():
        if name in shape.excluded:
            if not is_public and not is_equal(part, received_fields[name]):
                return f".{name} has exclude=True, so it would not arrive"
        elif change := difference(part, received_fields[name], shape.part(name), is_public):
            return f".{name}{change}"
        elif shape.is_json_field(name) and not is_equal(part, received_fields[name]):
            return f".{name} would be parsed as JSON again"
    if shape.defaults and not is_public:
        for name in sorted({*unset_names(sent, shape)} - {*unset_names(received, shape)}):
            return f".{name} is unset, but would arrive as set"
    return None


def _key_difference(sent: Any, received: Any, shape: Shape, is_public: bool) -> str | None:
    """Compare sets or mappings. Keys are not named, because errors are stored in clear text."""
    received_keys = {key: key for key in received}
    # A time in a repeated hour equals no time with an offset.
    if is_public and received_keys.keys() != set(sent):
        by_json = {sort_key(key): key for key in received}
        received_keys = {
            key: by_json[text] for key in sent if (text := sort_key(key)) in by_json
        } | received_keys
    converted = []
    for key in sent:
        if key in received_keys:
            change = difference(key, received_keys[key], shape.keys, is_public)
            if not change and shape.kind == "mapping":
                change = difference(sent[key], received[received_keys[key]], shape.part(key), is_public)
            if change:
                return f"[…]{change}"
        elif key in shape.named or shape_of(shape.keys, type(key)) or _is_undeclared(key, shape):
            return f" would arrive without {quoted(key)}"
        else:
            converted.append(key)
    if not (converted and chapter_rules.get().refuses_lost_parts):
        return None
    if shape.kind == "set":
        return _loss(sent, received)
    by_text = {key_text(key): part for key, part in received.items()}
    for key in converted:
        if (text := key_text(key)) in by_text and (
            change := difference(sent[key], by_text[text], shape.part(key), is_public)
        ):
            return f"[…]{change}"
    return None


def _is_undeclared(key: Any, shape: Shape) -> bool:
    """Return whether a key must arrive although its TypedDict does not declare it."""
    return bool(shape.named) and isinstance(key, str) and chapter_rules.get().keeps_undeclared_keys


def _loss(sent: Any, received: Any) -> str | None:
    return (reason := loss(sent, received)) and f" is not valid JSON ({reason})"


def _lost_subclass(sent: Any, received: Any) -> str | None:
    """Describe a record that becomes its base class because the value around it is converted."""
    if type(sent) in ATOMS or not chapter_rules.get().refuses_lost_parts:
        return None
    before, after = (
        Counter(generic_origin(type(part)) for part in objects_in(value)) for value in (sent, received)
    )
    gained = after - before
    for cls in before - after:
        for base in map(generic_origin, cls.__mro__):
            if base in gained and is_record(base):
                return (
                    f" is not of the annotated type, so its {cls.__name__} would arrive as a {base.__name__}"
                )
    return None
