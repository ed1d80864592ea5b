"""Parts that all importers share: their input, and the validation of a converted entry. Pure."""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Any

from tocsin import schedules
from tocsin.errors import InvalidError
from tocsin.model.imported_entry import ImportedEntry, Result
from tocsin.model.job import DEFAULT_POOL
from tocsin.model.problems import parse_job
from tocsin.schedules.advice import warnings_for

MAX_TIMEOUT = 86_400  # seconds
_MAX_JITTER = 3600  # seconds
_SECRET_REFERENCE = re.compile(r"(?<!\$)(\$++)\{secret:[^}]*\}")


@dataclass(frozen=True, slots=True, kw_only=True)
class Options:
    """Options of an import. Without `user`, a crontab has a user column."""

    now: datetime
    zone: str = "UTC"
    pool: str = DEFAULT_POOL
    start: datetime | None = None
    user: str | None = None
    namespace: str | None = None
    is_linked: bool = False


class EntryError(Exception):
    """Reason why an entry cannot become a job."""


def refused(entry: str, reason: object) -> ImportedEntry:
    """Return the row of an entry without a job."""
    return ImportedEntry(entry=entry, result=Result.REFUSED, detail=str(reason))


def converted(entry: str, document: dict[str, Any], notes: Sequence[str], options: Options) -> ImportedEntry:
    """Return the row of an entry with its validated job; `notes` are the differences in behaviour."""
    document = {**document, "pool": options.pool, "task": _escaped(document["task"])}
    if document["schedule"] is None:
        notes = ["the schedule never fires, so the job only runs manually", *notes]
    elif options.start:
        own_start = document["schedule"].get("start")  # from a year in the expression
        start = max(options.start, datetime.fromisoformat(own_start)) if own_start else options.start
        document["schedule"] = {**document["schedule"], "start": start.isoformat()}
    try:
        job = parse_job(document)
    except InvalidError as error:
        reasons = (f"{problem.pointer}: {problem.detail}; {problem.fix}" for problem in error.problems)
        return refused(entry, ". ".join(reasons))
    if job.schedule and schedules.next_after(job.schedule, options.now) is None:
        return refused(entry, "its schedule has no future time")
    result = Result.CHANGED if notes else Result.IMPORTED
    return ImportedEntry(entry=entry, result=result, detail="; ".join(notes), job=job)


def _escaped(value: Any) -> Any:
    """Return a copy in which text that looks like `${secret:NAME}` is escaped."""
    if isinstance(value, dict):
        return {key: _escaped(item) for key, item in value.items()}
    if isinstance(value, list):
        return [_escaped(item) for item in value]
    if not isinstance(value, str):
        return value
    end = value.rfind("}") + 1  # beyond it, each unclosed reference would be read to the end
    return _SECRET_REFERENCE.sub(r"\1\g<0>", value[:end]) + value[end:]


def jitter_of(seconds: float, setting: str, notes: list[str]) -> dict[str, float]:
    """Return the schedule's key for a random delay, and add a note if the delay had to be shortened."""
    if seconds > _MAX_JITTER:
        notes.append(f"{setting} is shortened to 1h, the longest jitter")
    return {"jitterSec": min(seconds, _MAX_JITTER)} if seconds else {}


def clock_change_notes(schedule: dict[str, Any] | None, difference: str, now: datetime) -> list[str]:
    """Return a note if a clock change affects the schedule; `difference` is the other scheduler's behaviour."""
    try:
        warnings = warnings_for(schedules.parse(schedule), now) if schedule else []
    except schedules.ScheduleError:  # reported by `converted`
        return []
    return [f"{warning.detail} ({difference})" for warning in warnings if warning.code == "clock_change"][:1]


def name_part(text: str) -> str:
    """Return a text with only the characters that job names allow."""
    return re.sub(r"[^A-Za-z0-9._]+", "-", text)[:80].strip("._-")
