"""Next times of an app's entries under celery beat and under tocsin, for `tocsin compare`. Nothing is written.

The times of celery beat come from the installed Celery's own `is_due`, which is asked with a simulated clock. A
crontab is also compared around each clock change of the next year.

Weakness: the schedule file of celery beat is not read, so intervals of `beat_schedule` count from now.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from functools import cache
from itertools import islice, takewhile, zip_longest
from typing import Any
from zoneinfo import ZoneInfo

from celery.beat import ScheduleEntry

from beatshard.celery_beat import entries
from tocsin import schedules
from tocsin.model.catch_up import decide_catch_up
from tocsin.model.job import JobDocument
from tocsin.store.jobs.next_trigger import first_scheduled_at

TIMES = 3
_HOUR = timedelta(hours=1)
_AROUND = 3 * _HOUR  # before and after a clock change
_TOLERANCE = timedelta(seconds=1)
_MAX_SLEEP = 300.0  # seconds after which celery beat asks an entry again
_MAX_QUESTIONS = 2000  # for one entry and period


@dataclass(frozen=True, slots=True, kw_only=True)
class ComparedEntry:
    """Entry or row with its next times under both schedulers."""

    name: str
    celery: Sequence[datetime] = ()
    tocsin: Sequence[datetime] = ()
    differences: Sequence[str] = ()


@dataclass(slots=True, kw_only=True)
class Comparison:
    """Comparison of the entries of one app from the instant `now`."""

    app: Any
    zone: str
    now: datetime
    _at_clock_changes: dict[tuple[str, str], list[str]] = field(default_factory=dict)  # by crontab and zone

    def of_entries(self) -> list[ComparedEntry]:
        """Compare the entries of `beat_schedule`."""
        return [self._of_entry(name, fields) for name, fields in entries.entries_of(self.app).items()]

    def _of_entry(self, name: str, fields: Any) -> ComparedEntry:
        documents, refused = entries.jobs_of({name: fields}, app="app", zone=self.zone, now=self.now)
        refused = [line.removeprefix(f"beat_schedule[{name!r}]: ") for line in refused]
        try:
            entry = ScheduleEntry(**dict(fields, name=name, app=self.app))
            # A class of the project may read the real clock, or a database.
            is_simulated = documents or type(entry.schedule).__module__ == "celery.schedules"
            celery = self.celery_times(entry, self.now) if is_simulated else []
        except Exception as error:  # an entry can hold any object
            return self.compare(str(name), None, [], next(iter(documents), None), refused, error)
        return self.compare(str(name), entry, celery, next(iter(documents), None), refused)

    def celery_times(self, entry: Any, last_run_at: datetime) -> list[datetime]:
        """Return the next times at which celery beat sends an entry. Raises the errors of its schedule."""
        with _simulated(entry, self.now, last_run_at) as times:
            return list(islice(times, TIMES))

    def compare(
        self,
        name: str,
        entry: Any,
        celery: Sequence[datetime],
        job: JobDocument | None,
        refused: Sequence[str] = (),
        celery_error: Exception | None = None,
    ) -> ComparedEntry:
        """Compare an entry's times under celery beat with those of its job, if it has one."""
        tocsin = [] if job is None else list(islice(_job_times(job, self.now), TIMES))
        differences = [f"tocsin refuses it: {' '.join(reason.splitlines())}" for reason in refused]
        if celery_error is not None:
            differences.append(f"celery beat fails with {celery_error!r}")
        differences = differences or self._first_difference(celery, tocsin)
        if not differences and job is not None:
            differences = self._around_clock_changes(entry, job)
        return ComparedEntry(name=name, celery=celery, tocsin=tocsin, differences=differences)

    def _first_difference(self, celery: Sequence[datetime], tocsin: Sequence[datetime]) -> list[str]:
        for celery_at, tocsin_at in zip_longest(celery, tocsin):
            if celery_at is None or tocsin_at is None or abs(celery_at - tocsin_at) > _TOLERANCE:
                is_celerys = tocsin_at is None or (celery_at is not None and celery_at < tocsin_at)
                at = (celery_at if is_celerys else tocsin_at).astimezone(ZoneInfo(self.zone))
                return [
                    f"only {'celery beat' if is_celerys else 'tocsin'} sends it at {at:%Y-%m-%d %H:%M:%S %Z}"
                ]
        return []

    def _around_clock_changes(self, entry: Any, job: JobDocument) -> list[str]:
        document = job.document()["schedule"]
        if "cron" not in document:
            return []
        key = (document["cron"], document["timeZone"])
        if key not in self._at_clock_changes:
            schedule = schedules.parse({"cron": key[0], "timeZone": key[1], "dayMatch": "all"})
            plain = ScheduleEntry(schedule=entry.schedule, app=self.app)
            self._at_clock_changes[key] = []
            for change in _clock_changes(key[1], self.now):
                begin = change - _AROUND
                is_near = (change + _AROUND - _TOLERANCE).__gt__
                with _simulated(plain, begin, begin) as times:
                    celery = list(takewhile(is_near, times))
                tocsin = list(takewhile(is_near, _times_after(schedule, begin)))
                differences = self._first_difference(celery, tocsin)
                self._at_clock_changes[key] += [f"at a clock change, {text}" for text in differences]
        return self._at_clock_changes[key]


@contextmanager
def _simulated(entry: Any, begin: datetime, last_run_at: datetime) -> Iterator[Iterator[datetime]]:
    """Yield the times at which celery beat would send the entry if it ran from `begin`."""
    schedule = entry.schedule
    now = begin.astimezone(UTC)
    zone = schedule.now().tzinfo
    nowfun = schedule.nowfun

    def times() -> Iterator[datetime]:
        nonlocal now
        entry.last_run_at = last_run_at.astimezone(zone)
        for _ in range(_MAX_QUESTIONS):
            is_due, wait = entry.is_due()
            if is_due:
                yield now
                entry.last_run_at = now.astimezone(zone)
            else:  # an estimate can be wrong by the size of a clock change
                now += timedelta(seconds=max(wait - 7200, min(wait, _MAX_SLEEP), 0.001))

    schedule.nowfun = lambda: now.astimezone(zone)
    try:
        yield times()
    finally:
        schedule.nowfun = nowfun


def _job_times(job: JobDocument, now: datetime) -> Iterator[datetime]:
    """Yield the times at which a new job is sent; `now` for one that is overdue."""
    first = first_scheduled_at(job, now)
    if job.schedule is None or first is None:
        return
    if first <= now and decide_catch_up(job.schedule, job.catch_up, first, now).fire is not None:
        yield now
    yield from _times_after(job.schedule, now)


def _times_after(schedule: schedules.Schedule, after: datetime) -> Iterator[datetime]:
    while (following := schedules.next_after(schedule, after)) is not None:
        yield (after := following)


@cache
def _clock_changes(zone: str, now: datetime) -> list[datetime]:
    """Return the first full hour after each change of the zone's offset within a year."""
    first = now.astimezone(UTC).replace(minute=0, second=0, microsecond=0)
    info = ZoneInfo(zone)
    hours = (first + number * _HOUR for number in range(1, 366 * 24))
    return [
        at for at in hours if at.astimezone(info).utcoffset() != (at - _HOUR).astimezone(info).utcoffset()
    ]
