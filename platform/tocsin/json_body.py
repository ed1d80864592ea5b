"""Strict JSON decoding for request bodies (RFC 8259).

Rejected with a reason: invalid UTF-8 or syntax, duplicate keys (the last one would silently win), NaN,
Infinity and numbers that overflow to infinity, nesting beyond MAX_DEPTH, NUL characters (PostgreSQL cannot store
them) and lone surrogates (they are not valid text).
"""

from __future__ import annotations

import json
import math
import re
from typing import Any

from tocsin.errors import JsonError

DEFAULT_LIMIT = 1_048_576  # bytes, unless TOCSIN_BODY_LIMIT is set
VALUE_LIMIT = 16 * DEFAULT_LIMIT  # the same for a body with the arguments or the result of a workflow's call
MAX_DEPTH = 64
_MAX_DIGITS = 300  # of an integer
_FORBIDDEN = re.compile("[\x00\ud800-\udfff]")


def loads(raw: bytes, *, has_items: bool = False) -> Any:
    """Decode a JSON body; with `has_items` the caller must `check` each item. Raises JsonError."""
    try:
        text = raw.decode("utf-8")
    except UnicodeDecodeError as error:
        raise JsonError(f"the body is not UTF-8 (byte {error.start})") from None
    try:
        value = json.loads(
            text, object_pairs_hook=_object, parse_constant=_constant, parse_float=_float, parse_int=_int
        )
    except json.JSONDecodeError as error:
        raise JsonError(f"{error.msg} at line {error.lineno}, column {error.colno}") from None
    except RecursionError:
        raise JsonError(f"the body is nested more than {MAX_DEPTH} levels deep") from None
    is_list = has_items and isinstance(value, dict) and isinstance(value.get("items"), list)
    check(value | {"items": None} if is_list else value, has_escapes="\\u" in text)
    return value


def canonical(value: Any) -> bytes:
    """Encode equal values identically, for fingerprints."""
    return json.dumps(value, sort_keys=True, separators=(",", ":"), ensure_ascii=True).encode()


def _object(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    result = dict(pairs)
    if len(result) < len(pairs):
        seen: set[str] = set()
        duplicate = next(key for key, _ in pairs if key in seen or seen.add(key))  # type: ignore[func-returns-value]
        name = duplicate[:80].encode("utf-8", "replace").decode()
        raise JsonError(f"duplicate key {name!r} in an object", fix="remove one of the two")
    return result


def _constant(name: str) -> Any:
    raise JsonError(f"{name} is not valid JSON")


def _float(text: str) -> float:
    number = float(text)
    if math.isinf(number):
        raise JsonError(f"the number {text[:40]} is too large")
    return number


def _int(text: str) -> int:
    if len(text) > _MAX_DIGITS:
        raise JsonError(f"a number has more than {_MAX_DIGITS} digits")
    return int(text)


def check(value: Any, *, has_escapes: bool = True) -> None:
    """Check the nesting depth without recursion, and the strings: only an escape can give a forbidden character."""
    level = [value]
    for _ in range(MAX_DEPTH):
        next_level: list[Any] = []
        for item in level:
            if type(item) is dict:
                next_level += item.values()
                if has_escapes:
                    check_text("".join(item))
            elif type(item) is list:
                next_level += item
            elif has_escapes and type(item) is str:
                check_text(item)
        if not next_level:
            return
        level = next_level
    raise JsonError(f"the body is nested more than {MAX_DEPTH} levels deep")


def check_text(text: str) -> None:
    """Raise JsonError for text that PostgreSQL cannot store."""
    match = _FORBIDDEN.search(text)
    if match:
        character = "the character U+0000" if match[0] == "\x00" else "half of a surrogate pair"
        raise JsonError(f"a string contains {character}", fix="remove it from the string")
