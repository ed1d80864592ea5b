"""Job documents of the rows of django-celery-beat. Pure: no database is read.

Each row has one job, named by its primary key, so that a renamed task keeps its job and its rhythm. Two labels hold
digests: `spec` of what decides the times, `row` of the rest. As long as `spec` is unchanged, the stored schedule
remains valid, whatever `last_run_at` contains by then.
"""

from __future__ import annotations

import hashlib
import json
from dataclasses import dataclass
from datetime import datetime, timedelta
from functools import lru_cache
from typing import Any

from celery.schedules import ParseException, crontab

from beatshard.celery_beat.django_rows import Row, RowTimes
from beatshard.celery_beat.entries import SENDING, SOURCE, UNSTORABLE, cron_of
from tocsin import schedules
from tocsin.errors import InvalidError, ScheduleError, TocsinError
from tocsin.model.job import JobDocument
from tocsin.model.problems import parse_job
from tocsin.model.tasks.celery_task import MAX_EXPIRY, ROW_JOB, ROW_NAME, cron_deadline
from tocsin.schedules.keys import MAX_EVERY, MIN_EVERY

_MICROSECOND = timedelta(microseconds=1)


class RowError(TocsinError):
    """A row that cannot be a job: the reason, and what to change."""

    code = "beat_row"


@dataclass(frozen=True, slots=True, kw_only=True)
class Project:
    """Settings of a Django project and its Celery app that the mapping needs."""

    app: str
    zone: str  # of the app
    times: RowTimes
    deadline: float | None = None  # `beat_cron_starting_deadline`: seconds

    @classmethod
    def of_app(cls, app: Any, zone: str) -> Project:
        """Return the settings of this process."""
        deadline = cron_deadline(app)
        return cls(app=app.main or "celery", zone=zone, times=RowTimes.of_settings(), deadline=deadline)


def name_of(pk: int) -> str:
    """Return the name of a row's job."""
    return f"{ROW_JOB}{pk}"


def labels_of(row: Row, project: Project) -> dict[str, str]:
    """Return the labels of a row's job."""
    times = project.times
    timing = (
        *(row.interval__every, row.interval__period),
        *(row.crontab__minute, row.crontab__hour, row.crontab__day_of_month, row.crontab__month_of_year),
        *(row.crontab__day_of_week, _zone(row, project) if row.crontab_id is not None else None),
        *(row.solar_id, times.instant(row.clocked__clocked_time), times.instant(row.start_time)),
        *(times.instant(row.expires), row.one_off),
    )
    content = (
        *(row.name, row.task, row.args, row.kwargs, row.headers, row.queue, row.exchange, row.routing_key),
        *(row.priority, row.expire_seconds, _one_off_deadline(row, project)),
    )
    return {"source": SOURCE, "app": project.app, "spec": _digest(timing), "row": _digest(content)}


def _one_off_deadline(row: Row, project: Project) -> float | None:
    """Return the deadline of a one-off crontab. Its job has a single time, so the sender sees no crontab."""
    return project.deadline if row.one_off and row.crontab_id is not None else None


def _digest(values: tuple[Any, ...]) -> str:
    text = json.dumps(values, default=str)
    return hashlib.blake2b(text.encode(errors="surrogatepass"), digest_size=8).hexdigest()


def job_of_row(
    row: Row, project: Project, now: datetime, *, schedule: dict[str, Any] | None = None
) -> JobDocument:
    """Return the job of a row, with the stored `schedule` if that is still valid. Raises RowError."""
    task = _task(row, project.times)
    document = {
        "name": name_of(row.pk),
        "description": row.name,
        "labels": labels_of(row, project),
        "schedule": schedule or schedule_of(row, project, now),
        "task": {"celery": task},
        **SENDING,
    }
    if deadline := _one_off_deadline(row, project):
        document["catchUp"] = {"mode": "none", "windowSec": deadline}
    try:
        return parse_job(document)
    except InvalidError as error:
        raise RowError("; ".join(f"{problem.detail}; {problem.fix}" for problem in error.problems)) from None


def _task(row: Row, times: RowTimes) -> dict[str, Any]:
    options = {
        "queue": row.queue,
        "exchange": row.exchange,
        "routingKey": row.routing_key,
        "priority": row.priority,
        "expiresAt": times.instant(row.expires),
        "expiresSec": None if row.expires else min(row.expire_seconds or 0, MAX_EXPIRY) or None,
    }
    return {
        "name": row.task,
        "args": _json(row.args or "[]", "args", list, "[1, 2]"),
        "kwargs": _json(row.kwargs or "{}", "kwargs", dict, '{"region": "eu"}'),
        "headers": {**_json(row.headers or "{}", "headers", dict, '{"x-team": "ops"}'), ROW_NAME: row.name},
        **{name: value for name, value in options.items() if value not in (None, "")},
    }


def _json(text: str, field: str, kind: type, example: str) -> Any:
    try:
        value = json.loads(text) or kind()  # Celery sends `null` and other empty values as no arguments
    except ValueError:
        value = None
    if UNSTORABLE.search(json.dumps(value, ensure_ascii=False).replace("\\\\", "").replace("\\u0000", "\0")):
        raise RowError(
            f"{field} has U+0000 or half of a surrogate pair, which PostgreSQL cannot store; remove it"
        )
    if not isinstance(value, kind):
        raise RowError(f"{field} is not a JSON {'list' if kind is list else 'object'}; write {example}")
    return value


