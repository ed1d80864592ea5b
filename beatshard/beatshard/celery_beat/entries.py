"""Job documents of the entries in Celery's `beat_schedule`.

The schedule means what it means for Celery: all fields of a crontab must match, also day of month and day of week;
its times are in the app's time zone, or in that of its `nowfun`; an interval counts from the instant when the entry
is first seen. Clock changes are handled as for every job (docs/reference/schedules.md). A schedule that tocsin does
not have is refused, with a replacement.

The task is sent by the app from its own entry, so any arguments and options work. The document shows them as far as
JSON can hold them.
"""

from __future__ import annotations

import difflib
import json
import re
from collections.abc import Collection, Mapping
from datetime import datetime, timedelta
from math import isfinite
from typing import Any, cast
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

from celery import schedules
from kombu.entity import Exchange, Queue

from tocsin import clock
from tocsin.errors import InvalidError, TocsinError
from tocsin.model.job import JobDocument
from tocsin.model.problems import parse_job
from tocsin.model.tasks.celery_task import SENDING_OPTIONS, job_of_entry

SOURCE = "beat"
_FIELDS = (
    ("minute", "_orig_minute", range(60)),
    ("hour", "_orig_hour", range(24)),
    ("day_of_month", "_orig_day_of_month", range(1, 32)),
    ("month_of_year", "_orig_month_of_year", range(1, 13)),
    ("day_of_week", "_orig_day_of_week", range(7)),
)
CLEANUP = "celery.backend_cleanup"  # entry that celery beat adds
_YEAR = 31_536_000  # seconds
_STAR = re.compile(r"\*(/\d+)?")
UNSTORABLE = re.compile("[\x00\ud800-\udfff]")  # characters that PostgreSQL rejects
USE_LEASE = "start beat with -S beatshard.LeaseScheduler"
_MAX_CLOCK_OFFSET = timedelta(seconds=5)  # between a `nowfun` and the present
SENDING: dict[str, Any] = {
    # As celery beat does after an outage: what is overdue runs once.
    "catchUp": {"mode": "latest", "windowSec": 60},
    "retryPolicy": {"maxAttempts": 100, "initialSec": 1, "factor": 2, "maxSec": 60},
    "timeoutSec": 30,
}
_KEYS = ("task", "schedule", "args", "kwargs", "options", "relative", "enabled")


class EntryError(TocsinError):
    """Entry that cannot become a job, with the reason and the remedy."""

    code = "beat_entry"

    def __init__(self, name: str, detail: str, fix: str, *more: tuple[str, str]) -> None:
        self.reasons = [f"{reason}; {remedy}" for reason, remedy in ((detail, fix), *more)]
        super().__init__("\n".join(f"beat_schedule[{name!r}]: {reason}" for reason in self.reasons))


def entries_of(app: Any) -> dict[str, Any]:
    """Return the app's entries, and the one that celery beat adds to clean up result backends."""
    entries = dict(app.conf.beat_schedule or {})
    if app.conf.result_expires and not app.backend.supports_autoexpire:
        cleanup = {"schedule": schedules.crontab("0", "4", "*"), "options": {"expires": 12 * 3600}}
        entries.setdefault(CLEANUP, {"task": CLEANUP, **cleanup})
    return entries


def jobs_of(
    entries: Mapping[str, Any], *, app: str, zone: str, now: datetime
) -> tuple[list[JobDocument], list[str]]:
    """Return the jobs of the entries, and an error for each entry that cannot be one."""
    documents = []
    errors = []
    for name, entry in entries.items():
        try:
            documents.append(job(name, entry, app=app, zone=zone, now=now))
        except EntryError as error:
            errors.append(str(error))
        except Exception as error:  # an entry can hold any object
            detail = f"the entry cannot be read: {error!r}"
            errors.append(str(EntryError(name, detail, "name it by a text, and write it as a dict")))
    return documents, errors


