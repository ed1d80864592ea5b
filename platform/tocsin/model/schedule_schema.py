"""JSON schema of a schedule, for the OpenAPI document and editors (a subset compatible with draft 7)."""

from __future__ import annotations

from typing import Any

from tocsin.schedules.dialects.translation import Dialect

_COMMON: dict[str, Any] = {
    "timeZone": {"type": ["string", "null"], "description": "IANA time zone.", "examples": ["Europe/Berlin"]},
    "start": {
        "type": ["string", "null"],
        "description": "First possible time, or a date for the first day.",
        "examples": ["2026-03-08T02:30:00Z", "2026-03-08"],
    },
    "end": {"type": ["string", "null"], "description": "Last possible time, or a date for the last day."},
    "jitter": {
        "type": ["string", "null"],
        "description": "Maximum random delay of the start, such as 30s; constant for a job and scheduled time.",
    },
    "jitterSec": {"type": ["number", "null"], "minimum": 0},
    "gap": {
        "enum": ["next_valid", "skip", None],
        "description": "Local times that do not exist: run at the next valid minute, or skip.",
    },
    "fold": {
        "enum": ["first", "both", None],
        "description": "Local times that occur twice: run once, or both times.",
    },
}
_TEXTS: dict[str, Any] = {"anyOf": [{"type": "string"}, {"type": "array", "items": {"type": "string"}}]}
_EXCEPT: dict[str, Any] = {
    "type": ["object", "null"],
    "description": "Days and times at which the job does not run, in the time zone of the schedule.",
    "additionalProperties": False,
    "properties": {
        "weekdays": {**_TEXTS, "examples": [["sat", "sun"]]},
        "holidays": {
            "anyOf": [*_TEXTS["anyOf"], {"type": "null"}],
            "description": "Calendars of public holidays: each a country, a country and a region, or a market.",
            "examples": ["DE-BY", ["US", "GB-ENG"]],
        },
        "dates": {**_TEXTS, "examples": [["12-24", "2026-12-27..2026-12-31"]]},
        "shift": {
            "enum": ["previous", "next", None],
            "description": "Run on the nearest allowed day before or after instead; default: skip.",
        },
    },
}
_DIALECT: dict[str, Any] = {
    "enum": [str(dialect) for dialect in Dialect],
    "description": "Scheduler whose syntax the expression has; it is translated when it is stored.",
}
_DAY_MATCH: dict[str, Any] = {
    "enum": ["cron", "all"],
    "description": "Day of month and day of week: combined as in crontab, or both must match.",
}


def _kind(key: str, schema: dict[str, Any], **more: Any) -> dict[str, Any]:
    return {
        "type": "object",
        "additionalProperties": False,
        "properties": {key: schema, **more, **_COMMON},
    }


SCHEDULE_SCHEMA: dict[str, Any] = {
    "title": "Schedule",
    "description": "Exactly one of cron, every, at and any; or only the cron expression as a string.",
    "anyOf": [
        {"type": "string", "examples": ["0 2 * * *", "@daily", "every 15m"]},
        _kind(
            "cron",
            {"type": "string", "examples": ["30 2 * * 1-5"]},
            dayMatch=_DAY_MATCH,
            dialect=_DIALECT,
            **{"except": _EXCEPT},
        )
        | {"required": ["cron"]},
        _kind(
            "every",
            {"type": "string", "examples": ["15m", "1h30m"]},
            everySec={"type": "number", "minimum": 1},
            anchor={"type": "string", "format": "date-time"},
            **{"except": _EXCEPT},
        )
        | {"anyOf": [{"required": ["every"]}, {"required": ["everySec"]}]},
        _kind(
            "any",
            {**_TEXTS, "description": "Up to 20 cron expressions and intervals, of which each one counts."},
            dialect=_DIALECT,
            dayMatch=_DAY_MATCH,
            **{"except": _EXCEPT},
        )
        | {"required": ["any"]},
        _kind("at", {"type": "string", "examples": ["2026-03-08T02:30:00Z"]}) | {"required": ["at"]},
    ],
}
