"""Refuse text after the fields of a crontab line: a command, a comment, or extra fields of other schedulers."""

from __future__ import annotations

import re

from tocsin.schedules.corrections import Correctable
from tocsin.schedules.dialects import quartz, spelling
from tocsin.schedules.kinds import MONTHS, WEEKDAYS
from tocsin.schedules.zones import zone_names

_COMMENT = re.compile(r"([^#]*(?:#[0-9][^#]*)*?)(?<![ \t])[ \t]++#.*", re.S)
_NAMES = "|".join((*MONTHS, *WEEKDAYS))
_FIELD = re.compile(rf"[0-9*?/,#LWHR()-]+|(?:[0-9*/,#-]|{_NAMES})+L?", re.I)


def refuse_rest_of_line(text: str) -> None:
    """Raise Correctable for text after the fields; the correction leaves it out."""
    if comment := _COMMENT.fullmatch(text):
        raise _rest("there is a comment after the expression", comment[1], "; use `description` for it")
    parts = text.split()
    count = 1 if text.startswith("@") else 5
    if len(parts) <= count:
        return
    zone = {name.lower(): name for name in zone_names()}.get(parts[-1].lower()) if len(parts) < 8 else None
    if zone and (translated := spelling.cron(" ".join(parts[:-1]), timeZone=zone)):
        raise _rest(
            f"there is a time zone `{parts[-1]}` after the expression", translated.text, translated.note
        )
    bounds = quartz.year_bounds(parts[-1]) if len(parts) == count + 1 else None
    if bounds and (translated := spelling.cron(" ".join(parts[:-1]), **bounds)):
        raise _rest(f"there is a year `{parts[-1]}` after the expression", translated.text, translated.note)
    command = " ".join(parts[count:])[:40]
    foreign = count == 1 or not _FIELD.fullmatch(parts[count])
    if foreign and (translated := spelling.cron(" ".join(parts[:count]))):
        raise _rest(
            f"there is text after the expression: `{command}`",
            translated.text,
            "; the command belongs to `task`",
        )


def _rest(detail: str, instead: str, note: str) -> Correctable:
    return Correctable(code="cron_line", field="cron", detail=detail, instead=instead, note=note)
