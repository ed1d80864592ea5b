"""Comparison of a value with its decoded copy, and the tagged form for values that plain JSON would change.

The tagged form names a class wherever the annotation alone does not determine it:

    {"tocsin/class": "CardPayment", "cents": 250, "card": "visa"}
    {"tocsin/class": "datetime", "tocsin/value": "2026-03-01T10:00:00+01:00[Europe/Berlin]"}

A name is only looked up among the classes that are declared at its position, and their subclasses. Nothing is
imported, and all values are validated.

`is_public` marks the result of a workflow, a query or an update, which other programs read as JSON. It keeps all
fields of its plain form, has offsets instead of time zones, and leaves out excluded fields.
"""

from __future__ import annotations

import base64
import dataclasses
import inspect
import json
from collections import Counter
from collections.abc import Iterable, Iterator
from contextlib import suppress
from datetime import datetime, time
from enum import Enum
from itertools import chain
from typing import Any

from pydantic import BaseModel, RootModel, Secret, SecretBytes, SecretStr

from tocsin.model.parameters import CLASS as CLASS
from tocsin.model.parameters import VALUE as VALUE
from tocsin.workflows.errors import NotJsonError
from tocsin.workflows.history.rules import chapter_rules
from tocsin.workflows.values import zoned_times
from tocsin.workflows.values.declared import Declared, Shape, declared_by, is_record, shape_of
from tocsin.workflows.values.generics import generic_origin
from tocsin.workflows.values.plain_json import (
    ATOMS,
    key_text,
    loss,
    objects_in,
    quoted,
    sort_key,
    to_json,
    to_lossy_json,
)

SECRETS = (SecretStr, SecretBytes, Secret)


def shape_for(value: Any, declared: Declared) -> Shape | None:
    """Return the shape of a value that is sent; None if the value is converted."""
    shape = shape_of(declared, type(value))
    if shape is None and isinstance(value, BaseModel) and chapter_rules.get().infers_type_arguments:
        return shape_of(declared, declared.parametrized(value))
    return shape


def fields_of(record: Any) -> dict[str, Any]:
    """Return the fields of a model or a dataclass by name."""
    if isinstance(record, BaseModel):
        values = vars(record)
        fields = {name: values[name] for name in record.__pydantic_fields__ if name in values}
        return fields | record.__pydantic_extra__ if record.__pydantic_extra__ else fields
    return {field.name: getattr(record, field.name, None) for field in dataclasses.fields(record)}


def _entries(value: Any, shape: Shape) -> Iterable[tuple[Any, Any]]:
    """Return the parts of a record or a container with their names, keys or indexes."""
    if shape.kind == "record":
        return fields_of(value).items()
    return value.items() if shape.kind == "mapping" else enumerate(value)


def _unset(record: Any, shape: Shape) -> list[str]:
    """Return the fields of a model that were never set and still have their constant default."""
    return [
        name
        for name, default in shape.defaults.items()
        if name not in record.__pydantic_fields_set__ and _is_equal(vars(record).get(name), default)
    ]


