"""Spellings of schedules in corrections: an expression, `every: 15m`, or a one-line mapping as in a job file."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import NamedTuple

from tocsin.errors import ScheduleError
from tocsin.schedules.corrections import Correctable
from tocsin.schedules.cron import parse_cron
from tocsin.schedules.keys import from_mapping, from_text


class Meaning(NamedTuple):
    """Translation of a text from another dialect; `note` explains differences between the two."""

    text: str
    note: str = ""


def cron(
    expression: str, check: Callable[[str, bool], object] = parse_cron, /, **more: str
) -> Meaning | None:
    """Return the expression, corrected if possible, with other keys as a mapping; None if it is not valid."""
    note = ""
    try:
        from_mapping({"cron": "@daily", **more})  # validates the other keys
        check(expression, more.get("dayMatch") == "all")
    except Correctable as error:
        if error.field == "timeZone":
            return None
        expression = error.instead
        note = error.note
    except ScheduleError:
        return None
    if not more:
        return Meaning(expression, note)
    whole = expression.startswith(("{", "every: ", "at "))
    return Meaning(beside(expression if whole else f'{{cron: "{expression}"}}', more), note)


def beside(text: str, others: Mapping[str, object]) -> str:
    """Return a corrected schedule combined with other keys as a one-line mapping; an expression stays unchanged."""
    if text.startswith("{"):
        inner = text[1:-1]
    elif text.startswith("every: "):
        inner = text
    elif text.startswith("at "):
        inner = f'at: "{text[3:]}"'
    else:
        return text
    more = [
        f'{key}: "{value}"' if ":" in str(value) else f"{key}: {value}"
        for key, value in others.items()
        if f"{key}: " not in inner
    ]
    return f"{{{', '.join([inner, *more])}}}" if more else text


def every(text: str) -> Meaning | None:
    """Return `every: 15m`; None if it is not valid."""
    try:
        from_mapping({"every": text})
    except ScheduleError:
        return None
    return Meaning(f"every: {text}")


def at(text: str) -> Meaning | None:
    """Return `at 2026-03-08T02:30:00Z`; None if it is not valid.

    A time without offset is converted to UTC, with a note.
    """
    try:
        from_text(f"at {text}")
    except Correctable as error:
        return Meaning(error.instead, error.note)
    except ScheduleError:
        return None
    return Meaning(f"at {text}")
