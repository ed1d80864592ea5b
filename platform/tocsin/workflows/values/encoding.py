"""Encoding of a value in the form in which it arrives unchanged.

The sender writes plain JSON, decodes it as the receiver will, and compares. If the copy is equal and has the same
types, the JSON is stored, and a receiver in the same process gets the copy. `refusals` handles all other values.
"""

from __future__ import annotations

from typing import Any, NamedTuple

import msgspec

from tocsin.model.parameters import CLASS
from tocsin.workflows.history.rules import chapter_rules
from tocsin.workflows.values import refusals
from tocsin.workflows.values.comparison import are_unchanged, difference
from tocsin.workflows.values.contents import Contents
from tocsin.workflows.values.declared import Declared, declared_by
from tocsin.workflows.values.plain_json import fresh, is_simple, plain_form
from tocsin.workflows.values.refusals import Place
from tocsin.workflows.values.replacements import is_used_up_by_reading, without_iterators
from tocsin.workflows.values.unset_fields import unset_fields

NO_COPY: Any = object()
_TAG = CLASS.encode()
# Schemas of annotations that describe nothing but JSON.
_JSON_SCHEMAS = frozenset({"any", "none", "nullable", "bool", "int", "float", "str", "list", "dict"})


class Encoded(NamedTuple):
    """Stored form of a value, with its text and its decoded copy if the encoding has produced them."""

    form: Any
    text: bytes | None = None
    copy: Any = NO_COPY


def encode(value: Any, place: Place) -> Encoded:
    """Encode an argument or a result. Raises NotJsonError."""
    if is_simple(value):
        return Encoded(value)
    annotation = place.signature.types.get(place.name, Any)
    if type(value) in (list, dict) and (encoded := _as_json(value, annotation, place)):
        return encoded
    contents = Contents(value)
    if chapter_rules.get().keeps_iterables and any(map(is_used_up_by_reading, contents.by_class)):
        value = without_iterators(value)
        contents = Contents(value)
    if annotation is Any:
        encoded = Encoded(refusals.untyped_form(value, contents, place))
    else:
        try:
            encoded = _checked(value, contents, declared_by(annotation), place)
        except Exception as error:  # also of a validator, or pydantic cannot read the class
            encoded = Encoded(refusals.unchecked_form(value, contents, place, error))
    if place.name != "return":
        refusals.refuse_secrets(value, str(place), contents)
    return encoded


def _as_json(value: Any, annotation: Any, place: Place) -> Encoded | None:
    """Encode a list or a dict that is JSON already, and is annotated as such; None for any other.

    A decoded text is equal only to JSON: a tuple, NaN, a number as a key and a `Decimal` all come back unequal.
    """
    if place.name in place.signature.unresolved:
        return None
    try:
        declared = declared_by(annotation)
        if not declared.schema_types <= _JSON_SCHEMAS or declared.has_own_serializers:
            return None
        text = msgspec.json.encode(value)
        if (form := msgspec.json.decode(text)) != value or _TAG in text:
            return None
        copy = declared.adapter.validate_python(fresh(form))
    except Exception:  # the complete check explains it
        return None
    return Encoded(form, text, copy) if are_unchanged([value], [copy], declared, place.is_public) else None


def _checked(value: Any, contents: Contents, declared: Declared, place: Place) -> Encoded:
    """Return the plain or else the tagged form. Raises NotJsonError, and the errors of reading the tagged form."""
    is_public = place.is_public
    change = None
    if not declared.has_own_serializers:
        try:
            plain, text = plain_form(value, contents, None if is_public else unset_fields(value, declared))
            copy = place.read(declared, plain)
            if contents.may_lose_parts or not are_unchanged([value], [copy], declared, is_public):
                change = difference(value, copy, declared, is_public)
        except ValueError as error:
            refusals.check_other_form(value, declared, place, error)
        else:
            if change is None and (
                is_public or not contents.has(bytes) or not refusals.has_zero_byte(value, plain)
            ):
                return Encoded(plain, text, copy)
    tagged, copy = refusals.checked_tagged_form(value, declared, place, change)
    return Encoded(tagged, None, copy)
