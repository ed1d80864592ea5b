"""Parts of a JSON text that decoding loses: values of repeated keys, and digits beyond a 64-bit float."""

from __future__ import annotations

import json
from collections import Counter
from decimal import Decimal, InvalidOperation
from typing import Any

from tocsin.errors import Problem

NUMBER_CHANGED = "number_changed"


def loses_digits(number: str) -> bool:
    """Return whether the number has another value after it was read as a float and written again."""
    try:
        return Decimal(number) != Decimal(repr(float(number)))
    except InvalidOperation:  # the exponent is too large even for a Decimal
        return True


def changed_number(number: str, pointer: str = "#") -> Problem:
    """Return the warning about a number that a float does not keep."""
    detail = f"the number {number[:60]} becomes {float(number)!r}"
    fix = "write it as a text in double quotes to keep its digits"
    return Problem(pointer=pointer, code=NUMBER_CHANGED, detail=detail, fix=fix)


def losses_in(text: str, *, keeps_digits: bool = False) -> list[Problem]:
    """Return the losses of a valid JSON text; with `keeps_digits`, only those of repeated keys."""
    losses: list[Problem] = []

    def check_keys(pairs: list[tuple[str, Any]]) -> None:
        for key, count in Counter(key for key, _ in pairs).items():
            if count > 1:
                detail = f"the key {key[:60]!r} is repeated, and only its last value counts"
                losses.append(Problem(pointer="#", code="no_effect", detail=detail, fix="write it once"))

    def check_number(number: str) -> None:
        if not keeps_digits and loses_digits(number):
            losses.append(changed_number(number))

    json.loads(text, object_pairs_hook=check_keys, parse_float=check_number)
    return losses
