"""Quartz expressions of six or seven fields, and EventBridge's `cron(…)` and `rate(…)`.

Both count weekdays from 1 = Sunday, so numbers are replaced by names; a final year field becomes `start` and `end`.
"""

from __future__ import annotations

import re

from tocsin.schedules.dialects import spelling
from tocsin.schedules.dialects.spelling import Meaning
from tocsin.schedules.kinds import WEEKDAYS

_YEAR = re.compile(r"(19[789][0-9]|20[0-9]{2})(?:-(20[0-9]{2}))?")
_NUMBER = re.compile(r"(?<![0-9#/])([1-7])(?![0-9])")
_STARTED = re.compile(r"([0-9]+|[a-z]{3})/([0-9]+)", re.I)
_RATE = re.compile(r"rate\( *([0-9]{1,6}) +(minute|hour|day)s? *\)")


def rate(text: str) -> Meaning | None:
    """Return `rate(15 minutes)` as `every: 15m`, or None."""
    match = _RATE.fullmatch(text)
    if match is None:
        return None
    amount = int(match[1])
    unit = match[2]
    return spelling.every(f"{24 * amount}h" if unit == "day" else f"{amount}{unit[0]}")


def eventbridge(text: str) -> Meaning | None:
    """Return `cron(minute hour day month weekday year)` as a schedule of tocsin, or None."""
    field_texts = text.removeprefix("cron(").removesuffix(")").split()
    return _translated(field_texts[:5], field_texts[5]) if len(field_texts) == 6 else None


def quartz(field_texts: list[str]) -> Meaning | None:
    """Translate six or seven fields, seconds first, with `?` in one of the day fields; None if they are not that."""
    if len(field_texts) == 6 and "?" in (field_texts[2], field_texts[4]):
        return _translated(field_texts[:5], field_texts[5])  # EventBridge's order, without `cron(…)`
    if len(field_texts) in (6, 7):
        return _translated(field_texts[:6], field_texts[6] if len(field_texts) == 7 else "*")
    return None


def without_seconds(field_texts: list[str]) -> Meaning | None:
    """Translate five fields with a `?`.

    They come from Kubernetes, where it means `*`, or from Quartz without the seconds, where 1 is Sunday.
    """
    from_kubernetes = spelling.cron(" ".join(field_texts).replace("?", "*"))
    from_quartz = _translated(field_texts, "*")
    if (
        from_kubernetes is None
        or from_quartz is None
        or "0" in re.split(r"[,-]", field_texts[4])
        or not _NUMBER.search(field_texts[4])
    ):
        return from_kubernetes or from_quartz
    if re.search("[lL#]", field_texts[4]):  # Kubernetes has neither
        return Meaning(from_quartz.text, ": Quartz counts weekdays from 1 = Sunday")
    return Meaning(
        from_kubernetes.text,
        f", or `{from_quartz.text}` if it comes from Quartz, which counts from 1 = Sunday",
    )


def _translated(field_texts: list[str], year: str) -> Meaning | None:
    *front, weekday = field_texts
    lows = (0, 0, 0, 1, 1)[-len(front) :]
    front = [_steps(word, low).replace("?", "*") for word, low in zip(front, lows, strict=True)]
    if front[0] == "0" and len(field_texts) == 6:
        front = front[1:]  # seconds without effect
    bounds = {} if year in ("*", "?") else year_bounds(year)
    if bounds is None:
        return None
    return spelling.cron(" ".join([*front, _weekday(weekday)]), **bounds)


def year_bounds(text: str) -> dict[str, str] | None:
    """Return `2027` or `2027-2029` as `start` and `end`; None for anything else."""
    if (match := _YEAR.fullmatch(text)) is None:
        return None
    last = match[2] or match[1]
    return {"start": f"{match[1]}-01-01T00:00:00Z", "end": f"{last}-12-31T23:59:59Z"}


def _steps(word: str, low: int) -> str:
    """Convert `0/15`, which means "from 0 every 15" in Quartz, to `*/15`; another start needs an end."""
    return ",".join(re.sub(rf"^{low}/(?=[0-9]+$)", "*/", item) for item in word.split(","))


def _weekday(word: str) -> str:
    if word.upper() == "L":
        return "sat"
    named = _NUMBER.sub(lambda match: WEEKDAYS[int(match[1]) - 1], word.replace("?", "*"))
    return ",".join(
        f"{match[1]}-sat/{match[2]}" if (match := _STARTED.fullmatch(item)) else item
        for item in named.split(",")
    )
