"""`tocsin import django-celery-beat`, and the warning of a beat that does not run the tasks."""

from __future__ import annotations

import json
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest
import yaml

from beatshard.celery_beat import other_schedulers
from celery_beat.shop_app import app
from tests.support.patience import PATIENCE
from tocsin_cli.main import run

DAY = timedelta(days=1)


def test_tasks_become_job_files(task: Any, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    now = datetime.now(UTC).replace(microsecond=0)
    task("nightly", cron="0 4 * * 1-5", args='["a"]', queue="high", priority=3, expire_seconds=60)
    task("hourly", every=3600, last_run_at=now, headers='{"x-team": "ops"}')
    task("from next week", every=3600, start_time=now + 7 * DAY)
    task("stopped", every=60, enabled=False)
    task("once", at=now + DAY)
    task("done", at=now - DAY, enabled=False)
    task("late", at=now - DAY)
    task("wrong", every=60, args="1")
    task("celery.backend_cleanup", cron="0 4 * * *")
    command = ["import", "django-celery-beat", "-A", "celery_beat.shop_app:app", str(tmp_path)]
    assert run([*command, "-o", "json"]) == 1
    report = {item.pop("entry"): item for item in json.loads(capsys.readouterr().out)}
    assert {name: item["result"] for name, item in report.items()} == {
        "nightly": "imported", "hourly": "imported", "from next week": "imported", "stopped": "imported",
        "once": "changed", "done": "skipped", "late": "refused", "wrong": "refused",
        "celery.backend_cleanup": "skipped",
    }  # fmt: skip
    assert report["wrong"]["detail"] == "args is not a JSON list; write [1, 2]"
    assert run(["lint", str(tmp_path)]) == 0
    jobs = {(job := yaml.safe_load(path.read_text()))["description"]: job for path in tmp_path.iterdir()}
    nightly = jobs["nightly"]
    assert nightly["schedule"] == {
        "cron": "0 4 * * 1,2,3,4,5",
        "timeZone": "Europe/Berlin",
        "dayMatch": "all",
    }
    sent = {"name": "site.note", "args": ["a"], "queue": "high", "priority": 3, "expiresSec": 60}
    assert nightly["task"]["celery"] == {**sent, "headers": {"periodic_task_name": "nightly"}}
    assert jobs["hourly"]["schedule"]["anchor"] == f"{now:%Y-%m-%dT%H:%M:%SZ}"
    assert "start" not in jobs["hourly"]["schedule"]
    assert jobs["from next week"]["schedule"]["start"] == f"{now + 7 * DAY:%Y-%m-%dT%H:%M:%SZ}"
    assert jobs["stopped"]["paused"] is True
    assert jobs["once"]["schedule"]["at"] == f"{now + DAY:%Y-%m-%dT%H:%M:%SZ}"


def test_subclass_of_the_database_scheduler_is_reported(
    site: Any, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    from django_celery_beat.schedulers import DatabaseScheduler

    monkeypatch.setitem(globals(), "Offset", type("Offset", (DatabaseScheduler,), {}))
    monkeypatch.setitem(app.conf, "beat_scheduler", f"{__name__}:Offset")
    other_schedulers.warn(app, "shop", django=False).join(PATIENCE)
    assert "the tasks in the table run, but the code of this class does not; start beat with" in caplog.text


@pytest.mark.slow
def test_rows_are_compared_without_a_write(
    task: Any, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    from django.db import connection
    from django.test.utils import CaptureQueriesContext

    now = datetime.now(UTC).replace(microsecond=0)
    task("nightly", cron="0 4 * * 1-5", last_run_at=now)
    task("overdue", cron="0 4 * * *", last_run_at=now - 2 * DAY)
    task("hourly", every=3600, last_run_at=now)
    task("clocked", at=now + DAY, start_time=now + 2 * DAY)
    task("ending", every=3600, last_run_at=now, expires=now + DAY / 16)
    task("expired", every=60, expires=now - DAY)
    task("stopped", every=60, enabled=False)
    task("wrong", every=60, args="[")
    task("started", cron="0 4 29 2 *", start_time=now - DAY)
    entries = {"new": {"task": "shop.plain", "schedule": 77, "one_off": True}}
    app.finalize()  # adds entries, which must not end up among those of this test
    monkeypatch.setitem(app.conf, "beat_schedule", entries)
    with CaptureQueriesContext(connection) as queries:
        assert run(["compare", "-A", "celery_beat.shop_app:app", "-o", "json"]) == 1
    assert {query["sql"].split()[0] for query in queries} == {"SELECT"}
    report = {item.pop("entry"): item for item in json.loads(capsys.readouterr().out)}
    different = {name: item["differences"][0][:25] for name, item in report.items() if item["differences"]}
    assert different == {"wrong": "tocsin refuses it: args i", "started": "only celery beat sends it"}
    counts = {name: len(item["celery"]) for name, item in report.items() if name not in different}
    assert counts == {
        "nightly": 3, "overdue": 3, "hourly": 3, "clocked": 1, "ending": 1, "expired": 0, "new": 1,
        "celery.backend_cleanup": 3,
    }  # fmt: skip


def test_beat_that_does_not_run_the_tasks_reports_them(task: Any, caplog: pytest.LogCaptureFixture) -> None:
    for name in ("one", "two", "celery.backend_cleanup"):
        task(name, every=60)
    task("stopped", every=60, enabled=False)
    for django in (True, False):
        other_schedulers.warn(app, "shop", django=django).join(PATIENCE)
    (message,) = [
        record.getMessage() for record in caplog.records if record.name == other_schedulers.__name__
    ]
    assert message == (
        "other_scheduler_ignored scheduler=django-celery-beat entries=2: its entries do not run; start beat with"
        " -S beatshard.DjangoScheduler, which runs them"
    )
