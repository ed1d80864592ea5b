"""Errors with a correction, so that the fix can be copied as it is.

The innermost part with an error offers a replacement for itself; each enclosing part inserts it into the original
text (`within`), until the fix contains the whole expression.
"""

from __future__ import annotations

import unicodedata
from collections.abc import Callable

from tocsin.errors import ScheduleError

_PLAIN = dict.fromkeys(map(ord, "‐‑‒–—―−"), "-") | dict.fromkeys(map(ord, "“”„«»‘’‚"), '"')


class Correctable(ScheduleError):
    """Schedule error with a correction: `instead` replaces the invalid text; `note` is appended to the fix."""

    def __init__(self, *, code: str, field: str, detail: str, instead: str, note: str = "") -> None:
        super().__init__(code=code, field=field, detail=detail, fix=f"write `{instead}`{note}")
        self.instead = instead
        self.note = note

    def within(self, instead: str, field: str = "") -> Correctable:
        """Return the same error with a correction for a larger part, which may be another field."""
        return Correctable(
            code=self.code, field=field or self.field, detail=self.detail, instead=instead, note=self.note
        )


def in_ascii(text: str) -> str:
    """Replace other digits, hyphens, quotes, spaces and line ends by ASCII; other characters stay."""
    plain = "".join(
        str(unicodedata.decimal(char)) if char.isdecimal() else " " if char.isspace() else char
        for char in unicodedata.normalize("NFKC", text).translate(_PLAIN)
    )
    return plain.strip()


def fully_corrected(error: Correctable, check: Callable[[str], object]) -> Correctable:
    """Return the error with a correction that also repairs the further errors that `check` finds in it."""
    try:
        if not error.instead.startswith(("every", "{")):
            check(error.instead)
    except Correctable as further:
        return error.within(further.instead)
    except ScheduleError:
        pass
    return error
