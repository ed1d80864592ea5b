"""Rewriting of cron's and Kubernetes' expressions as five fields that tocsin accepts, with the same times. Pure."""

from __future__ import annotations

import re

from tocsin.errors import ScheduleError
from tocsin.schedules.cron import ALIASES, parse_cron, plain_text
from tocsin.schedules.fields import parse_field
from tocsin.schedules.kinds import DAY_OF_MONTH, DAY_OF_WEEK, FIVE_FIELDS, FieldKind
from tocsin_cli.importing.conversion import EntryError

_ITEM = re.compile(r"(?P<range>[*?]|(?P<first>[0-9]+|[a-z]{3,})(?P<last>-\w+)?)(?P<step>/[0-9]+)?")


def rewrite(expression: str, *, is_kubernetes: bool = False) -> str | None:
    """Return the expression for a job, or None if it never fires. Raises EntryError."""
    try:
        text = plain_text(expression)
        if text in ALIASES:
            return text
        if len(text.split()) != len(FIVE_FIELDS):
            raise EntryError(f"the schedule `{text[:60]}` is neither five fields nor an alias such as @daily")
        fields = {
            kind: _with_ranges(kind, field) for kind, field in zip(FIVE_FIELDS, text.split(), strict=True)
        }
        days = (DAY_OF_MONTH, DAY_OF_WEEK)
        if is_kubernetes:
            fields |= {kind: "*" for kind in days if {"*", "*/1"} & set(fields[kind].split(","))}
        has_both_days = all(fields[kind] != "*" for kind in days)
        for kind, field in fields.items():
            if kind in days and has_both_days and field.startswith("*"):
                if not is_kubernetes:
                    continue  # the star makes both day fields match
                # Kubernetes combines `*/2` and the other day field with OR, which tocsin does without the star.
                fields[kind] = f"{kind.low}-{kind.star_high}{field[1:]}"
            values = parse_field(kind, fields[kind], sole=False).values()
            if "/" in field and len(values) == 1:
                fields[kind] = str(values[0])
        rewritten = " ".join(fields.values())
        parse_cron(rewritten)
    except ScheduleError as error:
        if error.code == "cron_never_fires":
            return None
        raise EntryError(f"the schedule is not valid: {error.detail}; {error.fix}") from None
    return rewritten


def _with_ranges(kind: FieldKind, field: str) -> str:
    """Return the field with `*` for `?`, and `5-59/15` for `5/15`. Refuses `L`, `W` and `#`, as the sources do."""
    items = []
    for item in field.split(","):
        match = _ITEM.fullmatch(item.lower())
        if match is None or (kind is DAY_OF_WEEK and re.fullmatch("[a-z]{3}l", item.lower())):
            raise EntryError(f"the schedule is not valid: `{item[:40]}` is not a value, range or step")
        end = f"-{kind.star_high}" if match["first"] and match["step"] and not match["last"] else ""
        items.append(match["range"].replace("?", "*") + end + (match["step"] or ""))
    return ",".join(items)
