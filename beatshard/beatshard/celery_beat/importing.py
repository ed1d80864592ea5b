"""Import entries of celery beat, RedBeat and django-celery-beat as independent jobs, for `tocsin import`.

Unlike the jobs that beat creates from entries, these belong to no app: they are edited as job files, and stay when
the entry is removed. Options that a job cannot express are reported, and an entry is refused if it would behave
differently without them.

The jobs have the names that `beatshard.Scheduler` gives to entries of `beat_schedule`, so it does not start while one
of them would run twice. Weakness: `beatshard.DjangoScheduler` uses other names, and sends an enabled task as well.
"""

from __future__ import annotations

from collections.abc import Mapping
from datetime import datetime
from typing import Any

from kombu.entity import Exchange, Queue

from beatshard.celery_beat import entries, redbeat
from beatshard.celery_beat.entries import EntryError
from beatshard.celery_beat.redbeat import StoreError
from beatshard.celery_beat.scheduler import zone_of
from tocsin import clock, schedules
from tocsin.errors import InvalidError
from tocsin.model.imported_entry import ImportedEntry, Result
from tocsin.model.problems import parse_job
from tocsin.model.tasks.celery_task import SENDING_OPTIONS, cron_deadline, job_of_entry

_TIMEOUT = 10.0  # seconds for Redis
_HELD = frozenset({*SENDING_OPTIONS, "expires", "headers"})
# Options that a job does not have, and where their values count instead.
_ELSEWHERE = {
    **dict.fromkeys(("serializer", "compression", "delivery_mode", "ignore_result"), "set it on the task"),
    **dict.fromkeys(("retry", "retry_policy"), "the job's retryPolicy counts"),
}
_DEADLINE_AS_WINDOW = (
    "beat_cron_starting_deadline is now catchUp.window: all missed times run after a shorter outage, "
    "and none after a longer one"
)
_IN_SETTINGS = (
    "it is in beat_schedule: `celery beat -S beatshard.Scheduler` runs it, `tocsin import beat` writes it"
)


def from_beat(app: Any) -> list[ImportedEntry]:
    """Return the entries of the app's `beat_schedule`. Raises StoreError."""
    zone = _zone(app)
    now = clock.now()
    return [
        _of_entry(name, entry, zone, now, cron_deadline(app))
        for name, entry in entries.entries_of(app).items()
    ]


def from_redbeat(app: Any) -> list[ImportedEntry]:
    """Return the entries of RedBeat. Raises StoreError."""
    zone = _zone(app)
    now = clock.now()
    own = _own(app)
    return [
        ImportedEntry(entry=name, result=Result.SKIPPED, detail=_IN_SETTINGS)
        if name in own
        else _of_entry(name, entry, zone, now, cron_deadline(app))
        for name, entry in redbeat.read(app, _TIMEOUT).items()
    ]


def from_django(app: Any) -> list[ImportedEntry]:
    """Return the tasks of django-celery-beat. Raises StoreError."""
    try:
        from django.core.exceptions import AppRegistryNotReady, ImproperlyConfigured
        from django.db import Error
    except ImportError:
        raise StoreError("Django is not installed", "run the command in the project's environment") from None
    try:
        from beatshard.celery_beat import django_rows

        rows = django_rows.read_all()
    except (ImportError, ImproperlyConfigured, AppRegistryNotReady, RuntimeError) as error:
        fix = "set DJANGO_SETTINGS_MODULE, and add django_celery_beat to INSTALLED_APPS"
        raise StoreError(str(error).rstrip("."), fix) from error
    except Error as error:
        raise StoreError(
            f"Django's database: {error}", "check DATABASES, and run manage.py migrate"
        ) from error
    from beatshard.celery_beat.django_jobs import Project

    project = Project.of_app(app, _zone(app))
    now = clock.now()
    own = _own(app)
    return [
        ImportedEntry(entry=row.name, result=Result.SKIPPED, detail=_IN_SETTINGS)
        if row.name in own
        else _of_row(row, project, now)
        for row in rows
    ]


def _zone(app: Any) -> str:
    try:
        return zone_of(app)
    except EntryError as error:
        raise StoreError(*error.reasons[0].split("; ", 1)) from None


