"""Next times of the rows of django-celery-beat under its own scheduler and under tocsin. The table is only read."""

from __future__ import annotations

from datetime import UTC, datetime
from functools import reduce
from typing import Any

from celery.utils.time import maybe_make_aware
from django.db import Error
from django_celery_beat.models import PeriodicTask
from django_celery_beat.schedulers import ModelEntry

from beatshard.celery_beat import django_entries, django_rows
from beatshard.celery_beat.comparison import ComparedEntry, Comparison
from beatshard.celery_beat.django_jobs import Project, job_of_row
from beatshard.celery_beat.django_rows import Row
from beatshard.celery_beat.django_synchronize import ROW_ERRORS, reason_of


class _Entry(ModelEntry):  # type: ignore[misc]
    """Entry that has the clock of its schedule, and does not write to its row."""

    def __init__(self, model: Any, app: Any) -> None:
        model.save = lambda: None
        super().__init__(model, app=app)

    def _default_now(self) -> Any:
        now = self.schedule.now()
        return now if super()._default_now().tzinfo else now.astimezone(UTC).replace(tzinfo=None)


def of_rows(comparison: Comparison) -> list[ComparedEntry]:
    """Compare the enabled rows, as they are after the entries of the settings have been written into the table.

    Raises the errors of Django's database.
    """
    project = Project.of_app(comparison.app, comparison.zone)
    rows = {row.name: row for row in django_rows.read([]).values()}
    results = []
    models = {}
    for name, entry in django_entries.entries_of(comparison.app).items():
        try:
            model, changed = django_entries.row_of(comparison.app, name, entry)
        except Error:
            raise
        except Exception as error:  # an entry can hold any object
            results.append(
                ComparedEntry(name=str(name), differences=[f"tocsin refuses the entry: {error!r}"])
            )
            continue
        if changed:
            now = comparison.now.astimezone(project.times.zone)
            model.date_changed = now if project.times.use_tz else now.replace(tzinfo=None)
            rows[name], models[name] = _row_of(model), model
    enabled = [row for _, row in sorted(rows.items()) if row.enabled]
    return results + [_of_row(comparison, project, row, models.get(row.name)) for row in enabled]


def _row_of(model: Any) -> Row:
    """Return a PeriodicTask that is not saved as a row; missing keys are 0."""
    values: dict[str, Any] = {
        name: reduce(lambda value, part: getattr(value, part, None), name.split("__"), model)
        for name in Row._fields
    }
    keys = {f"{kind}_id": 0 for _, _, kind in ModelEntry.model_schedules if getattr(model, kind)}
    values |= {**keys, "pk": model.pk or 0}
    return Row(**values)


def _of_row(comparison: Comparison, project: Project, row: Row, model: Any) -> ComparedEntry:
    job = None
    refused = []
    try:
        expires = project.times.instant(row.expires)
        if not (row.once and row.total_run_count) and (expires is None or expires > comparison.now):
            job = job_of_row(row, project, comparison.now)
    except ROW_ERRORS as error:
        refused = [reason_of(error)]
    try:
        entry = _Entry(model or PeriodicTask._default_manager.get(pk=row.pk), comparison.app)
        celery = _celery_times(comparison, entry)
    except Error:
        raise
    except Exception as error:  # a row can have any values
        return comparison.compare(row.name, None, [], job, refused, error)
    return comparison.compare(row.name, entry, celery, job, refused)


def _celery_times(comparison: Comparison, entry: _Entry) -> list[datetime]:
    times = comparison.celery_times(entry, maybe_make_aware(entry.last_run_at))
    return times[:1] if entry.model.one_off else times
