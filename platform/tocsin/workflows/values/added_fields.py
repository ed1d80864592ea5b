"""Comparison of recorded JSON with the values of another release, whose dataclasses and models have other fields.

An object may have a field that the history lacks, if its value is the default or came with an input: the other
release has dropped it there. The history may have a field that the class lacks, as after a rollback. JSON does not
name the class of an object, so each class that the code has encoded is tried.
"""

from __future__ import annotations

import dataclasses
from collections import defaultdict
from collections.abc import Callable
from contextlib import suppress
from contextvars import Context
from dataclasses import MISSING, dataclass
from functools import partial
from typing import Any

from pydantic import BaseModel

from tocsin.model.parameters import CLASS, MODULE, VALUE
from tocsin.workflows.values.contents import ATOMS, Contents
from tocsin.workflows.values.declared import fields_of, is_record
from tocsin.workflows.values.plain_json import to_json

_TAGS = frozenset({CLASS, MODULE, VALUE})


@dataclass(frozen=True, slots=True)
class _Field:
    names: frozenset[str]  # its name and its alias
    default: Callable[[], Any] | None


class RecordClasses:
    """Dataclasses and models that the code of one workflow has encoded."""

    def __init__(self) -> None:
        self._fields: dict[type, list[_Field]] = {}
        # Values by the name of their field. They are encoded only when a comparison needs them.
        self._inputs: dict[str, list[Any]] = defaultdict(list)
        self._encoded_inputs: dict[str, dict[str, Any]] = defaultdict(dict)  # then by their `repr`

    def __bool__(self) -> bool:
        return bool(self._fields)

    def note(self, contents: Contents) -> None:
        """Add the classes of a value and of all values in it."""
        for cls in filter(is_record, contents.by_class):
            if cls not in self._fields:
                self._fields[cls] = _fields_of(cls)

    def note_input(self, value: Any) -> None:
        """Add the values of the fields in a decoded input."""
        for cls, parts in () if type(value) in ATOMS else Contents(value).by_class.items():
            for record in parts if is_record(cls) else ():
                for name, field_value in fields_of(record).items():
                    self._inputs[name].append(field_value)

    def forget_inputs(self) -> None:
        """Free the values of the inputs."""
        self._inputs.clear()
        self._encoded_inputs.clear()

    def are_same(self, recorded: Any, current: Any) -> bool:
        """Return whether two JSON values differ at most by fields that were added or removed."""
        if recorded == current:
            return True
        if isinstance(recorded, list) and isinstance(current, list):
            return len(recorded) == len(current) and all(map(self.are_same, recorded, current, strict=False))
        if not (isinstance(recorded, dict) and isinstance(current, dict)):
            return False
        shared_keys = (recorded.keys() & current.keys()) - {MODULE}  # a release may move a class
        if not all(self.are_same(recorded[key], current[key]) for key in shared_keys):
            return False
        return recorded.keys() == current.keys() or any(
            self._explains(fields, recorded, current) for fields in self._fields.values()
        )

    def _explains(self, fields: list[_Field], recorded: dict[str, Any], current: dict[str, Any]) -> bool:
        """Return whether a class with these fields accounts for the keys that only one of the objects has."""
        by_name = {name: field for field in fields for name in field.names}
        if any(field.default is None and not field.names & current.keys() for field in fields):
            return False
        values = recorded | current
        for key in (recorded.keys() ^ current.keys()) - _TAGS:
            if key in by_name:
                field = by_name[key]
                value = values[key]
                value = value.get(VALUE, value) if isinstance(value, dict) else value
                if not (self._is_default(field, value) or (key in current and self._is_input(field, value))):
                    return False
            elif key in current or not current.keys() - _TAGS <= by_name.keys():
                return False
        return True

    def _is_default(self, field: _Field, value: Any) -> bool:
        if (compute := field.default) is None:
            return False
        try:
            # In another context, so that a factory cannot use the workflow's random numbers.
            default = Context().run(lambda: to_json(compute()))
        except Exception:
            return False
        return self.are_same(default, value)

    def _is_input(self, field: _Field, value: Any) -> bool:
        """Return whether an input had this value in a field of the same name."""
        for name in field.names:
            encoded = self._encoded_inputs[name]
            for received in self._inputs.pop(name, ()):
                with suppress(Exception):  # of the team's serializers
                    plain = Context().run(to_json, received)
                    encoded[repr(plain)] = plain
            if repr(value) in encoded or any(
                self.are_same(plain, value) for plain in reversed(list(encoded.values()))
            ):
                return True
        return False


def _fields_of(cls: Any) -> list[_Field]:
    if not hasattr(cls, "__pydantic_fields__"):
        return [_Field(frozenset({field.name}), _default_of(field)) for field in dataclasses.fields(cls)]
    fields = [
        _Field(
            frozenset({name, field.serialization_alias or name}),
            None if field.is_required() else partial(field.get_default, call_default_factory=True),
        )
        for name, field in cls.__pydantic_fields__.items()
    ]
    computed = cls.model_computed_fields if issubclass(cls, BaseModel) else {}
    return fields + [
        _Field(frozenset({field.alias or name}), lambda: None) for name, field in computed.items()
    ]


def _default_of(field: dataclasses.Field[Any]) -> Callable[[], Any] | None:
    if field.default_factory is not MISSING:
        return field.default_factory
    return None if field.default is MISSING else lambda: field.default