def job(name: str, entry: Mapping[str, Any], *, app: str, zone: str, now: datetime) -> JobDocument:
    """Return the job of one entry.

    Raises EntryError, with several lines when there is more than one thing to change.
    """
    try:
        return parse_job(document(name, entry, app=app, zone=zone, now=now))
    except InvalidError as error:
        first, *more = ((f"{problem.pointer}: {problem.detail}", problem.fix) for problem in error.problems)
        raise EntryError(name, *first, *more) from None


def document(name: str, entry: Mapping[str, Any], *, app: str, zone: str, now: datetime) -> dict[str, Any]:
    """Return the job document of one entry. Raises EntryError."""
    for key in entry:  # other schedulers keep more in an entry, such as a description
        if key not in _KEYS and (near := difflib.get_close_matches(str(key), _KEYS, n=1, cutoff=0.75)):
            raise EntryError(name, f"`{key}` is not a key of an entry", f"write `{near[0]}`")
    task = entry.get("task")
    if not isinstance(task, str):
        raise EntryError(name, "the entry has no task", "set `task` to the task's name")
    # Not a key of celery beat, but of schedulers that store entries.
    if entry.get("enabled", True) is not True:
        raise EntryError(
            name,
            "the entry is not enabled",
            f"remove it, or remove `enabled` and run: tocsin job pause {job_of_entry(name)}",
        )
    if entry.get("relative"):
        raise _relative(name)
    return {
        "name": job_of_entry(name),
        "description": f"beat_schedule[{name!r}] of the Celery app {app}"[:2000],
        "labels": {"source": SOURCE, "app": app},
        "schedule": _schedule(name, entry.get("schedule"), zone, now),
        "task": {"celery": {"name": task, **message_of(name, entry)}},
        **SENDING,
    }


def message_of(name: str, entry: Mapping[str, Any]) -> dict[str, Any]:
    """Return arguments and options as far as JSON can hold them, and `appEntry` if it cannot hold all."""
    args = entry.get("args") or ()
    kwargs = entry.get("kwargs") or {}
    options = {key: value for key, value in (entry.get("options") or {}).items() if value is not None}
    if not isinstance(args, (list, tuple)) or not isinstance(kwargs, Mapping):
        raise EntryError(name, "args or kwargs have the wrong type", "use a list and a mapping")
    shown: dict[str, Any] = {"args": _json(list(args)), "kwargs": _json(dict(kwargs))}
    whole = _is_json(args) and _is_json(kwargs)
    expires = options.pop("expires", None)
    if isinstance(expires, timedelta):
        expires = expires.total_seconds()
    if isinstance(expires, (int, float)) and 0 < expires <= _YEAR:
        shown["expiresSec"], expires = expires, None
    for option, field in SENDING_OPTIONS.items():
        value = options.pop(option, None)
        if isinstance(value, (Queue, Exchange)):
            whole = False
            value = value.name
        shown |= {field: value} if value not in (None, "") else {}
    headers = options.pop("headers", {})
    shown |= {"headers": _json(headers)} if headers else {}
    if not whole or options or expires is not None or not _is_json(headers):
        shown["appEntry"] = True
    return shown


def _json(value: Any) -> Any:
    """Return a value as JSON, with texts of other types. No text looks like a reference to a secret."""
    text = json.dumps(value, default=lambda other: str(other)[:200], skipkeys=True, ensure_ascii=False)
    text = re.sub(r"\\\\|\\u0000", lambda escape: escape[0].replace("u0000", "ufffd"), text)
    return json.loads(UNSTORABLE.sub("\ufffd", text).replace("${", "$ {"), parse_constant=str)


def _is_json(value: Any) -> bool:
    """Return whether JSON returns an equal value; a tuple may become a list."""
    match value:
        case None | bool() | int():
            return True
        case str():
            return "${" not in value and not UNSTORABLE.search(value)
        case float():
            return isfinite(value)
        case list() | tuple():
            return all(map(_is_json, value))
        case dict():
            return all(isinstance(key, str) and _is_json([key, item]) for key, item in value.items())
    return False


