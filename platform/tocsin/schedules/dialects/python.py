"""Schedules from a Celery `beat_schedule`: `crontab(…)`, `timedelta(…)`, a number of seconds or a product of numbers.

Parsed as Python syntax but never executed; other names, calls and attributes are refused.
"""

from __future__ import annotations

import ast
from collections.abc import Callable
from datetime import timedelta

from tocsin.schedules.dialects import spelling
from tocsin.schedules.dialects.spelling import Meaning
from tocsin.schedules.values import duration_text

_CRONTAB = ("minute", "hour", "day_of_week", "day_of_month", "month_of_year")
_TIMEDELTA = ("days", "seconds", "microseconds", "milliseconds", "minutes", "hours", "weeks")
_UNITS = {"hours": "h", "minutes": "m", "seconds": "s"}
_MAX_LENGTH = 200
_OPERATORS: dict[type[ast.operator], Callable[[float, float], float]] = {
    ast.Add: lambda a, b: a + b,
    ast.Sub: lambda a, b: a - b,
    ast.Mult: lambda a, b: a * b,
    ast.Div: lambda a, b: a / b,
    ast.FloorDiv: lambda a, b: a // b,
}


def crontab(text: str) -> Meaning | None:
    """Return Celery's call as a schedule of tocsin, or None.

    In Celery both day fields must match: `dayMatch: all`.
    """
    arguments = _call(text, _CRONTAB)
    fields = {name: _field(node) for name, node in (arguments or {}).items()}
    if arguments is None or None in fields.values():
        return None
    day = fields.get("day_of_month") or "*"
    weekday = fields.get("day_of_week") or "*"
    field_texts = [
        fields.get("minute") or "*",
        fields.get("hour") or "*",
        day,
        fields.get("month_of_year") or "*",
        weekday,
    ]
    both = day[0] != "*" and weekday[0] != "*"
    return spelling.cron(" ".join(field_texts), **({"dayMatch": "all"} if both else {}))


def interval(text: str) -> Meaning | None:
    """Return `timedelta(…)` or a number of seconds as `every: …`, in the original unit if possible."""
    arguments = _call(text, _TIMEDELTA)
    if arguments is None:
        seconds = _number(text)
        whole = text.isascii() and text.isdigit()
        return None if seconds is None else _every({"seconds": seconds}, f"{text}s" if whole else None)
    amounts = {name: _number(node) for name, node in arguments.items()}
    numbers = {name: amount for name, amount in amounts.items() if amount is not None}
    (name, node), *remaining = [*arguments.items(), ("", None)]
    plain = (
        isinstance(node, ast.Constant)
        and isinstance(node.value, int)
        and name in _UNITS
        and len(remaining) == 1
    )
    return (
        _every(numbers, f"{numbers[name]}{_UNITS[name]}" if plain else None)
        if len(numbers) == len(amounts)
        else None
    )


def _every(amounts: dict[str, float], text: str | None) -> Meaning | None:
    try:
        return spelling.every(text or duration_text(timedelta(**amounts)))
    except OverflowError, ValueError:
        return None


def _call(text: str, names: tuple[str, ...]) -> dict[str, ast.expr] | None:
    """Return the arguments of a call by name, including positional ones. None if it is another call."""
    node = _expression(text)
    if not isinstance(node, ast.Call) or len(node.args) > len(names):
        return None
    arguments = dict(zip(names, node.args, strict=False))
    for keyword in node.keywords:
        if keyword.arg not in names:
            return None
        arguments[keyword.arg] = keyword.value
    return arguments


def _expression(text: str) -> ast.expr | None:
    try:
        return ast.parse(text, mode="eval").body if len(text) <= _MAX_LENGTH else None
    except SyntaxError, ValueError, RecursionError, MemoryError:
        return None


def _field(node: ast.expr) -> str | None:
    """Return a field from a number, a text or a list of numbers."""
    try:
        value = ast.literal_eval(node)
    except ValueError, TypeError, SyntaxError, RecursionError:
        return None
    if isinstance(value, list | tuple | set | frozenset):
        return ",".join(map(str, sorted(value))) if value and all(type(v) is int for v in value) else None
    text = str(value).replace(" ", "")
    return text if isinstance(value, int | str) and not isinstance(value, bool) and text else None


def _number(expression: str | ast.expr) -> float | None:
    """Return the value of numbers joined by + - * / //; None for anything else."""
    node = _expression(expression) if isinstance(expression, str) else expression
    match node:
        case ast.Constant(value=int() | float() as value) if not isinstance(value, bool):
            return value if abs(value) < 1e12 else None
        case ast.UnaryOp(op=ast.USub(), operand=operand):
            number = _number(operand)
            return None if number is None else -number
        case ast.BinOp(left=left, op=operator, right=right) if type(operator) in _OPERATORS:
            a = _number(left)
            b = _number(right)
            try:
                result = None if a is None or b is None else _OPERATORS[type(operator)](a, b)
            except ZeroDivisionError:
                return None
            return result if result is not None and abs(result) < 1e12 else None
    return None
