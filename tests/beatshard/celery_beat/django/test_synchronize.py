"""Rows of django-celery-beat as jobs, on real tables: what is copied, when, and what is written back."""

from __future__ import annotations

import threading
from contextlib import suppress
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from typing import Any
from unittest.mock import patch

import pytest

from tests.beatshard.celery_beat.django.beats import Beat, change
from tests.support.patience import PATIENCE
from tocsin.store.edits import job_edits
from tocsin.store.jobs import parse_ref
from tocsin.store.shards import connect, engine_for, parse_shards, transactions
from tocsin.store.triggers import partitions
from tocsin.store.triggers.firing import fire
from tocsin.store.triggers.plans import PlanCache

MINUTE, DAY = timedelta(minutes=1), timedelta(days=1)


def test_every_way_to_change_a_row_is_seen(beat: Beat, task: Any) -> None:
    from django.db import connection, transaction

    row = task("one", every=60)
    task("other", every=60)
    assert beat.copy().created == 2
    before = beat.jobs()
    assert (beat.copy().kept, beat.jobs()) == (2, before)
    change(lambda m: m.PeriodicTask.objects.filter(pk=row.pk).update(args='["a"]'))
    assert beat.copy().changed == 1
    change(lambda m: m.PeriodicTask.objects.bulk_update([m.PeriodicTask(pk=row.pk, name="new")], ["name"]))
    assert beat.copy().changed == 1
    assert beat.jobs()["new"] == before["one"], "a renamed task keeps its job and its time"
    change(lambda m: m.IntervalSchedule.objects.update(every=90))
    assert beat.copy().changed == 2
    assert {job[3]["everySec"] for job in beat.jobs().values()} == {90}
    with connection.cursor() as cursor:
        cursor.execute("DELETE FROM django_celery_beat_periodictask WHERE name = 'other'")
    assert beat.copy().removed == 1
    with suppress(ZeroDivisionError), transaction.atomic():
        change(lambda m: m.PeriodicTask.objects.update(name="rolled back"))
        raise ZeroDivisionError
    assert beat.copy().changed == 0
    assert list(beat.jobs()) == ["new"]


@pytest.mark.slow
def test_invalid_row_stops_no_other(beat: Beat, task: Any, caplog: pytest.LogCaptureFixture) -> None:
    for number in range(99):
        task(f"task {number}", every=60)
    wrong = task("wrong", every=60, args='{"a": 1}')
    assert beat.copy().created == 99
    beat.copy()
    assert caplog.text.count("args is not a JSON list; write [1, 2]") == 1
    change(lambda m: m.PeriodicTask.objects.filter(pk=wrong.pk).update(args="[]"))
    assert beat.copy().created == 1
    change(lambda m: m.PeriodicTask.objects.filter(pk=wrong.pk).update(headers="1"))
    beat.copy()
    assert beat.jobs()["wrong"][1:3] == (
        True,
        'not valid in the Django admin: headers is not a JSON object; write {"x-team": "ops"}',
    )
    change(lambda m: m.PeriodicTask.objects.filter(pk=wrong.pk).update(headers=""))
    beat.copy()
    assert beat.jobs()["wrong"][1:3] == (False, None)


@pytest.mark.slow
def test_values_that_cannot_be_read_or_stored_stop_no_other_row(beat: Beat, task: Any) -> None:
    from django.db import connection

    for name in ("args", "headers", "surrogate", "nested", "backslash", "stop"):
        task(name, every=60)
    task("zone", cron="0 4 * * *")
    beat.copy()
    for name, fields in {
        "args": {"args": r'["a\u0000"]'},
        "headers": {"headers": r'{"\u0000": 1}'},
        "surrogate": {"kwargs": r'{"a": "\ud800"}'},
        "nested": {"args": "[" * 5000 + "]" * 5000},
        "backslash": {"args": r'["\\u0000"]'},
        "stop": {"enabled": False},
    }.items():
        change(lambda m, name=name, fields=fields: m.PeriodicTask.objects.filter(name=name).update(**fields))
    with connection.cursor() as cursor:
        cursor.execute("UPDATE django_celery_beat_crontabschedule SET timezone = 'Europe/Berln'")
    task("new", every=60)
    for copier in (beat.copier, beat.another()):
        copier.run_once()
        assert {name for name, job in beat.jobs().items() if not job[1]} == {"backslash", "new"}
    assert "args has U+0000 or half of a surrogate pair" in beat.jobs()["args"][2]


