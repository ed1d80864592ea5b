"""Fields of a PeriodicTask as a job, compared with what django-celery-beat's own ModelEntry does and sends."""

from __future__ import annotations

import time
from collections.abc import Iterator
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from typing import Any
from unittest.mock import patch
from zoneinfo import ZoneInfo

import pytest

from celery_beat.shop_app import app
from tests.beatshard.celery_beat.django.beats import NOW, job, project
from tests.beatshard.celery_beat.sending import send
from tests.beatshard.celery_beat.sent_messages import claimed_run, queued_messages
from tocsin import schedules
from tocsin.config.settings import Settings
from tocsin_tasks.celery_tasks.runner import CeleryRunner

HOUR = timedelta(hours=1)


@pytest.fixture
def runner() -> Iterator[CeleryRunner]:
    runner = CeleryRunner(Settings(celery_app="celery_beat.shop_app:app"))
    runner._loaded()
    with app.connection() as connection:
        for queue in app.amqp.queues.values():
            queue(connection.default_channel).declare()
    return runner


MESSAGES: dict[str, dict[str, Any]] = {
    "plain": {},
    "args": {"args": '["a", 1, 2.5, null, true]'},
    "null and empty": {"args": "null", "kwargs": "[]"},
    "kwargs": {"kwargs": '{"region": "eu"}'},
    "typed": {"args": '[{"__type__": "datetime", "__value__": "2026-05-04T03:02:00+00:00"}]'},
    "typed for pickle": {
        "args": '[{"__type__": "date", "__value__": "2026-05-04"}]',
        "task": "shop.pickle",
    },
    "queue": {"queue": "high"},
    "exchange": {"exchange": "reports", "routing_key": "report"},
    "priority": {"priority": 0},
    "headers": {"headers": '{"x-source": "admin"}'},
    "expires": {"expires": datetime(2040, 1, 1, tzinfo=UTC)},
    "expire seconds": {"expire_seconds": 50},
    "expire seconds 0": {"expire_seconds": 0},
    "options of the task": {"task": "shop.all"},
    "queue over the task's": {"task": "shop.all", "queue": "high"},
    "class of the task": {"task": "shop.class"},
    "unregistered": {"task": "reports:daily"},
    "name ü ${x}": {},
}


@pytest.mark.slow
def test_tasks_are_sent_as_django_celery_beat_sends_them(runner: CeleryRunner, task: Any) -> None:
    from django_celery_beat.models import PeriodicTask
    from django_celery_beat.schedulers import DatabaseScheduler, ModelEntry

    stock = DatabaseScheduler(app, lazy=True)
    stock._schedule, stock._initial_read = {}, False
    queued_messages()
    different = {}
    for name, fields in MESSAGES.items():
        row = task(name, every=10, **{"task": "shop.untyped", **fields})
        now = datetime.now(UTC)
        stock.apply_async(ModelEntry(PeriodicTask.objects.get(pk=row.pk), app=app), advance=False)
        expected = queued_messages()
        document = job(row, now)
        send(runner, document.task.celery, claimed_run(document.name, now))
        sent = queued_messages()
        assert expected[0]["headers"]["periodic_task_name"] == name
        if sent != expected or len(sent) != 1:
            different[name] = (expected, sent)
    assert different == {}


def first(document: Any, after: datetime = NOW) -> datetime | None:
    return schedules.next_after(document.schedule, after)


def test_first_time_is_that_of_django_celery_beat(task: Any) -> None:
    """Each schedule is due at its first time here, and not a second before."""
    from django_celery_beat.models import PeriodicTask
    from django_celery_beat.schedulers import ModelEntry

    last = datetime.now(UTC).replace(microsecond=0)
    rows = {
        "interval": {"every": 90, "last_run_at": last},
        "interval with a start": {"every": 3600, "start_time": last + 2 * HOUR},
        "crontab": {"cron": "*/7 3-20 * * *", "last_run_at": last},
        "day and weekday": {"cron": "30 4 1-7 * 1", "last_run_at": last},
        "clocked": {"at": last + 5 * HOUR},
    }
    for name, fields in rows.items():
        row = PeriodicTask.objects.get(pk=task(name, **fields).pk)
        due = first(job(row, last), last)
        assert due is not None
        for instant, expected in (
            (due - timedelta(seconds=1), False),
            (due + timedelta(milliseconds=1), True),
        ):
            with at(instant):
                assert ModelEntry(row, app=app).is_due().is_due is expected, (name, due)


class at:
    """Override the current time in Celery and Django."""

    def __init__(self, instant: datetime) -> None:
        self._patches = [
            patch.object(app, "now", lambda: instant.astimezone(app.timezone)),
            patch("django_celery_beat.schedulers.ModelEntry._default_now", lambda _: instant),
            patch("django_celery_beat.models.now", lambda: instant),
            patch("django_celery_beat.tzcrontab.datetime", _clock(instant)),
            patch("django_celery_beat.clockedschedule.clocked.now", lambda _: instant),
        ]

    def __enter__(self) -> None:
        for each in self._patches:
            each.start()

    def __exit__(self, *_: object) -> None:
        for each in self._patches:
            each.stop()


