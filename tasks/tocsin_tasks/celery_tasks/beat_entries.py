"""Entries of an app's `beat_schedule` and rows of django-celery-beat, sent by Celery's own scheduler class.

The message is the one of stock celery beat: options of the entry and of the task, `apply_async` of the task's class,
lazy arguments, serializers and signals. Libraries that patch `celery.beat.Scheduler`, such as Sentry's cron
monitoring, see each sending as well.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping
from datetime import datetime, timedelta
from functools import lru_cache
from typing import Any
from zoneinfo import ZoneInfo

from celery import Celery, schedules
from celery.beat import ScheduleEntry, Scheduler
from kombu.messaging import Producer
from kombu.utils.json import dumps, loads

from tocsin import clock
from tocsin.model.tasks.celery_task import ROW_NAME, CeleryTask, job_of_entry

_KEYS = ("task", "schedule", "args", "kwargs", "options", "relative")


class BeatEntries(Scheduler):  # type: ignore[misc]
    """The app's entries by the names of their jobs. Used by several threads."""

    def __init__(self, app: Celery) -> None:
        super().__init__(app, lazy=True)
        self.install_default_entries(app.conf.beat_schedule or {})
        self._defaults: dict[str, ScheduleEntry] = dict(self.data)
        self._names: dict[str, str] = {}

    def find(self, job_name: str) -> ScheduleEntry | None:
        """Return a new copy of the entry from which the job was made; None if the app does not have it."""
        entries: Mapping[str, Any] = self.app.conf.beat_schedule or {}
        name = self._names.get(job_name)
        if name not in entries and name not in self._defaults:
            self._names = {
                job_of_entry(str(entry_name)): entry_name for entry_name in (*self._defaults, *entries)
            }
            name = self._names.get(job_name)
        if name is None:
            return None
        fields = dict(entries[name] if name in entries else self._defaults[name])
        return self._entry(name=name, **{key: fields[key] for key in _KEYS if key in fields})

    def of_row(self, task: CeleryTask, schedule: Any) -> ScheduleEntry:
        """Return the entry that django-celery-beat would send for a row. Sentry's monitors read its `schedule`."""
        options = {
            "queue": task.queue,
            "exchange": task.exchange,
            "routing_key": task.routing_key,
            "priority": task.priority,
            "expires": task.expires_at or task.expires_sec,
            "headers": dict(task.headers),
        }
        return self._entry(
            name=task.headers[ROW_NAME],
            task=task.name,
            schedule=schedule,
            args=_typed(task.args),
            kwargs=_typed(task.kwargs),
            options={name: value for name, value in options.items() if value is not None},
        )

    def _entry(self, **fields: Any) -> ScheduleEntry:
        # Without a last run, Celery would read the app's clock and time zone, which is slow.
        return self.Entry(app=self.app, last_run_at=clock.now(), **fields)

    def send(self, entry: ScheduleEntry, scheduled_at: datetime, producer: Producer, **options: Any) -> Any:
        """Send the entry's task as celery beat does, and return the result of `apply_async`. Raises its errors.

        `options` are added to those of the entry.
        """
        headers = {**(entry.options.get("headers") or {}), **options.pop("headers", {})}
        expires = expiry(self.app, entry.task, entry.options.get("expires"), scheduled_at)
        entry.options = {**entry.options, **options, "headers": headers, **expires}
        self.apply_entry(entry, producer=producer)
        if (error := getattr(entry, "failure", None)) is not None:
            raise error
        return getattr(entry, "async_result", None)

    def apply_async(self, entry: ScheduleEntry, *args: Any, **kwargs: Any) -> Any:
        """Keep the outcome on the entry: `apply_entry` logs it and returns nothing."""
        try:
            entry.async_result = super().apply_async(entry, *args, **kwargs)
        except Exception as error:
            entry.failure = error.__context__ or error  # which Celery has wrapped in a SchedulingError
            raise
        return entry.async_result


def celery_schedule(document: Mapping[str, Any] | None) -> Any:
    """Return the schedule of a row's job as one of Celery; None if it is neither a crontab nor an interval."""
    if document and "everySec" in document:
        return schedules.schedule(timedelta(seconds=document["everySec"]))
    if not document or "cron" not in document:
        return None
    return _crontab(document["cron"], document.get("timeZone") or "UTC")


@lru_cache(maxsize=4096)  # many rows share a crontab
def _crontab(cron: str, zone: str) -> Any:
    try:
        minute, hour, day, month, weekday = cron.split()
        crontab = schedules.crontab(minute, hour, weekday, day, month)
    except ValueError, schedules.ParseException:  # the job was edited instead of its row
        return None
    crontab.tz = ZoneInfo(zone)
    return crontab


def _typed(value: Any) -> Any:
    """Return JSON with the dates and other values that kombu writes as objects with a type."""
    return loads(dumps(value))  # type: ignore[no-untyped-call]


def expiry(app: Celery, task: str, expires: Any, scheduled_at: datetime) -> dict[str, Any]:
    """Return the option `expires`, counted from the scheduled time: a task that is sent late expires no later."""
    if expires is None:
        expires = getattr(app.tasks.get(task), "expires", None)
    if isinstance(expires, (int, float)):
        expires = timedelta(seconds=expires)
    if expires is None:
        return {}
    return {"expires": scheduled_at + expires if isinstance(expires, timedelta) else expires}


class _NoTracebacks(logging.Filter):
    """Filter of Celery's log line for a failed sending: the run has the error."""

    def filter(self, record: logging.LogRecord) -> bool:
        return not str(record.msg).startswith("Message Error")


logging.getLogger("celery.beat").addFilter(_NoTracebacks())
