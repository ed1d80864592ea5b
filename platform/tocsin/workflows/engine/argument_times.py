"""Times in the JSON text of a call's arguments. Pure."""

from __future__ import annotations

import re
from datetime import UTC, datetime

from tocsin.clock import to_micros

# ISO 8601, or Unix seconds with a fraction.
_TIME = re.compile(
    r"\d{4}-\d\d-\d\d[T ]\d\d:\d\d:\d\d(?:\.\d{1,6})?(?:Z|[+-]\d\d:\d\d)?|(?<![\d.])\d{10}\.\d{1,6}(?!\d)"
)


def split_times(text: str) -> tuple[str, list[int]]:
    """Return the text with NUL in place of each time, and these times in microseconds."""
    times: list[int] = []

    def cut_out(match: re.Match[str]) -> str:
        try:
            times.append(_micros(match[0]))
        except (ValueError, OverflowError):  # digits that are not a date
            return match[0]
        return "\0"

    return _TIME.sub(cut_out, text), times


def _micros(text: str) -> int:
    if "-" not in text:
        return round(float(text) * 1_000_000)
    time = datetime.fromisoformat(text)
    return to_micros(time if time.tzinfo else time.replace(tzinfo=UTC))
