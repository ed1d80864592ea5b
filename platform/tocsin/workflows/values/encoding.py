"""Encoding of a value in the form in which it arrives unchanged.

The sender decodes each value as its receiver will, and compares. It stores plain JSON if that arrives equal and with
its type, otherwise the `tagged_form`, and refuses a value for which neither does.

The table of types in docs/reference/workflow-values.md is final, so the forms no longer change. A value that does not
arrive whole is refused instead. A further check applies with `Rules.records_refusals`, unless `is_accepted`.
"""

from __future__ import annotations

import json
from contextvars import ContextVar
from typing import Any

from pydantic import ValidationError

from tocsin.workflows.errors import NotJsonError
from tocsin.workflows.history.rules import chapter_rules
from tocsin.workflows.values import tagged_form
from tocsin.workflows.values.comparison import SECRETS, are_unchanged, difference
from tocsin.workflows.values.contents import Contents
from tocsin.workflows.values.declared import Declared, declared_by, shape_for
from tocsin.workflows.values.decoding import invalid, validated, validated_result
from tocsin.workflows.values.plain_json import (
    fresh,
    is_simple,
    objects_in,
    to_json,
    to_lossy_json,
)
from tocsin.workflows.values.signatures import UNRESOLVED_FIX, Signature
from tocsin.workflows.values.unset_fields import unset_fields

# True while a replay encodes a value that its history has accepted. A check that only refuses is then skipped.
is_accepted: ContextVar[bool] = ContextVar("tocsin_value_is_accepted", default=False)
# Errors that may depend on the time or the machine. Only the receiver reports them, since a replay must not differ.
_UNSTABLE_ERRORS = ("value_error", "assertion_error", "path_", "date_past", "date_future", "datetime_past",
                    "datetime_future")  # fmt: skip


def encode(signature: Signature, name: str, value: Any, is_public: bool = False) -> Any:
    """Return the stored form of an argument, or of the result with the name `return`. Raises NotJsonError."""
    if is_simple(value):
        return value
    contents = Contents(value)
    stored = _stored_form(signature, name, value, contents, is_public)
    if name != "return":
        refuse_secrets(value, f"argument {name}", contents)
    return stored


def _stored_form(signature: Signature, name: str, value: Any, contents: Contents, is_public: bool) -> Any:
    place = "the result" if name == "return" else f"argument {name}"
    annotation = signature.types.get(name, Any)
    if annotation is Any:
        try:
            plain = to_json(value, contents)
        except NotJsonError as error:
            raise _with_place(error, place) from None
        is_checked = name in signature.unresolved and not is_public and not is_accepted.get()
        if is_checked and not all(map(_is_json, objects_in(value))):
            raise NotJsonError(
                f"{place} would arrive as plain JSON, because its annotation cannot be resolved "
                f"({signature.unresolved[name]}): {UNRESOLVED_FIX}"
            )
        return plain
    try:
        return _checked_form(value, contents, declared_by(annotation), place, is_public)
    except ValidationError as error:
        if name != "return" and not error.errors()[0]["type"].startswith(_UNSTABLE_ERRORS):
            raise NotJsonError(str(invalid(error, place))) from None
    except NotJsonError:
        raise
    except Exception:  # raised by a validator, or pydantic cannot read the class
        pass
    try:
        return to_json(value, contents)  # the receiver reports the error
    except NotJsonError as error:
        raise _with_place(error, place) if chapter_rules.get().records_refusals else error from None


def _checked_form(value: Any, contents: Contents, declared: Declared, place: str, is_public: bool) -> Any:
    """Return the plain or else the tagged form. Raises NotJsonError, and the errors of reading the tagged form."""

    def change_by(form: Any, is_tagged: bool = False) -> str | None:
        read = validated_result if is_public else validated
        received = read(declared, form if declared.is_inert and not is_tagged else fresh(form))
        if not contents.may_lose_parts and are_unchanged([value], [received], declared, is_public):
            return None
        return difference(value, received, declared, is_public)

    try:
        plain = to_lossy_json(value, contents, None if is_public else unset_fields(value, declared))
        change = change_by(plain)
    except ValueError as error:
        if shape_for(value, declared) is None:  # has no other form, and an iterator is used up
            if isinstance(error, NotJsonError):
                raise _with_place(error, place) from None
            raise
        change = ""
    if change is None and (is_public or not contents.has(bytes) or not _has_zero_byte(value, plain)):
        return plain
    try:
        tagged = tagged_form.tagged(value, declared, is_public)
        change = change_by(tagged, is_tagged=True)
    except Exception as error:
        if not change:
            if isinstance(error, NotJsonError):
                raise _with_place(error, place + tagged_form.path_without_json(value, declared)) from None
            raise
    if change is None:
        return tagged
    raise NotJsonError(f"{place}{change}: change its type, or the validator or serializer that alters it")


def _with_place(error: NotJsonError, place: str) -> NotJsonError:
    rules = chapter_rules.get()
    remedy = "; convert it, or give it a pydantic serializer" if rules.records_refusals else ""
    return NotJsonError(f"{place}: {error}{remedy}") if rules.names_refused_value else error


def _has_zero_byte(value: Any, plain: Any) -> bool:
    """Return whether `bytes` have become a text with U+0000, which the API refuses."""
    return (
        chapter_rules.get().tags_zero_bytes
        and "\\u0000" in json.dumps(plain)
        and any(isinstance(part, bytes) and 0 in part for part in objects_in(value))
    )


def _is_json(value: Any) -> bool:
    """Return whether a value, apart from its parts, has a counterpart in JSON."""
    if isinstance(value, dict):
        return all(isinstance(key, str) for key in value)
    return value is None or isinstance(value, str | int | float | list | tuple)


def refuse_secrets(value: Any, place: str, contents: Contents | None = None) -> None:
    """Raise NotJsonError for a `SecretStr` or a similar value, whose JSON is a row of asterisks."""
    if is_simple(value) or is_accepted.get() or not (contents or Contents(value)).has(*SECRETS):
        return
    for part in objects_in(value):
        if isinstance(part, SECRETS):
            raise NotJsonError(
                f"{place} contains a {type(part).__name__}, which would arrive as asterisks: read the secret in the "
                "activity, or pass get_secret_value() and set TOCSIN_WORKFLOW_CODEC"
            )
