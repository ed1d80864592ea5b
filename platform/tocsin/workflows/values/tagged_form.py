"""Tagged form of the values that plain JSON would change.

The tagged form names a class wherever the annotation alone does not determine it:

    {"tocsin/class": "CardPayment", "cents": 250, "card": "visa"}
    {"tocsin/class": "datetime", "tocsin/value": "2026-03-01T10:00:00+01:00[Europe/Berlin]"}

A name is only looked up among the classes that are declared at its position, and their subclasses. A subclass also
has its module in the tag. Nothing is imported, and all values are validated. A value whose annotation has a
serializer is written by that, without a tag.

`is_public` marks the result of a workflow, a query or an update, which other programs read as JSON. It keeps all
fields of its plain form, has offsets instead of time zones, and leaves out excluded fields.
"""

from __future__ import annotations

import base64
import dataclasses
import inspect
import json
import sys
from collections.abc import Iterable, Iterator
from contextlib import suppress
from datetime import datetime, time
from enum import Enum
from itertools import chain
from typing import Any, Union

import msgspec
from pydantic import RootModel
from pydantic_core import PydanticSerializationError

from tocsin.model.parameters import CLASS, MODULE, VALUE
from tocsin.workflows.errors import NotJsonError
from tocsin.workflows.history.rules import chapter_rules
from tocsin.workflows.values import zoned_times
from tocsin.workflows.values.contents import ATOMS, Contents
from tocsin.workflows.values.declared import (
    Declared,
    Shape,
    declared_by,
    fields_of,
    is_record,
    shape_for,
    shape_of,
)
from tocsin.workflows.values.plain_json import (
    quoted,
    sort_key,
    to_json,
    to_lossy_json,
)
from tocsin.workflows.values.replacements import ChosenDict
from tocsin.workflows.values.unset_fields import unset_fields, unset_names

_TYPED_DICT = "typed dict"  # in place of the name of a class, which a dict does not know


def _entries(value: Any, shape: Shape) -> Iterable[tuple[Any, Any]]:
    """Return the parts of a record or a container with their names, keys or indexes."""
    if shape.kind == "record":
        return fields_of(value).items()
    return value.items() if shape.kind == "mapping" else enumerate(value)


def tagged(value: Any, declared: Declared, is_public: bool, *, tags_all: bool = False) -> Any:
    """Return the tagged form of a value. Raises NotJsonError.

    `tags_all` is for values that validation cannot give their types: keys and members of sets, which are hashed
    before it, and `Shape.generic_fields`.
    """
    if value is not None and (annotation := declared.serializing_annotation(value)) is not None:
        return _serialized(value, annotation)
    shape = None if type(value) in ATOMS else shape_for(value, declared)
    if shape is None:
        return to_json(value)
    is_ambiguous = declared.is_union or (not is_public and bool(_unrecognized_members(declared)))
    needs_tag = is_ambiguous or (tags_all and shape.cls is not list)
    content: Any
    match shape.kind:
        case "record":
            return _tagged_record(value, shape, declared, is_public)
        case "mapping":
            keys = [tagged(key, shape.keys, is_public, tags_all=tags_all) for key in value]
            parts = [
                tagged(part, shape.part(key), is_public, tags_all=tags_all) for key, part in value.items()
            ]
            has_text_keys = all(type(key) is str and key != CLASS for key in keys)
            has_int_keys = (
                is_public and not (needs_tag or shape.keys.is_union) and set(map(type, value)) == {int}
            )
            if has_text_keys and _may_become_record(shape, declared):
                fields = dict(zip(keys, parts, strict=True))
                return {**(fields if is_public else {}), CLASS: _TYPED_DICT, VALUE: fields}
            if has_text_keys or has_int_keys:
                return dict(zip(map(str, keys), parts, strict=True))
            keys = [tagged(key, shape.keys, is_public, tags_all=True) for key in value]
            content = list(map(list, zip(keys, parts, strict=True)))
            needs_tag = True
        case "set":
            members = (tagged(member, shape.keys, is_public, tags_all=True) for member in value)
            content = sorted(members, key=json.dumps)
            needs_tag = True
        case "sequence":
            content = [
                tagged(part, shape.part(n), is_public, tags_all=tags_all) for n, part in enumerate(value)
            ]
        case _ if isinstance(value, bytes):
            content = base64.b64encode(value).decode()
            needs_tag = True
        case _ if zoned_times.is_time(value) and (text := zoned_times.to_text(value, is_public)).endswith(
            "]"
        ):
            content = text
            needs_tag = True
        case _:
            content = to_json(declared_by(shape.cls).adapter.dump_python(value, mode="json", warnings=False))
    return {CLASS: shape.cls.__name__, VALUE: content} if needs_tag else content


