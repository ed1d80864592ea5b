"""Values that plain JSON does not carry: each gets the `tagged_form`, is left to its receiver, or is refused.

The table of types in docs/reference/workflow-values.md is final, so the forms no longer change. A value that does not
arrive whole is refused instead. A further check applies with `Rules.records_refusals`, unless `is_accepted`.
"""

from __future__ import annotations

import json
from contextvars import ContextVar
from typing import Any, NamedTuple

from pydantic import ValidationError

from tocsin.workflows.errors import NotJsonError
from tocsin.workflows.history.rules import chapter_rules
from tocsin.workflows.values import tagged_form
from tocsin.workflows.values.comparison import difference
from tocsin.workflows.values.contents import Contents
from tocsin.workflows.values.declared import Declared, shape_for
from tocsin.workflows.values.decoding import invalid, validated, validated_result
from tocsin.workflows.values.plain_json import fresh, is_simple, objects_in, to_json
from tocsin.workflows.values.replacements import SECRETS
from tocsin.workflows.values.signatures import UNRESOLVED_FIX, Signature

# True while a replay encodes a value that its history has accepted. A check that only refuses is then skipped.
is_accepted: ContextVar[bool] = ContextVar("tocsin_value_is_accepted", default=False)
# Errors that may depend on the time or the machine. Only the receiver reports them, since a replay must not differ.
_UNSTABLE_ERRORS = ("value_error", "assertion_error", "path_", "date_past", "date_future", "datetime_past",
                    "datetime_future")  # fmt: skip


class Place(NamedTuple):
    """Parameter of a function, or its result with the name `return`. `tagged_form` explains `is_public`."""

    signature: Signature
    name: str
    is_public: bool = False

    def __str__(self) -> str:
        return "the result" if self.name == "return" else f"argument {self.name}"

    def read(self, declared: Declared, form: Any) -> Any:
        """Return a copy of a stored form as its receiver gets it. Raises ValueError."""
        return (validated_result if self.is_public else validated)(declared, fresh(form))


def untyped_form(value: Any, contents: Contents, place: Place) -> Any:
    """Return plain JSON for a value without an annotation. Raises NotJsonError."""
    try:
        plain = to_json(value, contents)
    except NotJsonError as error:
        raise with_place(error, str(place)) from None
    unresolved = place.signature.unresolved.get(place.name)
    if unresolved and not (place.is_public or is_accepted.get() or all(map(_is_json, objects_in(value)))):
        raise NotJsonError(
            f"{place} would arrive as plain JSON, because its annotation cannot be resolved "
            f"({unresolved}): {UNRESOLVED_FIX}"
        )
    return plain


def check_other_form(value: Any, declared: Declared, place: Place, error: ValueError) -> None:
    """Raise the error of a value's plain form if the value has no tagged one."""
    if shape_for(value, declared) is None:  # and an iterator is used up
        raise with_place(error, str(place)) if isinstance(error, NotJsonError) else error from None


def checked_tagged_form(value: Any, declared: Declared, place: Place, change: str | None) -> tuple[Any, Any]:
    """Return the tagged form and its decoded copy; `change` is what the plain form would do to the value.

    Raises NotJsonError, and the errors of reading the form.
    """
    try:
        tagged = tagged_form.tagged(value, declared, place.is_public)
        copy = place.read(declared, tagged)
        if (change := difference(value, copy, declared, place.is_public)) is None:
            return tagged, copy
    except Exception as error:
        if not change:
            if isinstance(error, NotJsonError):
                raise with_place(error, f"{place}{tagged_form.path_without_json(value, declared)}") from None
            raise
    raise NotJsonError(f"{place}{change}: change its type, or the validator or serializer that alters it")


def unchecked_form(value: Any, contents: Contents, place: Place, error: Exception) -> Any:
    """Return plain JSON for a value that cannot be read, which its receiver then reports. Raises NotJsonError."""
    if isinstance(error, NotJsonError):
        raise error
    if (
        isinstance(error, ValidationError)
        and place.name != "return"
        and not error.errors()[0]["type"].startswith(_UNSTABLE_ERRORS)
    ):
        raise NotJsonError(str(invalid(error, str(place)))) from None
    try:
        return to_json(value, contents)
    except NotJsonError as refusal:
        raise with_place(refusal, str(place)) if chapter_rules.get().records_refusals else refusal from None


def with_place(error: NotJsonError, place: str) -> NotJsonError:
    rules = chapter_rules.get()
    remedy = "; convert it, or give it a pydantic serializer" if rules.records_refusals else ""
    return NotJsonError(f"{place}: {error}{remedy}") if rules.names_refused_value else error


def has_zero_byte(value: Any, plain: Any) -> bool:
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
