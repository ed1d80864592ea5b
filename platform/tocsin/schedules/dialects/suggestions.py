"""Texts, aliases and crontab lines of other schedulers, refused with the equivalent schedule as the correction."""

from __future__ import annotations

import difflib
import re
from collections.abc import Callable

from tocsin.errors import ScheduleError
from tocsin.schedules.corrections import Correctable, fully_corrected
from tocsin.schedules.cron import ALIASES, parse_cron, plain_text
from tocsin.schedules.dialects import python, quartz, spelling, systemd
from tocsin.schedules.dialects.spelling import Meaning
from tocsin.schedules.kinds import MONTHS, WEEKDAYS
from tocsin.schedules.values import meant_duration
from tocsin.schedules.zones import zone_names

_SUNDAY = "count weekdays from 0 = Sunday, or use names such as `mon`"
_ZONED = re.compile(r"(?:CRON_)?TZ=(\S+)\s+(.+)", re.S)
_ARITHMETIC = re.compile(r"[0-9.]+|[(0-9][0-9 ).]*[*+/(-][0-9 +*/().-]*(?<=[0-9)])", re.S)
_AS_EVERY = "write the interval as `every`, in hours, minutes and seconds"
_COMMENT = re.compile(r"([^#]*(?:#[0-9][^#]*)*?)(?<![ \t])[ \t]++#.*", re.S)
_NAMES = "|".join((*MONTHS, *WEEKDAYS))
_FIELD = re.compile(rf"[0-9*?/,#LWHR()-]+|(?:[0-9*/,#-]|{_NAMES})+L?", re.I)
_Translate = Callable[[str], Meaning | None]


def check(text: str, both_days: bool = False) -> None:
    """Raise ScheduleError for an invalid expression, with its equivalent if it belongs to another scheduler."""
    try:
        text = plain_text(text)
        _refuse_rest_of_line(text)
        if not text.startswith("@"):
            _refuse_foreign_text(text)
        elif text not in ALIASES:
            _refuse_alias(text)
        parse_cron(text, both_days)
    except Correctable as error:
        raise fully_corrected(error, lambda instead: check(instead, both_days)) from None


def _zone_first(text: str) -> Meaning | None:
    match = _ZONED.fullmatch(text)
    return spelling.cron(match[2], check, timeZone=match[1]) if match else None


# (pattern for the whole text, code, description, translation, fix without a translation); the first match counts.
_TEXTS: tuple[tuple[re.Pattern[str], str, str, _Translate, str], ...] = (
    (
        re.compile(r"(CRON_)?TZ=\S*.*", re.S),
        "cron_zone",
        "the expression contains the time zone",
        _zone_first,
        "move the zone to `timeZone` and keep the five fields",
    ),
    (
        re.compile(r"rate\(.*", re.S),
        "cron_dialect",
        "this is an EventBridge rate",
        quartz.rate,
        _AS_EVERY,
    ),
    (
        re.compile(r"cron\(.*", re.S),
        "cron_dialect",
        "this is an EventBridge cron call",
        quartz.eventbridge,
        f"write its first five fields with `*` for `?`, and {_SUNDAY}; a year becomes `start` and `end`",
    ),
    (
        re.compile(r"crontab\(.*", re.S),
        "cron_dialect",
        "this is a Celery crontab call",
        python.crontab,
        "write its minute, hour, day_of_month, month_of_year and day_of_week as five fields",
    ),
    (
        re.compile(r"(datetime\.)?timedelta\(.*", re.S),
        "cron_dialect",
        "this is a Python timedelta",
        lambda text: python.interval(text.removeprefix("datetime.")),
        _AS_EVERY,
    ),
    (
        re.compile(r"solar\(.*", re.S),
        "cron_dialect",
        "this is a Celery solar schedule; sun events are not supported",
        lambda _: None,
        "write a fixed local time as five fields",
    ),
    (
        re.compile(r"at\(.*", re.S),
        "cron_dialect",
        "this is an EventBridge at call",
        lambda text: spelling.at(text.removeprefix("at(").removesuffix(")")),
        "write `at` and a time such as `2026-03-08T02:30:00Z`",
    ),
    (
        re.compile(r"[0-9]{4}-[0-9]{2}-[0-9]{2}([tT ][0-9]{2}:[0-9]{2}.*)?", re.S),
        "cron_dialect",
        "this is a time, not an expression",
        lambda text: spelling.at(text if len(text) > len("2026-03-08") else f"{text}T00:00"),
        "write `at` and a time such as `2026-03-08T02:30:00Z`",
    ),
    (
        re.compile(r"OnCalendar *=.*", re.I | re.S),
        "cron_dialect",
        "this is a line of a systemd timer",
        lambda text: systemd.calendar(text.partition("=")[2].strip()),
        "write minute, hour, day-of-month, month and day-of-week as five fields",
    ),
    (
        re.compile("|".join(systemd.WORDS), re.I),
        "cron_dialect",
        "this is a systemd calendar word",
        systemd.calendar,
        "",
    ),
    (
        re.compile(r".*(\.\.|[0-9*]:[0-9*]).*", re.S),
        "cron_dialect",
        "this looks like a systemd OnCalendar or clock time",
        systemd.calendar,
        "write minute, hour, day-of-month, month and day-of-week as five fields",
    ),
    (
        _ARITHMETIC,
        "cron_dialect",
        "this is a number, not a schedule",
        python.interval,
        _AS_EVERY,
    ),
)
_ALIASES = {
    "@quarterly": ("0 0 1 1,4,7,10 *", ""),
    "@fortnightly": ("every: 336h", " with an `anchor`"),
    "@biweekly": ("every: 336h", " with an `anchor`"),
}
_NO_ALIASES = {
    "@reboot": "remove the schedule and start the job manually or by API: there is no machine that boots",
    "@once": "remove the schedule to start the job manually, or write `at` with a time",
    **dict.fromkeys(("@sunrise", "@sunset"), "write a fixed time: events of the sun are not supported"),
}


