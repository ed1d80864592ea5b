"""`tocsin import`: entries of a Celery app and of a real Redis with RedBeat as job files that lint accepts."""

from __future__ import annotations

import json
import sys
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from pathlib import Path
from types import ModuleType
from typing import Any

import pytest
import yaml
from celery import Celery
from celery.schedules import crontab, schedule
from redis import Redis

from tests.cli.conftest import Cli

ENTRIES = {
    "close-day": {"task": "shop.close", "schedule": crontab(hour=2, minute=30), "options": {"queue": "high"}},
    "probe": {"task": "shop.probe", "schedule": 30.0, "options": {"serializer": "json"}},
    "fast": {"task": "shop.probe", "schedule": 0.2},
    "later": {"task": "shop.probe", "schedule": 30.0, "options": {"countdown": 3}},
}


@pytest.fixture
def shop(monkeypatch: pytest.MonkeyPatch) -> Callable[..., Celery]:
    """Make an app that `-A shop_beat:app` names."""

    def make(**conf: Any) -> Celery:
        module = ModuleType("shop_beat")
        module.app = Celery("shop", broker="memory://", set_as_current=False)  # type: ignore[attr-defined]
        module.app.conf.update(timezone="Europe/Berlin", **conf)
        monkeypatch.setitem(sys.modules, "shop_beat", module)
        return module.app

    return make


def files(directory: Path) -> dict[str, Any]:
    return {
        path.name.removesuffix(".tocsin.yaml"): yaml.safe_load(path.read_text())
        for path in directory.iterdir()
    }


def test_import_reports_every_entry(shop: Callable[..., Celery], cli: Cli, tmp_path: Path) -> None:
    shop(beat_schedule=ENTRIES, result_expires=None)
    done = cli("import", "beat", "-A", "shop_beat:app", str(tmp_path), "-o", "json")
    assert done.code == 1, "some entries were refused"
    report = {item["entry"]: (item["result"], item["job"], item["detail"]) for item in json.loads(done.out)}
    assert report == {
        "close-day": ("imported", "beat.close-day", ""),
        "probe": ("changed", "beat.probe", "without serializer: set it on the task"),
        "fast": ("refused", None, "it runs every 0.2 s; use an interval of at least one second"),
        "later": (
            "refused",
            None,
            "a job has no option countdown; send the task from another task that adds them",
        ),
    }
    assert cli("lint", str(tmp_path)).code == 0
    job = files(tmp_path)["beat.close-day"]
    assert job["schedule"] == {"cron": "30 2 * * *", "timeZone": "Europe/Berlin", "dayMatch": "all"}
    assert job["task"] == {"celery": {"name": "shop.close", "queue": "high"}}
    assert "labels" not in job, "beat removes jobs with its labels"


def test_edited_file_is_kept(shop: Callable[..., Celery], cli: Cli, tmp_path: Path) -> None:
    shop(beat_schedule={"close-day": ENTRIES["close-day"]}, result_expires=None)
    command = ("import", "beat", "-A", "shop_beat:app", str(tmp_path))
    assert cli(*command).code == 0
    (file,) = tmp_path.iterdir()
    written = file.read_text()
    file.write_text("name: edited\n")
    assert cli(*command).code == 2
    assert file.read_text() == "name: edited\n"
    assert cli(*command, "--force").code == 0
    assert file.read_text() == written
    printed = cli(*command[:-1])
    assert (printed.out, "imported" in printed.err) == (written, True)


def test_entries_of_redbeat(shop: Callable[..., Celery], redis_url: str, cli: Cli, tmp_path: Path) -> None:
    from redbeat import RedBeatSchedulerEntry
    from redbeat.schedules import rrule

    prefix = f"{tmp_path.name}:"
    settings = {"redbeat_redis_url": redis_url, "redbeat_key_prefix": prefix, "redbeat_lock_key": None}
    app = shop(beat_schedule={"in settings": ENTRIES["probe"]}, **settings)
    last = datetime.now(UTC).replace(microsecond=0) - timedelta(days=6)

    def save(name: str, when: Any, **fields: Any) -> None:
        RedBeatSchedulerEntry(name, "shop.report", when, app=app, **fields).save()

    save("in settings", schedule(30))
    save("weekly", schedule(timedelta(days=7)), args=["eu"], kwargs={"x": 1}, last_run_at=last)
    save(
        "weekdays",
        crontab(hour=4, minute=5, day_of_week="mon-fri"),
        options={"expires": last + timedelta(999)},
    )
    save("stopped", schedule(60), enabled=False, options={"priority": 3})
    save("by rule", rrule("DAILY"))
    save("deleted", schedule(60))
    RedBeatSchedulerEntry("deleted", app=app).delete()

    with Redis.from_url(redis_url) as redis:
        redis.hset(f"{prefix}damaged", "definition", "{nope")
        redis.zadd(f"{prefix}:schedule", {f"{prefix}damaged": 1})
    done = cli("import", "redbeat", "-A", "shop_beat:app", str(tmp_path / "jobs"))
    assert done.code == 1
    report = {line.split("  ")[1].strip(): line for line in done.out.splitlines()[1:]}
    assert {name: line.split()[0] for name, line in report.items()} == {
        "in settings": "skipped", "weekly": "imported", "weekdays": "imported", "stopped": "imported",
        "by rule": "refused", f"{prefix}damaged": "refused",
    }  # fmt: skip
    assert "no schedule of type rrule; write it as a crontab" in report["by rule"]
    assert cli("lint", str(tmp_path / "jobs")).code == 0
    jobs = files(tmp_path / "jobs")
    assert jobs["beat.weekly"]["schedule"]["anchor"] == f"{last:%Y-%m-%dT%H:%M:%SZ}", "it runs tomorrow"
    assert jobs["beat.weekly"]["task"] == {
        "celery": {"name": "shop.report", "args": ["eu"], "kwargs": {"x": 1}}
    }
    assert jobs["beat.weekdays"]["schedule"]["cron"] == "5 4 * * 1,2,3,4,5"
    assert (
        jobs["beat.weekdays"]["task"]["celery"]["expiresAt"] == f"{last + timedelta(999):%Y-%m-%dT%H:%M:%SZ}"
    )
    assert (jobs["beat.stopped"]["paused"], jobs["beat.stopped"]["task"]["celery"]["priority"]) == (True, 3)


@pytest.mark.parametrize(
    ("arguments", "code", "message"),
    [
        (["beat", "-A", "no_such_app"], 2, "cannot be imported: ModuleNotFoundError"),
        (["beat"], 2, "pass it as for celery: tocsin import beat -A proj"),
        (["redbeat", "-A", "shop_beat:app"], 6, "redbeat_redis_url is not set"),
    ],
)
def test_unreadable_source_is_rejected(
    arguments: list[str], code: int, message: str, shop: Callable[..., Celery], cli: Cli
) -> None:
    shop()
    done = cli("import", *arguments)
    assert (done.code, done.out, message in done.err) == (code, "", True), done.err