def _clock(instant: datetime) -> type[datetime]:
    class Clock(datetime):
        @classmethod
        def now(cls, tz: Any = None) -> datetime:
            return instant.astimezone(tz)

    return Clock


@pytest.mark.slow
@pytest.mark.parametrize(
    ("fields", "reason"),
    [
        ({"solar_id": None}, "the task has no schedule"),
        ({"every": 367 * 86400}, "longer than 366 days; use a crontab"),
        ({"every": 60, "kwargs": "[1]"}, 'write {"region": "eu"}'),
        ({"every": 60, "priority": 300}, "255"),
        ({"cron": "61 * * * *"}, "the crontab is not valid"),
        ({"cron": "0 0 31 2 *"}, "never"),
        ({"every": 3600, "expires": NOW + HOUR, "start_time": NOW + 2 * HOUR}, "before the task expires"),
    ],
)
def test_row_that_cannot_be_a_job_is_refused_with_the_reason(task: Any, fields: Any, reason: str) -> None:
    from beatshard.celery_beat.django_jobs import RowError

    with pytest.raises(RowError, match=reason):
        job(task("wrong", **fields))


def test_interval_under_a_second_is_refused(task: Any) -> None:
    from django_celery_beat.models import IntervalSchedule

    from beatshard.celery_beat.django_jobs import RowError

    half = IntervalSchedule.objects.create(every=500_000, period="microseconds")
    with pytest.raises(RowError, match=r"every 0\.5 s; choose 1 second or more"):
        job(task("often", interval=half))


def test_crontab_waits_for_its_time_after_the_start(task: Any) -> None:
    future = task("future", cron="0 4 * * *", start_time=NOW + 24 * HOUR)
    assert first(job(future)) == datetime(2026, 5, 6, 2, tzinfo=UTC)
    past = task("past", cron="0 4 * * *", start_time=NOW - 24 * HOUR)
    assert job(past).schedule.start is None, "a start in the past makes nothing overdue"


def test_deadline_is_the_catch_up_window_only_of_one_off_crontabs(task: Any) -> None:
    """The sender applies `beat_cron_starting_deadline` to the other crontabs."""
    from beatshard.celery_beat import django_rows
    from beatshard.celery_beat.django_jobs import job_of_row

    for row in (
        task("once", cron="0 4 * * *", one_off=True),
        task("crontab", cron="0 4 * * *"),
        task("interval", every=60, one_off=True),
    ):
        read = django_rows.read([])[row.pk]
        catch_up = job_of_row(read, replace(project(), deadline=90), NOW).catch_up
        assert (catch_up.mode, catch_up.window_sec) == (
            ("none", 90) if row.name == "once" else ("latest", 60)
        )


def test_one_off_runs_at_the_first_time_of_its_schedule(task: Any) -> None:
    assert job(task("crontab", cron="0 4 * * *", one_off=True)).schedule.instant == datetime(
        2026, 5, 5, 2, tzinfo=UTC
    )
    started = task("interval", every=3600, one_off=True, start_time=NOW + HOUR)
    assert job(started).schedule.instant == NOW + HOUR
    assert job(task("past", at=NOW - HOUR)).schedule.instant == NOW


@pytest.fixture
def berlin(site: Any, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Set the process's time zone, as Django does when it loads a settings module."""
    with monkeypatch.context() as patched:
        patched.setenv("TZ", "Europe/Berlin")
        time.tzset()
        yield
    time.tzset()


@pytest.mark.slow
@pytest.mark.parametrize("use_tz", [True, False])
@pytest.mark.parametrize("aware", [True, False])
def test_times_are_read_and_written_according_to_the_settings(
    berlin: None, task: Any, use_tz: bool, aware: bool
) -> None:
    """`last_run_at` is read back as the instant that was written; django-celery-beat takes it for the same one."""
    from django.test import override_settings
    from django_celery_beat.models import PeriodicTask

    from beatshard.celery_beat import django_rows

    with override_settings(USE_TZ=use_tz, DJANGO_CELERY_BEAT_TZ_AWARE=aware):
        times = django_rows.RowTimes.of_settings()
        start = NOW if use_tz else NOW.astimezone(ZoneInfo("Europe/Berlin")).replace(tzinfo=None)
        row = task("one", every=3600, start_time=start)
        (read,) = django_rows.read([]).values()
        assert times.instant(read.start_time) == NOW
        assert abs((times.instant(read.date_changed) or NOW) - datetime.now(UTC)) < HOUR / 60
        assert django_rows.count_runs([(read, times.stored(NOW + HOUR), 1)]) == 1
        (read,) = django_rows.read([]).values()
        assert times.last_run(read) == NOW + HOUR
        assert times.trusted is (aware or not use_tz)
        PeriodicTask.objects.filter(pk=row.pk).delete()
