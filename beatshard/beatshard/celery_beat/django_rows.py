"""Rows of django-celery-beat: read with their schedules in one query, and written back.

Writes use `QuerySet.update()`, so that no signal fires, and each checks the values that were read: a row that was
changed meanwhile stays as it is.

Django returns times without a zone when USE_TZ is False. `RowTimes` knows what they mean, and writes `last_run_at`
as django-celery-beat does. Weakness: with USE_TZ=False, `last_run_at` is ambiguous during a repeated hour.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, tzinfo
from typing import Any, NamedTuple

from django.conf import settings
from django.db import close_old_connections, router, transaction
from django.db.models import CharField, F
from django.db.models.functions import Cast
from django.utils import timezone
from django_celery_beat.models import PeriodicTask

_KEYS = 5000  # in one query
_WRITES = 100  # rows in one transaction
_TIMING = slice(3, 19)  # fields of Row that decide when the task runs


class Row(NamedTuple):
    """A PeriodicTask with its schedule. A named tuple: tables have up to 100,000 rows, and are read every 2 s."""

    pk: int
    name: str
    task: str
    interval_id: int | None
    interval__every: int | None
    interval__period: str | None
    crontab_id: int | None
    crontab__minute: str | None
    crontab__hour: str | None
    crontab__day_of_month: str | None
    crontab__month_of_year: str | None
    crontab__day_of_week: str | None
    crontab__timezone: str | None
    solar_id: int | None
    clocked_id: int | None
    clocked__clocked_time: datetime | None
    start_time: datetime | None
    expires: datetime | None
    one_off: bool
    expire_seconds: int | None
    args: str | None
    kwargs: str | None
    queue: str | None
    exchange: str | None
    routing_key: str | None
    priority: int | None
    headers: str | None
    enabled: bool
    # State, which the task's runs change.
    last_run_at: datetime | None
    total_run_count: int
    date_changed: datetime | None

    @property
    def once(self) -> bool:
        """Return whether the task runs a single time."""
        return self.one_off or self.clocked_id is not None


@dataclass(frozen=True, slots=True, kw_only=True)
class RowTimes:
    """Conversion of times without a zone, by the settings USE_TZ, TIME_ZONE and DJANGO_CELERY_BEAT_TZ_AWARE."""

    use_tz: bool
    zone: tzinfo
    aware: bool

    @classmethod
    def of_settings(cls) -> RowTimes:
        """Return the conversion for the project's settings."""
        return cls(
            use_tz=settings.USE_TZ,
            zone=timezone.get_default_timezone(),
            aware=getattr(settings, "DJANGO_CELERY_BEAT_TZ_AWARE", True),
        )

    def instant(self, value: datetime | None) -> datetime | None:
        """Return the instant of a time that people or Django wrote."""
        if value is None:
            return None
        return (value if value.tzinfo else value.replace(tzinfo=self.zone)).astimezone(UTC)

    @property
    def trusted(self) -> bool:
        """Return whether `last_run_at` is correct after django-celery-beat has run the task."""
        return self.aware or not self.use_tz or str(self.zone) == "UTC"

    def last_run(self, row: Row) -> datetime | None:
        """Return the instant of `last_run_at`."""
        value = row.last_run_at
        if value is not None and not self.use_tz and not self.aware:
            return value.replace(tzinfo=UTC)
        return self.instant(value)

    def stored(self, instant: datetime) -> datetime:
        """Return an instant as `last_run_at` has it."""
        if self.use_tz:
            return instant
        return instant.astimezone(self.zone if self.aware else UTC).replace(tzinfo=None)


def read(row_ids: Collection[int]) -> dict[int, Row]:
    """Return the enabled rows, and of the others those `row_ids`, from the primary database."""
    close_old_connections()
    rows = {row.pk: row for row in _rows(_table().filter(enabled=True))}
    # After the enabled ones: a row that is disabled between the two queries is in one of them.
    for keys in _slices(sorted(set(row_ids) - rows.keys()), _KEYS):
        rows |= {row.pk: row for row in _rows(_table().filter(pk__in=keys))}
    return rows


def read_all() -> list[Row]:
    """Return all rows, also those that are disabled."""
    return list(_rows(_table().order_by("pk")))


def _rows(query: Any) -> Iterator[Row]:
    # The zone is read as text: its field would fail the whole query for one unknown name.
    columns = [Cast(name, CharField()) if name == "crontab__timezone" else name for name in Row._fields]
    return map(Row._make, query.values_list(*columns))


def _table() -> Any:
    return PeriodicTask._default_manager.using(router.db_for_write(PeriodicTask)).order_by()


def _slices[T](items: Sequence[T], size: int) -> Iterator[Sequence[T]]:
    return (items[first : first + size] for first in range(0, len(items), size))


def count_runs(runs: Sequence[tuple[Row, datetime, int]]) -> int:
    """Write the newest run, as stored, and the number of new runs; return how many rows were changed."""
    changed = 0
    for batch in _slices(runs, _WRITES):
        keys_by_times: dict[tuple[datetime | None, datetime, int], list[int]] = defaultdict(list)
        for row, last, count in batch:
            keys_by_times[row.last_run_at, last, count].append(row.pk)
        with transaction.atomic(using=router.db_for_write(PeriodicTask)):
            for (before, last, count), keys in keys_by_times.items():
                unchanged = _table().filter(pk__in=keys, enabled=True, last_run_at=before)
                changed += unchanged.update(last_run_at=last, total_run_count=F("total_run_count") + count)
    return changed


def disable(row: Row) -> bool:
    """Disable a row that has ended, as django-celery-beat does, unless its schedule was changed since it was read."""
    timing = {name: getattr(row, name) for name in Row._fields[_TIMING]}
    # The keys of the schedules say which ones the row does not have.
    same = {name: value for name, value in timing.items() if value is not None or "__" not in name}
    values: dict[str, Any] = {"enabled": False, "last_run_at": None}
    if row.once:
        values["total_run_count"] = 0
    return bool(_table().filter(pk=row.pk, enabled=True, **same).update(**values))
