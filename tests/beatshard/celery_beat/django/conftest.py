"""A Django project with its own database, whose tables are empty at the beginning of each test."""

from __future__ import annotations

import os
from collections.abc import Iterator
from typing import Any

import psycopg
import pytest

from tests.beatshard.celery_beat.django.beats import Beat
from tests.support.databases import Databases, libpq
from tocsin.store.shards import connect, engine_for, parse_shards


@pytest.fixture(scope="session")
def site_database(databases: Databases) -> Iterator[dict[str, str]]:
    """Configure Django in this process; returns the environment for other processes of the project."""
    name = databases.create()
    address = psycopg.conninfo.conninfo_to_dict(libpq(databases.server.url_of(name)))
    env = {f"SITE_{key}": str(address[key.lower()]) for key in ("PORT", "USER", "PASSWORD")}
    env["SITE_DATABASE"] = name
    os.environ.update(env)

    import django
    from django.conf import settings
    from django.core.management import call_command
    from django.db import connections

    from django_beat.proj import settings as project

    # DJANGO_SETTINGS_MODULE is avoided: it would make every Celery app in this process a Django app.
    settings.configure(**{key: value for key, value in vars(project).items() if key.isupper()})
    django.setup()
    call_command("migrate", verbosity=0)
    yield env
    connections.close_all()
    databases.drop(name)


@pytest.fixture
def site(site_database: dict[str, str]) -> dict[str, str]:
    """The project with empty tables."""
    from django.core.management import call_command

    call_command("flush", verbosity=0, interactive=False)
    return site_database


@pytest.fixture
def task(site: Any) -> Any:
    """Create a PeriodicTask: `task("name", every=10)`, `task("name", cron="0 4 * * *")`, `task("name", at=…)`."""
    from django_celery_beat import models

    def create(name: str, *, every: int = 0, cron: str = "", at: Any = None, **fields: Any) -> Any:
        if every:
            fields["interval"], _ = models.IntervalSchedule.objects.get_or_create(
                every=every, period="seconds"
            )
        if cron:
            names = ("minute", "hour", "day_of_month", "month_of_year", "day_of_week")
            values = dict(zip(names, cron.split(), strict=True)) | {"timezone": "Europe/Berlin"}
            fields["crontab"], _ = models.CrontabSchedule.objects.get_or_create(**values)
        if at:
            fields["clocked"] = models.ClockedSchedule.objects.create(clocked_time=at)
            fields["one_off"] = True
        # `save()` is avoided: it rejects values that bulk operations and SQL can write.
        row = models.PeriodicTask(name=name, task=fields.pop("task", "site.note"), **fields)
        return models.PeriodicTask.objects.bulk_create([row])[0]

    return create


@pytest.fixture
def beat(site: Any, database_url: str) -> Iterator[Beat]:
    from beatshard.celery_beat.django_jobs import Project
    from beatshard.celery_beat.django_rows import RowTimes
    from beatshard.celery_beat.django_synchronize import Copier

    project = Project(app="site", zone="Europe/Berlin", times=RowTimes.of_settings())
    with connect(database_url) as db:
        yield Beat(
            database_url, db, Copier(shards=parse_shards(database_url), namespace="default", project=project)
        )
    engine_for(database_url).dispose()
