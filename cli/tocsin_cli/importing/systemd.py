"""Conversion of systemd timers to `command` jobs that start the timer's service. Pure.

The service stays, so that its user, sandbox and journal stay too.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterator
from datetime import timedelta
from pathlib import PurePath
from typing import Any

from tocsin.errors import ScheduleError
from tocsin.model.imported_entry import ImportedEntry
from tocsin.schedules.dialects.translation import Dialect, translate
from tocsin.schedules.values import duration_text
from tocsin_cli.importing.conversion import (
    MAX_TIMEOUT,
    EntryError,
    Options,
    clock_change_notes,
    converted,
    jitter_of,
    name_part,
    refused,
)

Settings = dict[str, list[str]]  # the values of each key of [Unit] and [Timer]
_CAT_HEADER = re.compile(r"^# (/\S+\.timer)$", re.MULTILINE)  # written by `systemctl cat`
_OTHER_TRIGGERS = ("OnActiveSec", "OnBootSec", "OnStartupSec", "OnUnitInactiveSec")
_TRIGGERS = ("OnCalendar", "OnUnitActiveSec", *_OTHER_TRIGGERS)
_EVENTS = ("OnClockChange", "OnTimezoneChange", "WakeSystem")
_UNIT_SECONDS = {
    "us|usec": 1e-6,
    "ms|msec": 1e-3,
    "|s|sec|seconds?": 1,
    "m|min|minutes?": 60,
    "h|hr|hours?": 3600,
    "d|days?": 86_400,
    "w|weeks?": 604_800,
    "M|months?": 2_629_800,
    "y|years?": 31_557_600,
}
_SPAN_PART = re.compile(r"([0-9]{1,12}+(?:\.[0-9]++)?) *+([A-Za-z]*+) *+")
_STOP_GRACE = 100  # seconds; systemd gives a service 90 by default


def from_timers(path: str, text: str, options: Options) -> Iterator[ImportedEntry]:
    """Yield the row of a timer's file, or one for each timer in the output of `systemctl cat`."""
    _, *parts = [text] if path.endswith(".timer") else _CAT_HEADER.split(text)
    for file, unit_text in zip(parts[::2] or [path], parts[1::2] or [text], strict=True):
        notes: list[str] = []
        try:
            yield converted(
                file, _document(PurePath(file), _parse(unit_text), options, notes), notes, options
            )
        except EntryError as error:
            yield refused(file, error)


def _parse(text: str) -> Settings:
    settings: Settings = {}
    section = ""
    lines = (line.strip() for line in text.split("\n") if not line.lstrip().startswith(("#", ";")))
    for line in "\n".join(lines).replace("\\\n", " ").split("\n"):
        key, separator, value = (part.strip() for part in line.partition("="))
        if line.startswith("["):
            section = line
        elif separator and section in ("[Unit]", "[Timer]"):
            if value:
                settings.setdefault(key, []).append(value)
            else:  # an empty trigger resets the triggers of all kinds
                for name in _TRIGGERS if key in _TRIGGERS else (key,):
                    settings.pop(name, None)
    return settings


def _last(settings: Settings, key: str) -> str:
    return settings.get(key, [""])[-1]


def _is_enabled(settings: Settings, key: str) -> bool:
    return _last(settings, key).lower() in ("1", "yes", "y", "true", "t", "on")


def _document(file: PurePath, settings: Settings, options: Options, notes: list[str]) -> dict[str, Any]:
    """Return the job of a timer, and add the differences to `notes`. Raises EntryError."""
    unit = shlex.quote(_unit(file, settings))
    schedule = _schedule(settings, options.zone, notes)
    notes += clock_change_notes(schedule, "systemd leaves out a skipped time", options.now)
    ignored_keys = [
        key for key in settings if key in _OTHER_TRIGGERS or key.startswith(("Condition", "Assert"))
    ]
    if ignored_keys := ignored_keys + [key for key in _EVENTS if _is_enabled(settings, key)]:
        notes.append(f"left out: {', '.join(ignored_keys)}")
    # In the background, because a shell runs a trap only after its foreground command.
    script = f"stop() {{ systemctl stop {unit}; exit 143; }}; trap stop TERM; systemctl start --wait {unit} & wait $!"
    return {
        "name": f"{options.pool}.{name_part(file.stem)}",
        "description": _last(settings, "Description")[:2000],
        "schedule": schedule,
        "task": {"command": {"script": script, "user": "root", "stopGraceSec": _STOP_GRACE}},
        "timeoutSec": MAX_TIMEOUT,
        "retryPolicy": {"maxAttempts": 1},
        "concurrency": "queue_one",
        "catchUp": "latest" if _is_enabled(settings, "Persistent") else "none",
    }