@pytest.mark.slow
def test_overdue_row_that_never_ran_runs_once(beat: Beat, task: Any) -> None:
    now = datetime.now(UTC)
    daily = [{"every": 86400}, {"cron": "0 4 * * *"}]
    overdue = [*daily, *({**fields, "one_off": True} for fields in daily)]
    rows = [task(f"overdue {number}", **fields) for number, fields in enumerate(overdue)]
    for number, fields in enumerate([*overdue, {"at": now}]):
        task(f"starts later {number}", start_time=now + DAY, **fields)
    change(lambda m: m.PeriodicTask.objects.update(date_changed=now - 3 * DAY))
    beat.copy()
    assert beat.fire() == sorted(f"beat.django-{row.pk}" for row in rows)
    assert beat.fire() == []


@pytest.mark.slow
def test_disabled_row_pauses_its_job_and_leaves_an_operators_pause(beat: Beat, task: Any) -> None:
    row = task("one", every=60)
    beat.copy()
    (job, *_) = beat.jobs()["one"]
    row.enabled = False
    row.save()
    beat.copy()
    assert beat.jobs()["one"][:3] == (job, True, "disabled in the Django admin")
    row.enabled = True
    row.save()
    beat.copy()
    assert beat.jobs()["one"][:3] == (job, False, None)
    assert beat.fire() == [], "no run for having been enabled"
    ref = parse_ref(f"name:beat.django-{row.pk}", "default")
    shards = parse_shards(beat.url)
    transactions.at(
        shards, ref.partition, lambda conn, _: job_edits.set_paused(conn, ref, True, "incident 7")
    )
    for enabled in (False, True):
        change(
            lambda m, enabled=enabled: m.PeriodicTask.objects.update(enabled=enabled, name=f"now {enabled}")
        )
        beat.copy()
    assert beat.jobs()["now True"][:3] == (job, True, "incident 7")


@pytest.mark.slow
def test_edit_of_the_schedule_of_a_job_is_undone(beat: Beat, task: Any) -> None:
    rows = [task("interval", every=60), task("crontab", cron="*/5 4 * * mon-fri")]
    beat.copy()
    before = beat.jobs()
    for row in rows:
        ref = parse_ref(f"name:beat.django-{row.pk}", "default")
        with engine_for(beat.url).begin() as conn:
            job_edits.edit(conn, ref, lambda document: {**document, "schedule": {"cron": "0 9 * * *"}})
    assert (beat.copy().changed, beat.copy().kept) == (2, 2)
    assert beat.jobs() == before


@pytest.mark.slow
def test_weekly_task_keeps_its_time_and_runs_once_if_overdue(beat: Beat, task: Any) -> None:
    now = datetime.now(UTC)
    task("six days ago", every=7 * 86400, last_run_at=now - 6 * DAY)
    task("eight days ago", every=7 * 86400, last_run_at=now - 8 * DAY)
    late = task("overdue crontab", cron="0 4 * * *", last_run_at=now - 2 * DAY)
    task("crontab", cron="0 4 * * *")
    beat.copy()
    assert abs(beat.jobs()["six days ago"][4] - (now + DAY)) < MINUTE
    names = {
        job: f"beat.django-{pk}"
        for pk, job in change(lambda m: m.PeriodicTask.objects.values_list("pk", "name"))
    }
    assert beat.fire() == sorted([names["eight days ago"], names["overdue crontab"]])
    assert beat.fire() == []
    task("five times overdue", every=10, last_run_at=datetime.now(UTC) - timedelta(seconds=58))
    beat.copy()
    assert len(beat.fire()) == 1
    before = beat.jobs()
    for _ in range(10):
        beat.another().run_once()
    assert beat.jobs() == before, "a start moves nothing"
    late.refresh_from_db()
    assert (late.last_run_at.hour, late.total_run_count) == (beat.jobs()["overdue crontab"][4].hour, 1)


@pytest.mark.gate
@pytest.mark.long
def test_runs_are_counted_once_by_several_beats(beat: Beat, task: Any) -> None:
    row = task("often", every=1, last_run_at=datetime.now(UTC) - 5 * timedelta(seconds=1), total_run_count=40)
    beat.copy()
    other = beat.another()
    fired = 0
    while fired < 5:
        fired += len(beat.fire())
        for copier in (beat.copier, other):
            copier.run_once()
    row.refresh_from_db()
    runs, last = beat.db.execute("SELECT count(*), max(scheduled_at) FROM runs").fetchone() or ()
    assert (row.total_run_count, row.last_run_at) == (40 + runs, last)


