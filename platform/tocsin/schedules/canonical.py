"""Canonical form of a schedule, in which it is stored, compared and returned as JSON.

Defaults are included except for `gap` and `fold`, where null means that the user has not chosen. Keys are in a fixed
order, durations are in seconds, times are RFC 3339 in UTC, and `parse(canonical(s)) == s`. Weakness: two spellings of
one set (`1,2` and `1-2`) have different forms.
"""

from __future__ import annotations

import json
from datetime import datetime

from tocsin.schedules.exclusions import canonical_exclusions
from tocsin.schedules.model import (
    AtSchedule,
    CalendarSchedule,
    CronSchedule,
    DayMatch,
    EverySchedule,
    Fold,
    Gap,
    Schedule,
)
from tocsin.schedules.values import duration_text, instant_text, seconds_number

_CRON_KEYS = ("gap", "fold", "dayMatch")


def canonical(schedule: Schedule) -> dict[str, object]:
    """Return the schedule as a JSON-compatible mapping that `parse` accepts."""
    form: dict[str, object]
    match schedule:
        case CronSchedule():
            form = {
                "cron": schedule.expression,
                "timeZone": schedule.time_zone,
                "gap": schedule.gap and schedule.gap.value,
                "fold": schedule.fold and schedule.fold.value,
            }
            # Left out otherwise: specs stored before keep their number.
            if schedule.day_match is not DayMatch.CRON:
                form["dayMatch"] = schedule.day_match.value
        case EverySchedule():
            form = {
                "everySec": seconds_number(schedule.interval),
                "anchor": instant_text(schedule.anchor),
                "timeZone": schedule.time_zone,
            }
        case AtSchedule():
            form = {"at": instant_text(schedule.instant), "timeZone": schedule.time_zone}
        case CalendarSchedule():
            return _calendar_form(schedule)
    form["start"] = _bound(schedule.start)
    form["end"] = _bound(schedule.end)
    form["jitterSec"] = seconds_number(schedule.jitter)
    return form


def _calendar_form(schedule: CalendarSchedule) -> dict[str, object]:
    """Return the form of its single part, or of all parts as `any`, with `except` if there are exclusions."""
    first = schedule.parts[0]
    if len(schedule.parts) == 1:
        form = canonical(first)
    else:
        crons = [part for part in schedule.parts if isinstance(part, CronSchedule)]
        form = {"any": [_part_text(part) for part in schedule.parts], "timeZone": schedule.time_zone}
        if crons:
            form |= {key: value for key, value in canonical(crons[0]).items() if key in _CRON_KEYS}
        form |= {
            key: value for key, value in canonical(first).items() if key in ("start", "end", "jitterSec")
        }
    if schedule.exclusions is not None:
        form["except"] = canonical_exclusions(schedule.exclusions)
    return form


def _part_text(part: CronSchedule | EverySchedule) -> str:
    return part.expression if isinstance(part, CronSchedule) else f"every {duration_text(part.interval)}"


def timing(schedule: Schedule) -> dict[str, object]:
    """Return the canonical form without what does not affect the scheduled times.

    That is the jitter, and whether `gap` and `fold` were chosen explicitly.
    """
    form = canonical(schedule)
    del form["jitterSec"]
    if "gap" in form:
        form["gap"], form["fold"] = form["gap"] or Gap.NEXT_VALID.value, form["fold"] or Fold.FIRST.value
    return form


def spec_key(schedule: Schedule) -> str:
    """Return canonical JSON of everything that determines the scheduled times; equal keys mean equal times.

    Leaves out jitter, the zone of `every` and `at`, and gap and fold of a wildcard cron job.
    """
    form = timing(schedule)
    if isinstance(schedule, CalendarSchedule):
        pass  # the zone decides on which day a time is excluded
    elif not isinstance(schedule, CronSchedule):
        del form["timeZone"]
    elif schedule.plan.table.wildcard:
        del form["gap"], form["fold"]
    return json.dumps(form, separators=(",", ":"), sort_keys=True)


def _bound(instant: datetime | None) -> str | None:
    return None if instant is None else instant_text(instant)