def unset_fields(value: Any, declared: Declared) -> dict[Any, Any] | None:
    """Return the unset fields of all declared models in a value, as `exclude` for pydantic."""
    shape = None if type(value) in ATOMS else shape_for(value, declared)
    if shape is None or shape.kind in ("scalar", "set"):
        return None
    exclude: dict[Any, Any] = {
        key: inner for key, part in _entries(value, shape) if (inner := unset_fields(part, shape.part(key)))
    }
    if shape.kind == "record" and isinstance(value, RootModel):
        return exclude.get("root")
    return exclude | dict.fromkeys(_unset(value, shape), True) or None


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
    shape = shape_for(sent, declared)
    if shape is None:
        return _loss(sent, received) or (_lost_subclass(sent, received) if declared.alternatives else None)
    if shape.kind == "scalar" and isinstance(sent, SECRETS):
        return None
    received_shape = shape if type(received) is type(sent) else shape_of(declared, type(received))
    if received_shape is None or received_shape.cls is not shape.cls:
        return f" is a {type(sent).__name__}, but would arrive as a {type(received).__name__}"
    if shape.kind == "scalar":
        if zoned_times.is_time(sent):
            sent, received = zoned_times.to_text(sent, is_public), zoned_times.to_text(received, is_public)
        return (
            None
            if _is_equal(sent, received)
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


def _field_difference(sent: Any, received: Any, shape: Shape, is_public: bool) -> str | None:
    fields, received_fields = fields_of(sent), fields_of(received)
    if fields.keys() != received_fields.keys():
        return f" would not arrive with the same fields: {', '.join(sorted(fields.keys() ^ received_fields))}"
    for name, part in fields.items():
        if name in shape.excluded:
            if not is_public and not _is_equal(part, received_fields[name]):
                return f".{name} has exclude=True, so it would not arrive"
        elif change := difference(part, received_fields[name], shape.part(name), is_public):
            return f".{name}{change}"
        elif _is_json_field(name, shape) and not _is_equal(part, received_fields[name]):
            return f".{name} would be parsed as JSON again"
    if shape.defaults and not is_public:
        for name in sorted({*_unset(sent, shape)} - {*_unset(received, shape)}):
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
        elif key in shape.named or shape_of(shape.keys, type(key)):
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


def _is_equal(first: Any, second: Any) -> bool:
    """Return whether two values are equal, or are of a class whose values cannot be compared."""
    cls: Any = type(first)
    if cls.__eq__ is object.__eq__ and cls is type(second) and not isinstance(first, Enum):
        return True
    try:
        return bool(first == second)
    except (TypeError, ValueError):  # arrays
        return cls is type(second)


def tagged(value: Any, declared: Declared, is_public: bool, *, tags_all: bool = False) -> Any:
    """Return the tagged form of a value. Raises NotJsonError.

    `tags_all` is for values that validation cannot give their types: keys and members of sets, which are hashed
    before it, and `Shape.generic_fields`.
    """
    shape = None if type(value) in ATOMS else shape_for(value, declared)
    if shape is None:
        return to_json(value)
    is_ambiguous = declared.is_union or (not is_public and bool(_unrecognized_members(declared)))
    needs_tag = is_ambiguous or (tags_all and shape.cls is not list)
    content: Any
    match shape.kind:
        case "record":
            return _tagged_record(value, shape, is_public)
        case "mapping":
            keys = [tagged(key, shape.keys, is_public, tags_all=tags_all) for key in value]
            parts = [
                tagged(part, shape.part(key), is_public, tags_all=tags_all) for key, part in value.items()
            ]
            has_text_keys = all(type(key) is str and key != CLASS for key in keys)
            has_int_keys = (
                is_public and not (needs_tag or shape.keys.is_union) and set(map(type, value)) == {int}
            )
            if has_text_keys or has_int_keys:
                return dict(zip(map(str, keys), parts, strict=True))
            keys = [tagged(key, shape.keys, is_public, tags_all=True) for key in value]
            content, needs_tag = list(map(list, zip(keys, parts, strict=True))), True
        case "set":
            members = (tagged(member, shape.keys, is_public, tags_all=True) for member in value)
            content, needs_tag = sorted(members, key=json.dumps), True
        case "sequence":
            content = [
                tagged(part, shape.part(n), is_public, tags_all=tags_all) for n, part in enumerate(value)
            ]
        case _ if isinstance(value, bytes):
            content, needs_tag = base64.b64encode(value).decode(), True
        case _ if zoned_times.is_time(value) and (text := zoned_times.to_text(value, is_public)).endswith(
            "]"
        ):
            content, needs_tag = text, True
        case _:
            content = to_json(declared_by(shape.cls).adapter.dump_python(value, mode="json", warnings=False))
    return {CLASS: shape.cls.__name__, VALUE: content} if needs_tag else content


def _tagged_record(record: Any, shape: Shape, is_public: bool) -> dict[str, Any]:
    omitted = {*shape.excluded, *_unset(record, shape)}
    if dataclasses.is_dataclass(record):
        omitted |= {field.name for field in dataclasses.fields(record) if not field.init}
    fields = {
        name: _tagged_field(name, part, shape)
        for name, part in fields_of(record).items()
        if name not in omitted
    }
    if is_public:
        with suppress(NotJsonError):
            if isinstance(plain := to_lossy_json(record), dict) and plain != fields:
                return {**plain, CLASS: shape.cls.__name__, VALUE: fields}
    return {CLASS: shape.cls.__name__, **fields}


def _tagged_field(name: str, value: Any, shape: Shape) -> Any:
    if not _is_json_field(name, shape):
        return tagged(value, shape.part(name), is_public=False, tags_all=name in shape.generic_fields)
    adapter, unset = declared_by(shape.json_fields[name]).adapter, unset_fields(value, shape.part(name))
    return to_json(
        adapter.dump_python(value, mode="json", exclude=unset, by_alias=True, round_trip=True, warnings=False)
    )


def _is_json_field(name: str, shape: Shape) -> bool:
    return name in shape.json_fields and chapter_rules.get().writes_json_fields


def _unrecognized_members(declared: Declared) -> dict[str, Enum]:
    return declared.unrecognized_members if chapter_rules.get().restores_enums else {}


def _member_for(node: Any, declared: Declared) -> Enum | None:
    """Return the unrecognized member that has this JSON; None if there is none."""
    members = None if declared.is_union else _unrecognized_members(declared)
    return members.get(sort_key(node)) if members else None


def path_without_json(value: Any, declared: Declared) -> str:
    """Return the path of the first declared part for which `tagged` raises NotJsonError."""
    shape = shape_for(value, declared)
    if shape is None or shape.kind in ("scalar", "set"):
        return ""
    for key, part in _entries(value, shape):
        try:
            if key not in shape.excluded:
                tagged(part, shape.part(key), is_public=False)
        except NotJsonError:
            step = {"record": f".{key}", "sequence": f"[{key}]"}.get(shape.kind, "[…]")
            return step + path_without_json(part, shape.part(key))
    return ""


def has_tags(node: Any) -> bool:
    """Return whether JSON is in the tagged form."""
    if isinstance(node, dict):
        return CLASS in node or any(map(has_tags, node.values()))
    return isinstance(node, list) and any(map(has_tags, node))


def restored(node: Any, declared: Declared) -> Any:
    """Return the tagged form with objects in place of its tags, ready for validation. Raises ValueError."""
    if not declared.alternatives:
        return node
    if (member := _member_for(node, declared)) is not None:
        return member
    if not isinstance(node, list | dict):
        return node
    if isinstance(node, dict) and CLASS in node:
        shape = _named_shape(node[CLASS], declared)
        content = node.get(VALUE, {name: part for name, part in node.items() if name != CLASS})
        try:
            return _instance(content, shape)
        except (TypeError, LookupError, AttributeError) as error:
            raise ValueError(f"{quoted(content)} is not a valid {shape.cls.__name__}") from error
    container = shape_of(declared, type(node))
    return node if container is None else _restored_parts(node, container)


def _restored_parts(node: Any, shape: Shape) -> Any:
    if isinstance(node, dict):
        # pydantic converts the key "1" for `int`, but not for `Literal[1]`.
        numbers = shape.keys.literal_numbers if chapter_rules.get().restores_literals else {}
        return {
            restored(numbers.get(key, key), shape.keys): restored(part, shape.part(key))
            for key, part in node.items()
        }
    return [restored(part, shape.part(index)) for index, part in enumerate(node)]


def _named_shape(name: Any, declared: Declared) -> Shape:
    for cls in chain(declared.alternatives, _subclasses(filter(is_record, declared.alternatives))):
        if cls.__name__ == name and (shape := shape_of(declared, cls)):
            return shape
    expected = " or ".join(cls.__name__ for cls in declared.alternatives)
    raise ValueError(f"unknown class {name!r:.80} for {expected}: import the module that defines it")


def _subclasses(classes: Iterable[type]) -> Iterator[type]:
    """Yield all subclasses, the newest first: after a reload an old class of the same name may still exist."""
    for cls in classes:
        subclasses: list[type] = cls.__subclasses__()[::-1]
        yield from subclasses
        yield from _subclasses(subclasses)


def _instance(content: Any, shape: Shape) -> Any:
    cls: Any = shape.cls
    if shape.kind == "record":
        fields = _restored_parts(content, shape)
        if issubclass(cls, RootModel):
            return cls.model_validate(fields["root"], strict=False) if fields else cls()
        return declared_by(shape.annotation).adapter.validate_python(fields, strict=False, by_name=True)
    if shape.kind == "mapping":
        return {restored(key, shape.keys): restored(part, shape.unnamed) for key, part in content}
    if shape.kind != "scalar":
        parts = _restored_parts(content, shape)
        if inspect.isabstract(cls):
            return set(parts) if shape.kind == "set" else parts
        return cls(*parts) if hasattr(cls, "_fields") else cls(parts)
    if issubclass(cls, bytes):
        return base64.b64decode(content)
    if cls in (datetime, time) and content.endswith("]"):
        return zoned_times.from_text(cls, content)
    declared = declared_by(cls)
    member = _member_for(content, declared)
    return declared.adapter.validate_python(content, strict=False) if member is None else member