@pytest.mark.slow
def test_one_off_runs_once_and_again_when_it_is_enabled(beat: Beat, task: Any) -> None:
    row = task("once", at=datetime.now(UTC) - DAY)
    beat.copy()
    assert len(beat.fire()) == 1
    beat.copy()
    row.refresh_from_db()
    assert row.enabled, "the sender reads the row again"
    beat.db.execute("UPDATE runs SET status = 'cancelled', finished_at = now(), error = 'not sent: disabled'")
    beat.copy()
    assert len(beat.fire()) == 1, "a row that was disabled only for a moment is not lost"
    beat.db.execute("UPDATE runs SET status = 'succeeded', finished_at = now() WHERE finished_at IS NULL")
    beat.another().run_once()  # the beat that fired died before it could disable the row
    row.refresh_from_db()
    assert (row.enabled, row.total_run_count, row.last_run_at) == (False, 0, None)
    assert beat.jobs() == {}
    row.enabled = True
    row.save()
    beat.copy()
    assert len(beat.fire()) == 1
    later = datetime.now(UTC) + DAY
    change(lambda m: m.ClockedSchedule.objects.update(clocked_time=later))  # before the row is disabled
    beat.copy()
    row.refresh_from_db()
    assert row.enabled, "a new time is not lost"
    assert beat.jobs()["once"][4] == later


def test_task_that_has_expired_is_disabled(beat: Beat, task: Any) -> None:
    now = datetime.now(UTC)
    gone = task("gone", every=60, expires=now - MINUTE)
    task("going", every=60, expires=now + 10 * MINUTE)
    beat.copy()
    gone.refresh_from_db()
    assert not gone.enabled
    assert datetime.fromisoformat(beat.jobs()["going"][3]["end"]) < now + 10 * MINUTE


@pytest.mark.slow
def test_times_run_by_celery_beat_are_not_repeated(beat: Beat, task: Any) -> None:
    now = datetime.now(UTC)
    row = task("hourly", every=3600, last_run_at=now - timedelta(minutes=70))
    beat.copy()
    assert beat.jobs()["hourly"][4] < now, "due"
    change(lambda m: m.PeriodicTask.objects.filter(pk=row.pk).update(last_run_at=now - 9 * MINUTE))
    beat.copy()
    assert beat.jobs()["hourly"][4] == now + 51 * MINUTE
    assert beat.fire() == []


def test_older_read_never_replaces_a_newer_one(beat: Beat, task: Any) -> None:
    from beatshard.celery_beat import django_rows

    task("old", every=60)
    has_read, go_on = threading.Event(), threading.Event()
    read = django_rows.read

    def slow(known: Any) -> Any:
        rows = read(known)
        has_read.set()
        assert go_on.wait(PATIENCE)
        return rows

    first = threading.Thread(target=beat.copy)
    with patch.object(django_rows, "read", slow):
        first.start()
        assert has_read.wait(PATIENCE)
    change(lambda m: m.PeriodicTask.objects.update(name="new"))
    assert beat.another().run_once() is None
    go_on.set()
    first.join()
    beat.another().run_once()
    assert list(beat.jobs()) == ["new"]


def test_row_that_changed_since_it_was_read_is_not_written(beat: Beat, task: Any) -> None:
    from beatshard.celery_beat import django_rows

    now = datetime.now(UTC)
    row = task("once", at=now, last_run_at=now - DAY)
    (read,) = django_rows.read([]).values()
    change(lambda m: m.ClockedSchedule.objects.update(clocked_time=now + DAY))
    assert not django_rows.disable(read)
    change(lambda m: m.PeriodicTask.objects.update(last_run_at=now))
    assert django_rows.count_runs([(read, now, 1)]) == 0, "another beat has counted it"
    row.refresh_from_db()
    assert (row.enabled, row.total_run_count) == (True, 0)


@pytest.mark.slow
def test_jobs_and_runs_are_found_in_every_shard(beat: Beat, task: Any, sharded: str) -> None:
    from beatshard.celery_beat.django_synchronize import Copier

    shards = parse_shards(sharded)
    for number in range(20):
        task(f"task {number}", every=3600, last_run_at=datetime.now(UTC) - 2 * timedelta(hours=1))
    copier = Copier(shards=shards, namespace="default", project=beat.copier.project)
    assert copier.run_once().created == 20
    fired = []
    for shard in shards.shards:
        with connect(shard.url) as db:
            owned = {t.partition: t.epoch for t in partitions.acquire(db, sorted(shard.partitions()), "node")}
            fired.append(len(fire(db, PlanCache(), owned, limit=100).runs))
    assert sum(fired) == 20
    assert min(fired) > 0
    copier.run_once()
    assert change(lambda m: m.PeriodicTask.objects.filter(total_run_count=1).count()) == 20
    assert copier.run_once().kept == 20
    for shard in shards.shards:
        engine_for(shard.url).dispose()


@pytest.mark.slow
def test_projects_do_not_take_each_others_jobs(
    beat: Beat, task: Any, caplog: pytest.LogCaptureFixture
) -> None:
    task("one", every=60)
    beat.copy()
    before = beat.jobs()
    other = beat.another()
    other.project = replace(other.project, app="other")
    assert other.run_once().created == 0
    assert "exists and is not of the app 'other'; use a tocsin database for each project" in caplog.text
    assert beat.jobs() == before
