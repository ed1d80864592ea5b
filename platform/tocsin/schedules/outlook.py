"""Preview of a schedule as a document: the answer of `POST /schedules/preview`, and of `schedule explain -o json`."""

from __future__ import annotations

from datetime import datetime

from tocsin.schedules.advice import warnings_for
from tocsin.schedules.canonical import canonical
from tocsin.schedules.describe import describe
from tocsin.schedules.evaluate import ExcludedTimes, excluded_between, preview
from tocsin.schedules.model import CalendarSchedule, Schedule
from tocsin.schedules.values import instant_text

_MAX_EXCLUDED_DAYS = 1000  # days


def excluded_before(schedule: Schedule, start: datetime, times: list[datetime]) -> list[ExcludedTimes]:
    """Return the excluded times between `start` and the last of the next times."""
    return excluded_between(schedule, start, times[-1], _MAX_EXCLUDED_DAYS) if times else []


def preview_document(schedule: Schedule, start: datetime, count: int) -> dict[str, object]:
    """Return the next times after `start`, the excluded ones between them, a description and warnings."""
    times = preview(schedule, start, count)
    document: dict[str, object] = {"times": [instant_text(time) for time in times]}
    if isinstance(schedule, CalendarSchedule) and schedule.exclusions is not None:
        document["excluded"] = [
            {
                "nominalTime": instant_text(entry.first),
                "lastTime": instant_text(entry.last),
                "count": entry.count,
                "reason": entry.reason,
                "movedTo": None if entry.moved_to is None else instant_text(entry.moved_to),
            }
            for entry in excluded_before(schedule, start, times)
        ]
    return document | {
        "description": describe(schedule),
        "schedule": canonical(schedule),
        "warnings": [
            warning.as_dict() for warning in warnings_for(schedule, start, max(times, default=None))
        ],
    }
