"""Decoding of a stored value into the types of its annotation."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from decimal import Decimal
from typing import Any

from pydantic import TypeAdapter, ValidationError

from tocsin.model.parameters import TYPED
from tocsin.workflows.history.rules import CURRENT_RULES, chapter_rules
from tocsin.workflows.values import tagged_form
from tocsin.workflows.values.contents import Contents
from tocsin.workflows.values.declared import Declared, declared_by
from tocsin.workflows.values.plain_json import (
    is_simple,
    quoted,
    sort_key,
)
from tocsin.workflows.values.replacements import SECRETS, with_unreadable_secrets, without_iterators


def decode(annotation: Any, value: Any) -> Any:
    """Return an argument with its types. Raises ValueError."""
    if is_of_plain_type(annotation, value):
        return value
    if isinstance(value, dict) and value.keys() == {TYPED}:
        declared = declared_by(annotation)
        text = str(value[TYPED])
        has_decimals = any(part.get("type") == "decimal" for part in declared.schemas)
        value = json.loads(text, parse_float=Decimal if has_decimals else float)
        if value is None and _accepts(declared.adapter, None):
            return None
        if annotation is not Any and not isinstance(value, list | dict) and _accepts(declared.adapter, text):
            return text
    return _received(annotation, value, validated)


def decode_result(annotation: Any, value: Any) -> Any:
    """Return a result with its types. Raises ValueError."""
    return value if is_of_plain_type(annotation, value) else _received(annotation, value, validated_result)


def is_of_plain_type(annotation: Any, value: Any) -> bool:
    """Return whether a simple value has exactly the annotated type, so that it needs no validation."""
    return type(value) is annotation and is_simple(value)


def invalid(error: ValidationError, name: str) -> ValueError:
    """Return the first problem of a validation, with its place."""
    first = error.errors()[0]
    place = ".".join(str(part) for part in (name, *first["loc"]))
    return ValueError(f"{place}: {first['msg']}, not {quoted(first['input'])}")


def _received(annotation: Any, value: Any, validate: Callable[[Declared, Any], Any]) -> Any:
    """Return a stored value with its types. Tags are read by the current rules, which its sender may have used."""
    if chapter_rules.get() is CURRENT_RULES or not tagged_form.has_tags(value):
        declared = declared_by(annotation)
        return for_receiver(declared, validate(declared, value))
    token = chapter_rules.set(CURRENT_RULES)
    try:
        return _received(annotation, value, validate)
    finally:
        chapter_rules.reset(token)


def for_receiver(declared: Declared, typed: Any) -> Any:
    """Return a validated value whose sets have a fixed order, and whose masked secrets cannot be read."""
    if declared.is_inert:
        return typed
    contents = Contents(typed)
    if contents.has(*SECRETS) and chapter_rules.get().guards_masked_secrets:
        typed = with_unreadable_secrets(typed)
    return _ordered(typed) if contents.has(set, frozenset) else typed


def validated(declared: Declared, value: Any) -> Any:
    """Return the plain or the tagged form with its types. Raises ValueError."""
    typed = _validated_lazily(declared, value)
    has_iterators = "generator" in declared.schema_types and chapter_rules.get().keeps_iterables
    return without_iterators(typed) if has_iterators else typed


def _validated_lazily(declared: Declared, value: Any) -> Any:
    if declared.alternatives and tagged_form.has_tags(value):
        return declared.adapter.validate_python(tagged_form.restored(value, declared), strict=False)
    try:
        return declared.adapter.validate_python(value)
    except ValidationError as error:
        if not chapter_rules.get().checks_round_trip:
            raise
        try:  # strict types accept their JSON form only in this mode
            return declared.adapter.validate_json(json.dumps(value, default=str))
        except ValidationError as json_error:
            raise min(error, json_error, key=ValidationError.error_count) from None


def validated_result(declared: Declared, value: Any) -> Any:
    """Return what `validated` does, also for a public result, which has no tag for a `Literal` or an enum."""
    try:
        return validated(declared, value)
    except ValidationError:
        if tagged_form.has_tags(value) or (restored := tagged_form.restored(value, declared)) == value:
            raise
    return validated(declared, restored)


def _accepts(adapter: TypeAdapter[Any], value: Any) -> bool:
    try:
        return bool(adapter.validate_python(value, strict=True) == value)
    except ValidationError:
        return False


class _Ordered:
    """Set with an order that does not depend on the process, as text hashes do."""

    def __iter__(self) -> Iterator[Any]:
        return iter(sorted(super().__iter__(), key=sort_key))  # type: ignore[misc]

    def __repr__(self) -> str:
        return f"{{{', '.join(map(repr, self))}}}" if self else "set()"


class _Set(_Ordered, set[Any]):
    def pop(self) -> Any:
        first = next(iter(self))
        self.remove(first)
        return first


class _FrozenSet(_Ordered, frozenset[Any]):
    def __repr__(self) -> str:
        if not chapter_rules.get().prints_frozensets:
            return super().__repr__()
        return f"frozenset({super().__repr__() if self else ''})"


def _ordered(value: Any) -> Any:
    """Return a value whose sets have the same order in each process."""
    if type(value) is set:
        return _Set(value)
    if type(value) is frozenset:
        return _FrozenSet(value)
    if type(value) is dict:
        return {key: _ordered(part) for key, part in value.items()}
    return type(value)(_ordered(part) for part in value) if type(value) in (list, tuple) else value
