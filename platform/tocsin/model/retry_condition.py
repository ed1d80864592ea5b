"""Values of `retryOn` and `noRetryOn`: a status, an exit code, a class of statuses, or a reason. Pure.

The more specific condition counts: with `noRetryOn: [5xx]` and `retryOn: [503]`, a 503 is retried.
"""

from __future__ import annotations

import difflib
import re
from typing import Annotated, Any

from pydantic import BeforeValidator
from pydantic_core import PydanticCustomError

from tocsin.model.digits import ascii_digits
from tocsin.model.status import Reason

REASONS = (
    Reason.HTTP_STATUS, Reason.CONNECTION, Reason.TIMEOUT, Reason.REPORTED, Reason.TOKEN, Reason.SECRET,
    Reason.EXIT_CODE, Reason.SIGNAL, Reason.OUT_OF_MEMORY, Reason.IMAGE_MISSING, Reason.IMAGE_PULL, Reason.ENGINE,
    Reason.LEASE_EXPIRED, Reason.INTERNAL, Reason.BAD_ANSWER,
)  # fmt: skip
_STATUS = re.compile(r"[1-5][0-9]{2}")
_CLASS = re.compile(r"[1-5]xx")
_EXIT = re.compile(r"exit ([1-9]\d{0,2})")
_FIX = "use a status (503, 5xx), an exit code (exit 75) or a reason (connection, timeout)"


def _condition(value: Any) -> int | str:
    if type(value) is int and 100 <= value <= 599:
        return value
    text = ascii_digits(value).strip().lower() if isinstance(value, str) else ""
    if _STATUS.fullmatch(text):  # in quotes
        return int(text)
    exit_code = _EXIT.fullmatch(text)
    if text in REASONS or _CLASS.fullmatch(text) or (exit_code and int(exit_code[1]) <= 255):
        return text
    near = difflib.get_close_matches(text, REASONS, n=1)
    shown = str(value)[:80] if isinstance(value, (int, str)) else "this"
    raise PydanticCustomError(
        "retry_condition",
        "{value} is not a known cause of failure",
        {"value": f"`{shown}`", "fix": f"write {near[0]}" if near else _FIX},
    )


Condition = Annotated[int | str, BeforeValidator(_condition)]


def exactness(condition: int | str, reason: Reason, status: int | None, exit_code: int | None) -> int:
    """Return how specifically a condition matches a failure.

    3: a number, 2: a class of statuses, 1: a reason, 0: no match.
    """
    if status is not None and reason is Reason.HTTP_STATUS:
        if condition == status:
            return 3
        if condition == f"{status // 100}xx":
            return 2
    if exit_code is not None and condition == f"exit {exit_code}":
        return 3
    return 1 if condition == str(reason) else 0