def schedule_of(row: Row, project: Project, now: datetime) -> dict[str, Any]:
    """Return the schedule of a row as from `now`. Raises RowError."""
    times = project.times
    clocked = times.instant(row.clocked__clocked_time)
    expires = times.instant(row.expires)
    end = None if expires is None else expires - _MICROSECOND
    if row.interval_id is not None:
        schedule = _interval(row, times, now)
    elif row.crontab_id is not None:
        schedule = _crontab(row, project, now)
    elif row.solar_id is not None:
        raise RowError("solar schedules are not supported; write the times as a crontab")
    elif clocked is not None:
        schedule = {"at": max(clocked, times.instant(row.start_time) or now, now)}
    else:
        raise RowError("the task has no schedule; choose an interval, a crontab or a clocked time")
    if row.one_off and "at" not in schedule:
        schedule = {"at": _first(schedule, now)}
    if (start := schedule.get("start")) is not None and start <= now:
        # Of several overdue times one runs, as in celery beat, also when the catch-up window would allow more.
        schedule["start"] = (
            schedules.latest_at_or_before(_parsed(schedule), now, start - _MICROSECOND) or start
        )
    begin = schedule.get("at") or schedule.get("start")
    if end is not None and end < (begin or now):
        raise RowError("no run is due before the task expires; write a later `expires`")
    return {**schedule, "end": end}


def has_rhythm(row: Row, project: Project, rhythm: tuple[str, str] | float | None) -> bool:
    """Return whether a job's crontab and time zone, or its interval in seconds, are those of its row."""
    if row.once:
        return rhythm is None
    if row.interval_id is not None:
        return rhythm == _period(row).total_seconds()
    return row.crontab_id is not None and rhythm == (_cron(_cron_fields(row)), _zone(row, project))


def last_run(row: Row, times: RowTimes) -> datetime | None:
    """Return when the task ran last, as far as the row is right about it."""
    return times.last_run(row) if times.trusted else None


def _waiting_since(row: Row, times: RowTimes, now: datetime) -> datetime | None:
    """Return when a task that has never run was saved: django-celery-beat counts its first time from there."""
    saved = times.instant(row.date_changed)
    return saved if row.last_run_at is None and saved is not None and saved <= now else None


def _period(row: Row) -> timedelta:
    try:
        return timedelta(**{str(row.interval__period): row.interval__every or 0})
    except TypeError, OverflowError:
        raise RowError("the interval is not valid; choose one of up to 366 days") from None


def _interval(row: Row, times: RowTimes, now: datetime) -> dict[str, Any]:
    period = _period(row)
    if period < MIN_EVERY:
        raise RowError(f"the task runs every {period.total_seconds():g} s; choose 1 second or more")
    if period > MAX_EVERY:
        raise RowError(f"the interval is longer than {MAX_EVERY.days} days; use a crontab")
    last = last_run(row, times)
    start = times.instant(row.start_time)
    every = {"everySec": period.total_seconds()}
    if start is not None and (last is None or last < start):
        return {**every, "anchor": start, "start": start}
    if (last := last or _waiting_since(row, times, now)) is not None:
        return {**every, "anchor": last, "start": last + period}
    return {**every, "anchor": times.instant(row.date_changed)}


def _crontab(row: Row, project: Project, now: datetime) -> dict[str, Any]:
    schedule = {"cron": _cron(_cron_fields(row)), "timeZone": _zone(row, project), "dayMatch": "all"}
    last = last_run(row, project.times)
    start = project.times.instant(row.start_time)
    last = last or _waiting_since(row, project.times, now)
    # A start in the past alone makes nothing overdue: it may be older than the task.
    begins = [start] if start is not None and (start > now or last is not None) else []
    begins += [last + _MICROSECOND] if last is not None else []
    return {**schedule, "start": max(begins, default=None)}


_CRON_FIELDS = ("minute", "hour", "day_of_month", "month_of_year", "day_of_week")


def _cron_fields(row: Row) -> tuple[str | None, ...]:
    return tuple(getattr(row, f"crontab__{name}") for name in _CRON_FIELDS)


@lru_cache(maxsize=4096)  # many rows share a crontab
def _cron(fields: tuple[str | None, ...]) -> str:
    try:
        return str(cron_of("", crontab(**dict(zip(_CRON_FIELDS, fields, strict=True))), "UTC")["cron"])
    except (ValueError, TypeError, ParseException) as error:
        raise RowError(f"the crontab is not valid: {error}; correct its fields") from None


def _zone(row: Row, project: Project) -> str:
    """Return the crontab's zone; django-celery-beat ignores it unless DJANGO_CELERY_BEAT_TZ_AWARE is set."""
    return str(row.crontab__timezone or "UTC") if project.times.aware else project.zone


def _first(schedule: dict[str, Any], now: datetime) -> datetime:
    """Return the first time of a schedule; `now` if that is overdue."""
    parsed = _parsed(schedule)
    begin = parsed.start
    first = schedules.next_after(parsed, now if begin is None else begin - _MICROSECOND)
    if first is None:
        raise RowError("the schedule has no time; correct the crontab")
    return max(first, now)


def _parsed(schedule: dict[str, Any]) -> schedules.Schedule:
    try:
        return schedules.parse(schedule)
    except ScheduleError as error:
        raise RowError(f"{error.detail}; {error.fix}") from None
