"""A beat in the test process, and edits of its rows."""

from __future__ import annotations

import json
from collections.abc import Callable
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any
from zoneinfo import ZoneInfo

import psycopg

from tocsin.ids import PARTITIONS
from tocsin.store.shards import parse_shards
from tocsin.store.triggers import partitions
from tocsin.store.triggers.firing import fire
from tocsin.store.triggers.plans import PlanCache


@dataclass
class Beat:
    """In-process beat whose passes and firing the test calls directly."""

    url: str
    db: psycopg.Connection[Any]
    copier: Any

    def copy(self) -> Any:
        return self.copier.run_once()

    def another(self) -> Any:
        """Return the copier of another beat on the same databases."""
        from beatshard.celery_beat.django_synchronize import Copier

        old = self.copier
        return Copier(shards=parse_shards(self.url), namespace=old.namespace, project=old.project)

    def fire(self) -> list[str]:
        """Fire the due jobs and return their names."""
        owned = {t.partition: t.epoch for t in partitions.acquire(self.db, range(PARTITIONS), "node")}
        return sorted(run.job_name for run in fire(self.db, PlanCache(), owned, limit=100).runs)

    def jobs(self) -> dict[str, tuple[Any, ...]]:
        """Return (job ID, paused, pause reason, schedule, next time) by the rows' names."""
        return {
            row[0]: row[1:]
            for row in self.db.execute(
                "SELECT definition ->> 'description', j.job_id, paused, pause_reason, definition -> 'schedule',"
                " t.scheduled_at FROM jobs j LEFT JOIN triggers t USING (partition_id, job_id)"
                " WHERE deleted_at IS NULL"
            )
        }


def change(action: Callable[[Any], Any]) -> Any:
    from django_celery_beat import models

    return action(models)


NOW = datetime(2026, 5, 4, 3, 2, 1, tzinfo=UTC)


def project(*, use_tz: bool = True, aware: bool = True) -> Any:
    from beatshard.celery_beat.django_jobs import Project
    from beatshard.celery_beat.django_rows import RowTimes

    times = RowTimes(use_tz=use_tz, zone=ZoneInfo("Europe/Berlin"), aware=aware)
    return Project(app="shop", zone="Europe/Berlin", times=times)


def job(task: Any, now: datetime = NOW, **how: Any) -> Any:
    """Return the job of a saved task after a JSON round trip, as in the store."""
    from beatshard.celery_beat import django_rows
    from beatshard.celery_beat.django_jobs import job_of_row
    from tocsin.model.problems import parse_job

    row = django_rows.read([task.pk])[task.pk]
    return parse_job(json.loads(json.dumps(job_of_row(row, project(**how), now).document())))