def _refuse_rest_of_line(text: str) -> None:
    """Raise Correctable for text after the fields; the correction leaves it out."""
    if comment := _COMMENT.fullmatch(text):
        raise _rest("there is a comment after the expression", comment[1], "; use `description` for it")
    parts = text.split()
    count = 1 if text.startswith("@") else 5
    if len(parts) <= count:
        return
    zone = {name.lower(): name for name in zone_names()}.get(parts[-1].lower()) if len(parts) < 8 else None
    if zone and (translated := spelling.cron(" ".join(parts[:-1]), check, timeZone=zone)):
        raise _rest(
            f"there is a time zone `{parts[-1]}` after the expression", translated.text, translated.note
        )
    bounds = quartz.year_bounds(parts[-1]) if len(parts) == count + 1 else None
    if bounds and (translated := spelling.cron(" ".join(parts[:-1]), check, **bounds)):
        raise _rest(f"there is a year `{parts[-1]}` after the expression", translated.text, translated.note)
    command = " ".join(parts[count:])[:40]
    foreign = count == 1 or not _FIELD.fullmatch(parts[count])
    if foreign and (translated := spelling.cron(" ".join(parts[:count]), check)):
        raise _rest(
            f"there is text after the expression: `{command}`",
            translated.text,
            "; the command belongs to `task`",
        )


def _rest(detail: str, instead: str, note: str) -> Correctable:
    return Correctable(code="cron_line", field="cron", detail=detail, instead=instead, note=note)


def _refuse_foreign_text(text: str) -> None:
    """Raise ScheduleError if `text` as a whole belongs to another scheduler; otherwise do nothing."""
    if text[0] in "\"'`" or text[-1] in "\"'`":
        raise Correctable(
            code="cron_field_syntax",
            field="cron",
            detail="there are quotes inside the expression",
            instead=text.strip("\"'` \t"),
            note=" without the quotes, which come from the original file or variable",
        )
    if re.match(r"(?i)(RRULE|DTSTART)[:;]|FREQ=", text):
        raise ScheduleError(
            code="cron_dialect",
            field="cron",
            detail="recurrence rules of iCalendar are not supported",
            fix="write a cron expression; `L`, `W`, `#`, `any` and `except` cover most rules",
        )
    fields = text.split()
    for pattern, code, detail, translate, otherwise in _TEXTS:
        # Plain fields can look like arithmetic (`0 0 1 * 5`), but there numbers never follow each other directly.
        plain = len(fields) in (5, 6, 7) or re.search("[0-9] +[0-9]", text)
        if pattern.fullmatch(text) and not (pattern is _ARITHMETIC and plain):
            _refuse(code, detail, translate(text), otherwise)
    if len(fields) == 7 or (len(fields) == 6 and "?" in fields):
        detail = (
            "seven fields: a year field is not supported"
            if len(fields) == 7
            else "`?` means any day in Quartz"
        )
        otherwise = f"write `*` for `?`, and {_SUNDAY}; a year becomes `start` and `end`"
        _refuse(
            "cron_fields" if len(fields) == 7 else "cron_dialect", detail, quartz.quartz(fields), otherwise
        )

    if len(fields) == 5 and "?" in fields and (days := quartz.without_seconds(fields)):
        _refuse("cron_dialect", "`?` means any day in Quartz", days, "")

    if len(fields) < 5 and (corrected := meant_duration(text)):
        _refuse("cron_dialect", "this is a duration, not a schedule", spelling.every(corrected), _AS_EVERY)


def _refuse(code: str, detail: str, meaning: Meaning | None, fix: str) -> None:
    if meaning is None:
        raise ScheduleError(code=code, field="cron", detail=detail, fix=fix)
    raise Correctable(code=code, field="cron", detail=detail, instead=meaning.text, note=meaning.note)


def _refuse_alias(text: str) -> None:
    """Raise ScheduleError for an unknown alias."""
    lower = text.lower()
    instead = ""
    note = ""
    fix = f"write five fields, or one of {', '.join(ALIASES)}"
    if lower.startswith("@every"):
        corrected = meant_duration(lower.removeprefix("@every").strip())
        instead = f"every: {corrected}" if corrected else ""
        fix = _AS_EVERY
    elif lower in _NO_ALIASES:
        fix = _NO_ALIASES[lower]
    elif lower in _ALIASES:
        instead, note = _ALIASES[lower]
    elif lower in ALIASES:
        instead = lower
        note = " in lower case"
    elif similar := difflib.get_close_matches(lower, ALIASES, n=1, cutoff=0.8):
        instead = similar[0]
    detail = f"`{text[:30]}` is not a known alias"
    if instead:
        raise Correctable(code="cron_alias", field="cron", detail=detail, instead=instead, note=note)
    raise ScheduleError(code="cron_alias", field="cron", detail=detail, fix=fix)
