"""Messages for pydantic's error types: what is wrong, and the fix, instead of the library's own texts.

Errors of our own validators bring both along and are not listed here.
"""

from __future__ import annotations

from datetime import date, timedelta
from typing import Any, get_args

from pydantic_core.core_schema import ErrorType

from tocsin.schedules.values import kind_of

_WRONG_TYPE = "{kind} is not allowed here"
_DETAILS = {
    **dict.fromkeys(
        (
            "string_type",
            "int_type",
            "float_type",
            "bool_type",
            "dict_type",
            "model_type",
            "model_attributes_type",
            "tuple_type",
            "list_type",
        ),
        _WRONG_TYPE,
    ),
    **dict.fromkeys(("int_parsing", "int_parsing_size", "int_from_float"), "{value} is not a whole number"),
    **dict.fromkeys(("float_parsing", "finite_number"), "{value} is not a number that is allowed here"),
    "bool_parsing": "{value} is neither true nor false",
    **dict.fromkeys(("literal_error", "enum"), "{value} is not one of the allowed values"),
    **dict.fromkeys(("greater_than", "greater_than_equal"), "{value} is too small"),
    **dict.fromkeys(("less_than", "less_than_equal"), "{value} is too large"),
    "string_too_short": "{name} is too short",
    "string_too_long": "{name} is too long",
    "too_short": "{name} has too few entries",
    "too_long": "{name} has too many entries",
    "string_pattern_mismatch": "{value} is not a valid {name}",
    "string_unicode": "{name} contains an invalid character",
    "missing": "{name} is missing",
    "extra_forbidden": "unknown field {name}",
}
FIXES = {
    "missing": "add {name}",
    "string_type": "write a text; in YAML, put it in quotes",
    "string_unicode": "remove it, or write the text in UTF-8",
    "int_type": "write a whole number",
    "int_parsing": "write a whole number",
    "int_from_float": "write a whole number",
    "float_type": "write a number",
    "float_parsing": "write a number",
    "finite_number": "write a finite number",
    "bool_type": "write true or false",
    "bool_parsing": "write true or false",
    "dict_type": "write an object",
    "model_type": "write an object",
    "model_attributes_type": "write an object",
    "tuple_type": "write a list",
    "list_type": "write a list",
    "literal_error": "write {expected}",
    "enum": "write {expected}",
    "greater_than": "write a value greater than {gt}",
    "greater_than_equal": "write {ge} or more",
    "less_than": "write a value less than {lt}",
    "less_than_equal": "write {le} or less",
    "string_too_short": "write at least {min_length} characters",
    "string_too_long": "write at most {max_length} characters",
    "too_long": "keep at most {max_length} entries",
    "too_short": "add at least {min_length} entries",
}
_KNOWN = frozenset(get_args(ErrorType))


def detail(kind: str, message: str, name: str, value: Any) -> str:
    """Return what is wrong with the value of `name`; `message` is pydantic's, used only for our own errors."""
    if kind == "value_error":  # raised by our own validators
        return message.removeprefix("Value error, ")
    if kind == "invalid-json-value":
        return f"JSON cannot represent a {type(value).__name__}"
    if kind not in _KNOWN:
        return message
    if kind == "int_type" and isinstance(value, float):
        kind = "int_from_float"
    template = _DETAILS.get(kind, "{name} has an invalid value")
    return template.format(name=name, value=_shown(value), kind=kind_of(value))


def json_instead(value: Any) -> str:
    """Return how to write a Python value that JSON cannot represent."""
    if isinstance(value, date):
        return f'write it as a text: "{value.isoformat()}"'
    if isinstance(value, timedelta):
        return 'write it as a text, such as "20m"'
    if hasattr(value, "model_dump"):
        return 'pass its model_dump(mode="json")'
    return "write a list" if isinstance(value, set | frozenset) else "write it as a text or a number"


def _shown(value: Any) -> str:
    if isinstance(value, bool):
        return f"`{str(value).lower()}`"
    if isinstance(value, str | int | float) and value != "":
        text = str(value) if str(value).isprintable() else ascii(value)
        return f"`{text[:80]}`"
    return "an empty text" if value == "" else kind_of(value)