def _may_become_record(shape: Shape, declared: Declared) -> bool:
    """Return whether a TypedDict shares its position with a model or a dataclass."""
    is_typed_dict = (
        bool(shape.named) and not declared.is_validated and chapter_rules.get().keeps_undeclared_keys
    )
    return is_typed_dict and any(map(is_record, declared.alternatives))


def _serialized(value: Any, annotation: Any) -> Any:
    try:
        return to_json(declared_by(annotation).adapter.dump_python(value, mode="json", warnings=False))
    except PydanticSerializationError as error:
        raise NotJsonError(f"{quoted(value)} is not valid JSON: {error}") from None


def _tagged_record(record: Any, shape: Shape, declared: Declared, is_public: bool) -> dict[str, Any]:
    tag = {CLASS: shape.cls.__name__}
    if shape.cls not in declared.alternatives and chapter_rules.get().names_modules:
        tag[MODULE] = shape.cls.__module__
    omitted = {*shape.excluded, *unset_names(record, shape)}
    if dataclasses.is_dataclass(record):
        omitted |= {field.name for field in dataclasses.fields(record) if not field.init}
    fields = {
        name: _tagged_field(name, part, shape)
        for name, part in fields_of(record).items()
        if name not in omitted
    }
    if is_public:
        with suppress(NotJsonError):
            if isinstance(plain := to_lossy_json(record, Contents(record)), dict) and plain != fields:
                return {**plain, **tag, VALUE: fields}
    if MODULE in tag:  # earlier releases would take it for a field
        return {**(fields if is_public else {}), **tag, VALUE: fields}
    return {**tag, **fields}


def _tagged_field(name: str, value: Any, shape: Shape) -> Any:
    if not shape.is_json_field(name):
        return tagged(value, shape.part(name), is_public=False, tags_all=name in shape.generic_fields)
    adapter = declared_by(shape.json_fields[name]).adapter
    unset = unset_fields(value, shape.part(name))
    return to_json(
        adapter.dump_python(value, mode="json", exclude=unset, by_alias=True, round_trip=True, warnings=False)
    )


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
    with suppress(TypeError, ValueError, msgspec.EncodeError):  # searching the text is several times faster
        if type(node) in ATOMS or CLASS.encode() not in msgspec.json.encode(node):
            return False
    return CLASS in Contents(node).keys


def restored(node: Any, declared: Declared) -> Any:
    """Return the tagged form with objects in place of its tags, ready for validation. Raises ValueError."""
    if not declared.alternatives:
        return node
    if (member := _member_for(node, declared)) is not None:
        return member
    if not isinstance(node, list | dict):
        return node
    if isinstance(node, dict) and node.get(CLASS) == _TYPED_DICT:
        return _typed_dict(node.get(VALUE), declared)
    if isinstance(node, dict) and CLASS in node:
        shape = _named_shape(node[CLASS], node.get(MODULE), declared)
        content = node.get(VALUE, {name: part for name, part in node.items() if name != CLASS})
        try:
            return _instance(content, shape)
        except (TypeError, LookupError, AttributeError) as error:
            raise ValueError(f"{quoted(content)} is not a valid {shape.cls.__name__}") from error
    container = shape_of(declared, type(node))
    return node if container is None else _restored_parts(node, container)


def _typed_dict(content: Any, declared: Declared) -> ChosenDict:
    if not isinstance(content, dict) or (shape := shape_of(declared, dict)) is None:
        raise ValueError(f"{quoted(content)} is not a valid value of its annotation")
    annotation = Union[tuple(declared.alternatives[dict])]  # type: ignore[valid-type]  # noqa: UP007
    return ChosenDict(
        declared_by(annotation).adapter.validate_python(_restored_parts(content, shape), strict=False)
    )


def _restored_parts(node: Any, shape: Shape) -> Any:
    if isinstance(node, dict):
        # pydantic converts the key "1" for `int`, but not for `Literal[1]`.
        numbers = shape.keys.literal_numbers if chapter_rules.get().restores_literals else {}
        return {
            restored(numbers.get(key, key), shape.keys): restored(part, shape.part(key))
            for key, part in node.items()
        }
    return [restored(part, shape.part(index)) for index, part in enumerate(node)]


def _named_shape(name: Any, module: Any, declared: Declared) -> Shape:
    for cls in chain(declared.alternatives, _subclasses(filter(is_record, declared.alternatives))):
        if cls.__name__ == name and _is_of_module(cls, module) and (shape := shape_of(declared, cls)):
            return shape
    expected = " or ".join(cls.__name__ for cls in declared.alternatives)
    full_name = f"{module}.{name}" if module else name
    raise ValueError(f"unknown class {full_name!r:.200} for {expected}: import the module that defines it")


def _is_of_module(cls: type, module: Any) -> bool:
    """Return whether a module defines a class, or imports it after a move. A script has another name in a worker."""
    if module in (None, cls.__module__) or "__main__" in (module, cls.__module__):
        return True
    return getattr(sys.modules.get(str(module)), cls.__name__, None) is cls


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
