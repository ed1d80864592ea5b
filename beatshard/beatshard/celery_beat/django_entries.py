"""Entries of the settings, written into the tables of django-celery-beat at each start, as its own scheduler does.

Schedule, task, arguments and options are those of the settings, and so is each further field of PeriodicTask that an
entry has as a key, such as `enabled`. Rows of entries that were removed from the settings stay. Only rows that differ
are saved, and `expires` in seconds is kept.
"""

from __future__ import annotations

import logging
from collections.abc import Collection, Mapping
from datetime import timedelta
from typing import Any

from celery import schedules
from django.db import InterfaceError, OperationalError, ProgrammingError
from django_celery_beat.models import PeriodicTask
from django_celery_beat.schedulers import ModelEntry
from kombu.utils.json import dumps

log = logging.getLogger(__name__)
_CLEANUP = "celery.backend_cleanup"
_OPTIONS = ("queue", "exchange", "routing_key", "priority")


def install(app: Any, unchanged: Collection[str] = ()) -> dict[str, bool]:
    """Write the app's entries, except those that are `unchanged`. Raises errors of the database as a whole.

    Returns the names of the saved rows, with True for new ones.
    """
    written = {}
    for name, entry in entries_of(app).items():
        if name in unchanged:
            continue
        try:
            row, changed = row_of(app, name, entry)
            if changed:
                is_new = row.pk is None
                _save(row, changed)
                written[name] = is_new
        except OperationalError, InterfaceError, ProgrammingError:
            raise
        except Exception as error:  # an entry can hold any object
            log.error("beat_entry_refused name=%r error=%r: it is not in the table", name, error)
    return written


def remove(names: Collection[str]) -> None:
    """Delete the rows that a release which no longer runs has created from its settings."""
    for row in PeriodicTask._default_manager.filter(name__in=names):
        row.delete()
        log.info("beat_entry_removed name=%r: the beat that created it has ended", row.name)


def entries_of(app: Any) -> dict[str, Any]:
    """Return the entries of the app's `beat_schedule`, and the one that cleans up result backends."""
    entries = dict(app.conf.beat_schedule or {})
    if app.conf.result_expires:
        cleanup = {
            "schedule": schedules.crontab("0", "4", "*", app=app),
            "options": {"expire_seconds": 12 * 3600},
        }
        entries.setdefault(_CLEANUP, {"task": _CLEANUP, **cleanup})
    return entries


def row_of(app: Any, name: str, entry: Mapping[str, Any]) -> tuple[Any, list[str]]:
    """Return the PeriodicTask with the entry's values, not saved, and the fields that differ from the table."""
    row = PeriodicTask._default_manager.filter(name=name).first() or PeriodicTask(name=name)
    fields = _fields(app, entry)
    for key in fields.keys() - {field.name for field in PeriodicTask._meta.fields}:
        if row.pk is None:
            raise ValueError(f"`{key}` is not a field of PeriodicTask; correct or remove it")
        log.warning("beat_entry_key_ignored name=%r key=%s: it is not a field of PeriodicTask", name, key)
        del fields[key]
    changed = [field for field, value in fields.items() if getattr(row, field) != value]
    for field in changed:
        setattr(row, field, fields[field])
    return row, changed


def _fields(app: Any, entry: Mapping[str, Any]) -> dict[str, Any]:
    options = entry.get("options") or {}
    expires = options.get("expire_seconds", None if entry.get("expires") else options.get("expires"))
    if isinstance(expires, timedelta):
        expires = expires.total_seconds()
    fields = {
        **{key: value for key, value in entry.items() if key not in ("schedule", "options", "relative")},
        "task": entry["task"],
        "args": _json(entry.get("args") or []),
        "kwargs": _json(entry.get("kwargs") or {}),
        "headers": _json(options.get("headers") or {}),
        "expire_seconds": round(expires) if isinstance(expires, (int, float)) else None,
        **{name: options.get(name) or None for name in _OPTIONS},
        **{name: None for _, _, name in ModelEntry.model_schedules},
    }
    return {**fields, "priority": options.get("priority"), **_schedule(app, entry["schedule"])}


def _json(value: Any) -> str:
    return str(dumps(value))  # type: ignore[no-untyped-call]


def _schedule(app: Any, value: Any) -> dict[str, Any]:
    """Return the row of a schedule by the name of its field; an unsaved one if the table has none."""
    value = schedules.maybe_schedule(value, app=app)
    for kind, model, name in ModelEntry.model_schedules:
        if isinstance(value, kind):
            return {name: model.from_schedule(value)}
    raise ValueError(f"{type(value).__name__} is not a schedule of django-celery-beat")


def _save(row: Any, changed: list[str]) -> None:
    is_new = row.pk is None
    if row.scheduler.pk is None:
        row.scheduler.save()
    row.save()
    if not is_new:
        log.info(
            "beat_entry_written name=%r fields=%s: the settings replace the table",
            row.name,
            ",".join(changed),
        )