def _own(app: Any) -> set[str]:
    return {*(app.conf.beat_schedule or {}), entries.CLEANUP}


def _of_entry(
    name: str, entry: Mapping[str, Any], zone: str, now: datetime, deadline: float | None
) -> ImportedEntry:
    """Return the job of an entry of `beat_schedule` or RedBeat."""
    if entry.get("damaged"):
        return ImportedEntry(entry=name, result=Result.REFUSED, detail="its definition in Redis is damaged")
    options = {key: value for key, value in (entry.get("options") or {}).items() if value is not None}
    changes = []
    for option in sorted(options.keys() & _ELSEWHERE.keys()):
        del options[option]
        changes.append(f"without {option}: {_ELSEWHERE[option]}")
    for option, value in options.items():
        if isinstance(value, (Queue, Exchange)):
            options[option] = value.name
            changes.append(f"{option} {value.name} by its name: declare it in task_queues")
    expires = options.pop("expires") if isinstance(options.get("expires"), datetime) else None
    plain = {key: value for key, value in entry.items() if key not in ("enabled", "last_run_at")}
    try:
        if isinstance(kind := entry.get("schedule"), dict):
            raise EntryError(name, f"no schedule of type {kind.get('__type__')}", "write it as a crontab")
        document = entries.document(name, {**plain, "options": options}, app="", zone=zone, now=now)
        task = document["task"]["celery"]
        if task.pop("appEntry", False):
            unknown = ", ".join(sorted(options.keys() - _HELD))
            detail = f"a job has no option {unknown}" if unknown else "a job cannot have its arguments"
            raise EntryError(name, detail, "send the task from another task that adds them")
        task["expiresAt"] = expires
        if "anchor" in document["schedule"]:
            last = entry.get("last_run_at")
            document["schedule"]["anchor"] = last and last.replace(microsecond=0)
        enabled = bool(entry.get("enabled", True))
        return _imported(name, document, enabled=enabled, changes=changes, now=now, deadline=deadline)
    except EntryError as error:
        return ImportedEntry(entry=name, result=Result.REFUSED, detail=". ".join(error.reasons))


def _of_row(row: Any, project: Any, now: datetime) -> ImportedEntry:
    """Return the job of a row of django-celery-beat."""
    from beatshard.celery_beat.django_jobs import RowError, job_of_row

    if row.once and not row.enabled:
        return ImportedEntry(entry=row.name, result=Result.SKIPPED, detail="it runs once, and is disabled")
    try:
        document = job_of_row(row, project, now).document()
    except RowError as error:
        return ImportedEntry(entry=row.name, result=Result.REFUSED, detail=str(error))
    schedule = document["schedule"]
    start = project.times.instant(row.start_time)
    if start is None or start <= now:
        schedule["start"] = None  # the last run: a file begins when it is applied
    changes = [f"runs once, at {schedule['at']}: apply it before"] if row.once else []
    return _imported(
        row.name, document, enabled=row.enabled, changes=changes, now=now, deadline=project.deadline
    )


def _imported(
    name: str,
    document: dict[str, Any],
    *,
    enabled: bool,
    changes: list[str],
    now: datetime,
    deadline: float | None,
) -> ImportedEntry:
    if deadline and document["schedule"].get("cron"):
        document = {**document, "catchUp": {"mode": "none", "windowSec": deadline}}
        changes = [*changes, _DEADLINE_AS_WINDOW]
    about = {"name": job_of_entry(name), "description": name[:2000], "labels": {}, "paused": not enabled}
    try:
        job = parse_job({**document, **about})
    except InvalidError as error:
        reasons = ". ".join(
            f"{problem.pointer}: {problem.detail}; {problem.fix}" for problem in error.problems
        )
        return ImportedEntry(entry=name, result=Result.REFUSED, detail=reasons)
    if job.schedule is None or schedules.next_after(job.schedule, now) is None:
        return ImportedEntry(entry=name, result=Result.REFUSED, detail="its schedule has no future time")
    result = Result.CHANGED if changes else Result.IMPORTED
    return ImportedEntry(entry=name, result=result, detail="; ".join(changes), job=job)
