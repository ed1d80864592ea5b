"""Each of Celery's `beat_*` settings works, or is named in a warning at the start."""

from __future__ import annotations

import re
from datetime import UTC, datetime, timedelta
from typing import Any
from uuid import uuid4

import celery
import pytest
from celery import Celery
from celery.app.defaults import DEFAULTS
from celery.schedules import crontab
from msgspec.structs import replace

from beatshard.celery_beat.entries import document
from beatshard.celery_beat.importing import from_beat
from tests.beatshard.celery_beat.beat_processes import check_beat_settings
from tests.beatshard.celery_beat.sending import NOW, claimed, received, result_of, runner_of
from tests.support.paths import ROOT
from tocsin import clock
from tocsin.model.catch_up import decide_catch_up
from tocsin.model.problems import parse_job
from tocsin.model.tasks.celery_task import ROW_NAME
from tocsin.store.attempts.records import Ending

FIRST_MISSED = datetime(2026, 5, 4, 4, tzinfo=UTC)


def app_with(schedule: Any, deadline: int | None, broker: str = "memory://") -> Celery:
    app = Celery("team", broker=broker, set_as_current=False)
    app.conf.update(task_default_queue=uuid4().hex, beat_cron_starting_deadline=deadline, result_expires=None)
    app.conf.beat_schedule = {"tick": {"task": "team.tick", "schedule": schedule}}
    return app


def test_reference_has_every_beat_setting_of_celery() -> None:
    page = (ROOT / "docs/reference/celery-beat.md").read_text()
    documented = set(re.findall(r"^\| `(beat_\w+)` \|", page, re.MULTILINE))
    missing = {name for name in DEFAULTS if name.startswith("beat_")} - documented
    assert missing == set(), "support the setting or add it to _IGNORED_SETTINGS, and give it a row"


@pytest.mark.slow
@pytest.mark.parametrize("scheduler", ["beatshard.Scheduler", "beatshard.LeaseScheduler"])
def test_settings_work_or_are_named_in_a_warning(scheduler, database_url, private_broker, tmp_path) -> None:
    check_beat_settings(scheduler, database_url, private_broker, tmp_path)


@pytest.mark.parametrize("job_name", ["beat.tick", "beat.django-x"])
@pytest.mark.parametrize(
    ("minute", "deadline", "outage", "count"),
    [
        ("0", None, 20, 1),
        ("0", 10, 20, 0),
        ("0", 900, 600, 1),
        ("0", 900, 7800, 1),
        ("0", 900, 9000, 0),
        ("*", 3600, 3010, 1),
    ],
)
def test_deadline_sends_the_tasks_that_celery_beat_sends(
    database_url, redis_url, monkeypatch, job_name, minute, deadline, outage, count
) -> None:
    now = FIRST_MISSED + timedelta(seconds=outage)
    monkeypatch.setattr(clock, "now", lambda: now)
    with app_with(crontab(minute), deadline, redis_url) as app:
        stock = crontab(minute, app=app, nowfun=lambda: now)
        is_overlooked = celery.VERSION < (5, 7) and outage == 7800  # the last of several missed times
        assert stock.is_due(FIRST_MISSED - timedelta(seconds=1)).is_due == (count and not is_overlooked)
        fields = document("tick", app.conf.beat_schedule["tick"], app="team", zone="UTC", now=now)
        job = parse_job(fields)
        assert job.schedule is not None
        decision = decide_catch_up(job.schedule, job.catch_up, FIRST_MISSED, now)
        assert decision.fire is not None
        assert decision.next is not None
        assert decision.next > now
        task = {"name": "team.tick", "headers": {ROW_NAME: "tick"}}
        run = claimed((NOW - decision.fire).total_seconds(), task, schedule=fields["schedule"])
        result = result_of(
            runner_of(app, database_url=database_url, broker_url=redis_url), replace(run, job_name=job_name)
        )
        assert (len(received(app)), result.ending) == (count, Ending.SUCCEEDED if count else Ending.CANCELLED)
        assert count or "beat_cron_starting_deadline" in str(result.error)


def test_deadline_spares_intervals_manual_runs_and_short_delays(database_url, redis_url, monkeypatch) -> None:
    monkeypatch.setattr(clock, "now", lambda: NOW)
    cron = {"cron": "* * * * *"}
    runs = [claimed(20), replace(claimed(20, schedule=cron), is_scheduled=False), claimed(10, schedule=cron)]
    with app_with(crontab(), 1, redis_url) as app:
        runner = runner_of(app, database_url=database_url, broker_url=redis_url)
        assert [result_of(runner, run).ending for run in runs] == [Ending.SUCCEEDED] * 3


@pytest.mark.parametrize(
    ("schedule", "expected"), [(crontab("0"), ("changed", "none", 90)), (3600, ("imported", "latest", 60))]
)
def test_import_turns_the_deadline_into_a_catch_up_policy(schedule, expected) -> None:
    (entry,) = from_beat(app_with(schedule, 90))
    assert entry.job is not None
    assert (entry.result, entry.job.catch_up.mode, entry.job.catch_up.window_sec) == expected
