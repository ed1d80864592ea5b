"""Rows of django-celery-beat, read again just before their tasks are sent.

A row's job is a copy that may be seconds old. So a run is not sent if its row was deleted, disabled or given other
times meanwhile, and otherwise it has the row's present task, arguments and options. One query also reads the rows of
the tasks that are sent next.

Weakness: while Django's database does not respond within TIMEOUT, or in a worker without the project, the copy is
sent.
"""

from __future__ import annotations

import json
import logging
import sys
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from datetime import datetime
from functools import lru_cache
from math import inf
from typing import Any

from celery import schedules

from tocsin import clock
from tocsin.model.tasks.celery_task import MAX_EXPIRY, NOT_SENT, ROW_JOB, ROW_NAME, CeleryTask

log = logging.getLogger(__name__)
TIMEOUT = 1.0  # seconds
FRESH_SECONDS = 0.25  # for which a row that was read ahead is used
ROWS_AHEAD = 100
_CRON_FIELDS = ("minute", "hour", "day_of_month", "month_of_year", "day_of_week")


class WithdrawnError(Exception):
    """Cause for which the task of a scheduled run must not be sent."""

    def __init__(self, cause: str) -> None:
        super().__init__(f"{NOT_SENT}{cause}")


def _row_changed(change: str) -> WithdrawnError:
    return WithdrawnError(f"the task {change} in the Django admin")


class CurrentRows:
    """Reader of rows, with a thread of its own: a locked table must not delay other tasks."""

    def __init__(self, next_jobs: Callable[[int], list[str]]) -> None:
        """`next_jobs` returns the names of up to this many jobs whose tasks wait to be sent."""
        self._next_jobs = next_jobs
        self._rows: dict[int, tuple[Any, float]] = {}  # by key: the row or None, and the time of its query
        self._thread = ThreadPoolExecutor(1, thread_name_prefix="django-row")
        self._overdue: Future[Any] | None = None
        self._is_failing = False

    def close(self) -> None:
        """End the thread."""
        self._thread.shutdown(wait=False, cancel_futures=True)

    def task_of(self, job_name: str, copy: CeleryTask, schedule: Any, scheduled_at: datetime) -> CeleryTask:
        """Return the task that a job's row has now; `copy` if it cannot be read. Raises WithdrawnError.

        `schedule` is the job's, as a schedule of Celery; None if the job runs once.
        """
        pk = _key_of(job_name)
        registry = getattr(sys.modules.get("django.apps"), "apps", None)
        if pk is None or not (registry and registry.ready and registry.is_installed("django_celery_beat")):
            return copy
        row, read_at = self._rows.pop(pk, (None, -inf))
        if clock.monotonic() - read_at > FRESH_SECONDS:
            if (rows := self._read_with_next(job_name, pk)) is None:
                return copy
            row = rows.get(pk)
        if row is None or not row.enabled:
            raise _row_changed("was deleted" if row is None else "was disabled")
        try:
            if not _is_due(row, schedule, scheduled_at):
                raise _row_changed("has other times now")
            return _task(row)
        except ValueError, TypeError, OverflowError, schedules.ParseException:
            raise _row_changed("is not valid") from None

    def _read_with_next(self, job_name: str, pk: int) -> dict[int, Any] | None:
        """Return the existing rows of this job and of the next ones by key; None if they cannot be read."""
        if self._overdue is not None and not self._overdue.done():
            return None
        next_keys = {key for key in map(_key_of, self._next_jobs(ROWS_AHEAD)) if key is not None}
        read_at = clock.monotonic()
        reading = self._thread.submit(_read, {pk, *next_keys})
        try:
            rows = reading.result(TIMEOUT)
        except Exception as error:  # of any database driver
            if not self._is_failing:
                log.warning("django_row_unreadable job=%s error=%r: its last copy is sent", job_name, error)
            self._overdue = reading
            self._is_failing = True
            return None
        self._is_failing = False
        self._rows = {key: (rows.get(key), read_at) for key in next_keys}
        return rows


def _key_of(job_name: str) -> int | None:
    pk = job_name.removeprefix(ROW_JOB)
    return int(pk) if job_name.startswith(ROW_JOB) and pk.isdecimal() else None


def renew_connections() -> None:
    """Close the thread's connections to Django's databases that are old or broken; no effect without Django."""
    db = sys.modules.get("django.db")
    if db is None or not sys.modules["django.conf"].settings.configured:
        return
    db.close_old_connections()
    for connection in db.connections.all():
        if connection.connection is not None and not connection.is_usable():
            connection.close()


def _read(keys: set[int]) -> dict[int, Any]:
    """Return the rows with their schedules from the primary database."""
    from django.db import Error, connections, router
    from django_celery_beat.models import PeriodicTask

    database = router.db_for_write(PeriodicTask)
    rows = PeriodicTask._default_manager.using(database).select_related("interval", "crontab", "clocked")
    try:
        return dict(rows.in_bulk(keys))
    except Error:  # the connection is kept between reads, and the server may have closed it
        connections[database].close()
        return dict(rows.in_bulk(keys))


def _instant(value: datetime | None) -> datetime | None:
    from django.utils.timezone import get_default_timezone

    return value.replace(tzinfo=get_default_timezone()) if value and value.tzinfo is None else value


def _is_due(row: Any, schedule: Any, scheduled_at: datetime) -> bool:
    """Return whether the row still has the times from which the run was fired."""
    begins = map(_instant, (row.start_time, row.clocked and row.clocked.clocked_time))
    expires = _instant(row.expires)
    if any(begin and begin > scheduled_at for begin in begins) or (expires and expires <= scheduled_at):
        return False
    if isinstance(schedule, schedules.crontab):
        if row.crontab is None:
            return False
        fields = tuple((name, getattr(row.crontab, name)) for name in (*_CRON_FIELDS, "timezone"))
        current = _parsed_crontab(fields)
        same_zone = "tz" not in vars(current) or str(current.tz) == str(schedule.tz)
        return same_zone and all(getattr(current, name) == getattr(schedule, name) for name in _CRON_FIELDS)
    return schedule is None or (row.interval is not None and row.interval.schedule == schedule)


@lru_cache(maxsize=4096)  # many rows share a crontab
def _parsed_crontab(fields: tuple[tuple[str, Any], ...]) -> Any:
    from django_celery_beat.models import CrontabSchedule

    return CrontabSchedule(**dict(fields)).schedule


def _task(row: Any) -> CeleryTask:
    """Return the row's task. Raises ValueError, TypeError."""
    return CeleryTask(
        name=row.task,
        args=json.loads(row.args or "[]") or (),
        kwargs=json.loads(row.kwargs or "{}") or {},
        queue=row.queue or None,
        exchange=row.exchange or None,
        routing_key=row.routing_key or None,
        priority=row.priority,
        expires_at=_instant(row.expires),
        expires_sec=None if row.expires else min(row.expire_seconds or 0, MAX_EXPIRY) or None,
        headers={**(json.loads(row.headers or "{}") or {}), ROW_NAME: row.name},
    )
