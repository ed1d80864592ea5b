"""systemd's OnCalendar and plain clock times: `Mon..Fri 07:30`, `*-*-01 00:00`, `*:0/15`, `7:00`.

There both weekday and date must match: `dayMatch: all`. Fractions of a second are not translated.
"""

from __future__ import annotations

import re

from tocsin.schedules.dialects import spelling
from tocsin.schedules.dialects.spelling import Meaning
from tocsin.schedules.foreign_items import without_large_step

WORDS = {
    "minutely": "* * * * *",
    "hourly": "@hourly",
    "daily": "@daily",
    "weekly": "0 0 * * 1",
    "monthly": "@monthly",
    "quarterly": "0 0 1 1,4,7,10 *",
    "semiannually": "0 0 1 1,7 *",
    "yearly": "@yearly",
    "annually": "@yearly",
}
_DAY = r"(?:mon|tue|wed|thu|fri|sat|sun)[a-z]*"
_VALUE = r"[0-9*/,.]+"
_FROM_LAST = re.compile(r"([0-9]{1,2})(?:\.\.([0-9]{1,2}))?(?:/(0?[1-9][0-9]?))?")
_CALENDAR = re.compile(
    rf"(?:({_DAY}(?:(?:\.\.|,|-){_DAY})*),?(?:[ ]+|$))?"
    rf"(?:(?:({_VALUE})-)?({_VALUE})(-|~)({_VALUE})(?:[ ]+|$))?"
    rf"(?:({_VALUE}):({_VALUE})(?::({_VALUE}))?)?"
    r"(?:[ ]*(?<![^ ])([A-Za-z]+(?:/[A-Za-z_]+)*))?",
    re.I,
)


def calendar(text: str) -> Meaning | None:
    """Return the equivalent schedule of tocsin, or None when five or six fields cannot express it."""
    if text.lower() in WORDS:
        return Meaning(WORDS[text.lower()])
    keys = {name: str(value) for name, value in (keys_of(text) or {}).items()}
    return spelling.cron(keys.pop("cron"), **keys) if keys and "years" not in keys else None


def keys_of(text: str) -> dict[str, object] | None:
    """Return the schedule's keys, and `years` if it is limited to some; None if it cannot be expressed."""
    word, _, word_zone = text.partition(" ")
    if word.lower() in WORDS:
        return {"cron": WORDS[word.lower()]} | ({"timeZone": word_zone.strip()} if word_zone else {})
    match = _CALENDAR.fullmatch(text)
    if match is None or not text:
        return None
    days, year, month, end, day, hour, minute, second, zone = match.groups()
    if days is None and day is None and hour is None:
        return None
    day_text = _field(day or "*", 1, 31) if end != "~" else _from_last(day)
    if day_text is None:
        return None
    fields = [
        _field(minute or "0", 0, 59),
        _field(hour or "0", 0, 23),
        day_text,
        _field(month or "*", 1, 12),
        _days(days),
    ]
    if (seconds := _field(second or "0", 0, 59)) != "0":
        if seconds.isdigit() and fields[0].isdigit() and fields[1:] == ["*"] * 4:
            fields[1] = "*/1"  # otherwise, it is refused as five fields with one star too many
        fields.insert(0, "*/1" if seconds == "*" else seconds)
    keys: dict[str, object] = {"cron": " ".join(fields)}
    if days and fields[-3][0] != "*":
        keys["dayMatch"] = "all"
    if zone:
        keys["timeZone"] = zone
    if year not in (None, "*"):
        keys["years"] = str(year).replace("..", "-")
    return keys


def _from_last(text: str) -> str | None:
    """Return `~01`, which is the last day, as `L`, and `~01..03` or `~03/1` as `L,L-1,L-2`; None if invalid."""
    if text == "*":
        return text
    numbers: list[int] = []
    for item in text.split(","):
        if (match := _FROM_LAST.fullmatch(item)) is None:
            return None
        first = int(match[1])
        step = int(match[3] or 1)
        if match[3] and not match[2]:
            numbers += reversed(range(first, 0, -step))  # the step counts towards the end of the month
        else:
            numbers += range(first, int(match[2] or first) + 1, step)
    if not numbers or not 1 <= min(numbers) <= max(numbers) <= 31:
        return None
    return ",".join("L" if number == 1 else f"L-{number - 1}" for number in numbers)


def _days(text: str | None) -> str:
    if text is None:
        return "*"
    names = re.sub(r"[a-z]+", lambda word: word[0][:3].lower(), text, flags=re.I)
    return re.sub(r"(?<!sun)-sun", "-7", names.replace("..", "-"))  # the week of systemd ends on Sunday


def _field(text: str, low: int, high: int) -> str:
    """Convert `00`, `1..7`, `0/15`, `5/15`, `*/2`, and lists of them."""
    items = []
    for item in text.split(","):
        plain = re.sub(r"(?<![0-9])0+(?=[0-9])", "", item).replace("..", "-")
        start, _, step = plain.partition("/")
        if step.isdigit() and start.isdigit():
            ends = int(start) + int(step) > high
            plain = start if ends else f"*/{step}" if int(start) == low else f"{start}-{high}/{step}"
        items.append(without_large_step(plain, low, high))
    return ",".join(items)
