"""Entries of the settings in the tables, and the jobs that they had under beatshard.Scheduler."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest
from celery import Celery, current_app
from celery.schedules import crontab

from beatshard.celery_beat.entries import jobs_of
from beatshard.celery_beat.synchronize import synchronize
from tests.beatshard.celery_beat.django.beats import Beat, change
from tocsin.store.shards import parse_shards

app = Celery("site", set_as_current=False)
app.conf.timezone = "Europe/Berlin"
app.conf.beat_schedule = {
    "weekly report": {"task": "site.note", "schedule": timedelta(days=7), "options": {"expires": 90}},
    "nightly": {
        "task": "site.note",
        "schedule": crontab(hour=4, minute=0, app=app),
        "args": ("a",),
        "kwargs": {"b": 1},
    },
    "routed": {"task": "site.note", "schedule": 30.0, "options": {"queue": "high", "priority": 0}},
}


@pytest.fixture(autouse=True)
def current() -> Iterator[None]:
    """Make the app the current one, from which django-celery-beat takes the time zone."""
    before = current_app._get_current_object()
    app.set_current()
    yield
    before.set_current()


def rows() -> dict[str, dict[str, Any]]:
    without = ("id", "date_changed", "description", "last_run_at", "total_run_count")
    task_rows = change(lambda m: m.PeriodicTask.objects.order_by("name").values())
    return {
        row["name"]: {key: value for key, value in row.items() if key not in without} for row in task_rows
    }


@pytest.mark.slow
def test_rows_are_those_that_django_celery_beat_writes(site: Any) -> None:
    from django_celery_beat.models import PeriodicTask
    from django_celery_beat.schedulers import DatabaseScheduler

    from beatshard.celery_beat.django_entries import install

    install(app)
    written = rows()
    assert written["weekly report"].pop("expire_seconds") == 90
    changed = PeriodicTask.objects.values_list("name", "date_changed")
    before = dict(changed.all())
    install(app)
    assert dict(changed.all()) == before, "rows that are equal are not saved"
    DatabaseScheduler(app)
    stock = rows()
    assert stock["weekly report"].pop("expire_seconds") is None, "django-celery-beat loses it"
    assert written == stock
    PeriodicTask.objects.filter(name="routed").update(enabled=False, queue="other")
    install(app)
    assert (rows()["routed"]["enabled"], rows()["routed"]["queue"]) == (False, "high")


@pytest.mark.slow
def test_further_keys_of_an_entry_are_fields_of_its_row(site: Any, caplog: pytest.LogCaptureFixture) -> None:
    from django_celery_beat.models import PeriodicTask
    from django_celery_beat.schedulers import DatabaseScheduler

    from beatshard.celery_beat.django_entries import install

    later = datetime(2099, 1, 1, tzinfo=UTC)
    keys = {"enabled": False, "one_off": True, "start_time": later, "expires": later, "enabeld": False}
    other = Celery("site", set_as_current=False)
    other.conf.beat_schedule = {
        "not an entry": None,
        "too long": {"task": "x" * 300, "schedule": 5},
        **{key: {"task": "site.note", "schedule": 5, key: value} for key, value in keys.items()},
    }
    install(other)
    written = rows()
    assert "`enabeld` is not a field of PeriodicTask" in caplog.text
    PeriodicTask.objects.all().delete()
    DatabaseScheduler(other)
    schedules = {"interval_id": None, "crontab_id": None}
    assert {name: row | schedules for name, row in written.items()} == {
        name: row | schedules for name, row in rows().items()
    }
    assert (written["enabled"]["enabled"], written["start_time"]["start_time"]) == (False, later)


@pytest.mark.slow
def test_weekly_entry_keeps_its_time_when_the_scheduler_changes(beat: Beat) -> None:
    from beatshard.celery_beat.django_entries import install

    since = datetime.now(UTC) - timedelta(days=6)
    documents, _ = jobs_of(app.conf.beat_schedule, app="site", zone="Europe/Berlin", now=since)
    synchronize(parse_shards(beat.url), "default", "site", documents)
    before = {job[4] for job in beat.jobs().values()}
    done = beat.copier.run_once(install=lambda: install(app))
    assert (done.created, done.removed) == (4, 3)
    after = beat.jobs()
    del after["celery.backend_cleanup"]
    assert {job[4] for job in after.values()} == before