def _unit(file: PurePath, settings: Settings) -> str:
    """Return the unit that the timer starts. Raises EntryError."""
    if str(file) == "-":
        raise EntryError(
            "stdin does not name the timer: pass --from NAME.timer, or pipe `systemctl cat NAME.timer`"
        )
    if file.suffix != ".timer":
        raise EntryError("this is not a timer: pass NAME.timer, or the output of `systemctl cat NAME.timer`")
    if "/systemd/user/" in str(file):
        raise EntryError("this timer belongs to a user's systemd, but the job would start a system service")
    prefix, at_sign, instance = file.stem.partition("@")
    if at_sign and not instance:
        raise EntryError("this is a template: pass its instance in /etc/systemd/system/timers.target.wants")
    unit = _last(settings, "Unit") or f"{file.stem}.service"
    unit = unit.replace("%i", instance).replace("%p", prefix).replace("%N", file.stem)
    if not re.fullmatch(r"\w[\w:.@\\-]*", unit):
        raise EntryError(f"`{unit[:80]}` is not a plain unit name: write it out in Unit=")
    return unit


def _schedule(settings: Settings, host_zone: str, notes: list[str]) -> dict[str, Any]:
    calendars = [" ".join(calendar.split()) for calendar in settings.get("OnCalendar", [])]
    intervals = [
        duration_text(timedelta(seconds=_seconds(span))) for span in settings.get("OnUnitActiveSec", [])
    ]
    if not calendars and not intervals:
        raise EntryError("the timer has neither OnCalendar nor OnUnitActiveSec: leave it in systemd")
    if intervals:
        notes.append("OnUnitActiveSec becomes `every`, which counts from 1970 and not from the last start")
    translations = [_translate(calendar, host_zone) for calendar in calendars]
    expressions = [keys.pop("cron") for keys in translations] + [
        f"every {interval}" for interval in intervals
    ]
    if len({(keys["timeZone"], keys.get("start"), keys.get("end")) for keys in translations}) > 1:
        raise EntryError("its OnCalendar lines have different time zones or years: write a timer for each")
    schedule: dict[str, Any] = {"timeZone": host_zone} | {
        key: value for keys in translations for key, value in keys.items()
    }
    if len(expressions) > 1:
        schedule["any"] = expressions
    else:
        schedule |= {"cron": expressions[0]} if calendars else {"every": intervals[0]}
    delay = _seconds(_last(settings, "RandomizedDelaySec") or "0")
    return schedule | jitter_of(delay, "RandomizedDelaySec", notes)


def _translate(calendar: str, host_zone: str) -> dict[str, Any]:
    try:
        return {"timeZone": host_zone} | translate(Dialect.SYSTEMD, [calendar], zone=host_zone, job="")
    except ScheduleError as error:
        raise EntryError(f"OnCalendar={calendar[:60]}: {error.detail}; {error.fix}") from None


def _seconds(span: str) -> int:
    """Return the whole seconds of a time span such as `1h 30min`. Raises EntryError."""
    parts = _SPAN_PART.findall(span)
    terms = [
        float(number) * seconds
        for number, unit in parts
        for names, seconds in _UNIT_SECONDS.items()
        if re.fullmatch(names, unit)
    ]
    if _SPAN_PART.sub("", span) or len(terms) != len(parts) or sum(terms) > timedelta.max.days:
        raise EntryError(f"`{span[:40]}` is not a valid time span: write one such as 90s or 1h 30min")
    return round(sum(terms))
