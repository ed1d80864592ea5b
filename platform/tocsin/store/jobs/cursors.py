"""Cursors: the position at which a list continues, opaque to the caller.

A cursor is base64url of the last key and a checksum over the key and the filters, so a damaged cursor, or one used
with other filters, is refused instead of returning a wrong page. The checksum detects mistakes, not forgery: a forged
cursor returns nothing that the list itself would not return. A cursor does not expire, because it is a position in an
order and not a snapshot. Unset filters are not part of the checksum, so adding a new filter keeps existing cursors
valid.
"""

from __future__ import annotations

import base64
import binascii
import hashlib
import json
from collections.abc import Mapping

from tocsin.errors import TocsinError
from tocsin.store import earlier_releases

_SUM = 8
_MAX_LENGTH = 512


class BadCursorError(TocsinError):
    """Text that is not a cursor of this list."""

    code = "bad_cursor"


def encode(key: str, filters: Mapping[str, object]) -> str:
    """Return the cursor that continues after the item with this key."""
    return base64.urlsafe_b64encode(_sum(key, _set(filters)) + key.encode()).rstrip(b"=").decode()


def decode(cursor: str, filters: Mapping[str, object]) -> str:
    """Return the key in a cursor. Raises BadCursorError."""
    try:
        if len(cursor) > _MAX_LENGTH:
            raise ValueError
        raw = base64.urlsafe_b64decode(cursor.encode("ascii") + b"=" * (-len(cursor) % 4))
        key = raw[_SUM:].decode()
    except ValueError, binascii.Error:
        raise BadCursorError("this is not a valid cursor") from None
    in_use = _set(filters)
    if raw[:_SUM] not in {
        _sum(key, form) for form in (in_use, *earlier_releases.cursor_filters(filters, in_use))
    }:
        raise BadCursorError("this cursor belongs to a list with other filters, or is damaged")
    return key


def _set(filters: Mapping[str, object]) -> dict[str, object]:
    return {name: value for name, value in filters.items() if value not in (None, [], "")}


def _sum(key: str, filters: Mapping[str, object]) -> bytes:
    text = json.dumps([key, sorted(filters.items())], default=str)
    return hashlib.blake2b(text.encode(), digest_size=_SUM).digest()