def _schedule(name: str, value: Any, zone: str, now: datetime) -> dict[str, Any]:
    if isinstance(value, (int, float)):
        value = timedelta(seconds=value)
    if _is(value, schedules.schedule):
        if value.relative:
            raise _relative(name)
        if value.nowfun is not None:
            _own_now(name, value)  # an interval is the same in each time zone
        value = value.run_every
    if isinstance(value, timedelta):
        return _every(name, value, now)
    if _is(value, schedules.crontab):
        return cron_of(name, value, zone)
    if value is None:
        raise EntryError(
            name, "the entry has no schedule", "set `schedule` to seconds, a timedelta or a crontab"
        )
    kind = type(value).__name__
    if isinstance(value, schedules.solar):
        raise EntryError(
            name,
            "solar schedules are not supported",
            f"write the times as a crontab, or {USE_LEASE}",
        )
    raise EntryError(
        name,
        f"schedules of type {kind} are not supported",
        f"use seconds, a timedelta or a crontab, or {USE_LEASE}",
    )


def _is(value: Any, kind: type) -> bool:
    """Return whether a schedule is of this class, or of a subclass that does not change when it is due."""
    methods = ("is_due", "remaining_estimate", "remaining_delta")
    return isinstance(value, kind) and all(
        getattr(type(value), name, None) is getattr(kind, name, None) for name in methods
    )


def _relative(name: str) -> EntryError:
    return EntryError(name, "`relative` is not supported", "write the times as a crontab")


def _own_now(name: str, value: Any) -> datetime:
    """Return the result of a schedule's `nowfun`. Raises EntryError unless it is the present time with a zone."""
    now = value.nowfun()
    if now.tzinfo is None or abs(now - clock.now()) > _MAX_CLOCK_OFFSET:
        raise EntryError(
            name,
            f"its nowfun returns {now.isoformat()}, which is not the present time with a time zone",
            f'return datetime.now(ZoneInfo("Europe/Berlin")) with your zone, or {USE_LEASE}',
        )
    return cast(datetime, now)


def _own_zone(name: str, value: schedules.crontab) -> str:
    """Return the IANA name of the zone in which a crontab's `nowfun` returns the time. Raises EntryError."""
    zone = str(_own_now(name, value).tzinfo)
    try:
        return ZoneInfo(zone).key
    except ZoneInfoNotFoundError, ValueError:
        detail = f"the time zone {zone!r} of its nowfun has no IANA name"
        raise EntryError(name, detail, 'use one such as ZoneInfo("Europe/Berlin")') from None


def _every(name: str, value: timedelta, now: datetime) -> dict[str, Any]:
    if value < timedelta(seconds=1):
        raise EntryError(
            name, f"it runs every {value.total_seconds():g} s", "use an interval of at least one second"
        )
    anchor = now.replace(microsecond=0).isoformat()
    return {"everySec": value.total_seconds(), "anchor": anchor}


def cron_of(name: str, value: schedules.crontab, zone: str) -> dict[str, Any]:
    """Return the schedule of a crontab. Raises EntryError."""
    if value.nowfun is not None:
        zone = _own_zone(name, value)
    fields = [
        _field(getattr(value, field), getattr(value, original), full) for field, original, full in _FIELDS
    ]
    return {"cron": " ".join(fields), "timeZone": zone, "dayMatch": "all"}


def _field(values: Collection[int], original: Any, full: range) -> str:
    """Return the values in cron syntax; a star is kept, because it decides what happens at a clock change."""
    if set(values) == set(full):
        return "*"
    if isinstance(original, str) and _STAR.fullmatch(original):
        step = int(original.partition("/")[2] or 1)
        # Celery reads `*/60` as the first value, while tocsin refuses a step that is larger than its range.
        if step < len(full) and set(full[::step]) == set(values):
            return original
    return ",".join(map(str, sorted(values)))
