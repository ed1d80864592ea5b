"""Warning about entries of RedBeat that this beat does not run."""

from __future__ import annotations

import socket
from pathlib import Path
from typing import Any

import pytest
from celery import Celery
from celery.schedules import schedule

from beatshard.celery_beat import other_schedulers
from tests.support.patience import PATIENCE


def app_with(**conf: Any) -> Celery:
    app = Celery("shop", broker="memory://", set_as_current=False)
    app.conf.update(conf)
    return app


def warnings(app: Celery, caplog: pytest.LogCaptureFixture) -> list[str]:
    caplog.clear()
    other_schedulers.warn(app, "shop", django=False).join(PATIENCE)
    return [record.getMessage() for record in caplog.records if record.name == other_schedulers.__name__]


def test_entries_of_redbeat_are_counted(
    redis_url: str, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    from redbeat import RedBeatSchedulerEntry

    settings = {"beat_scheduler": "redbeat.RedBeatScheduler", "redbeat_key_prefix": f"{tmp_path.name}:"}
    entries = {"in settings": {"task": "shop.plain", "schedule": 30}}
    app = app_with(redbeat_redis_url=redis_url, redbeat_lock_key=None, beat_schedule=entries, **settings)
    assert warnings(app, caplog) == []
    for name in ("in settings", "one", "two", "stopped"):
        enabled = name != "stopped"
        RedBeatSchedulerEntry(name, "shop.plain", schedule(60), enabled=enabled, app=app).save()
    assert warnings(app, caplog) == [
        "other_scheduler_ignored scheduler=redbeat entries=2: its entries do not run; write them as job files with:"
        " tocsin import redbeat -A shop jobs"
    ]


def test_store_that_does_not_respond_is_not_waited_for(
    caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(other_schedulers, "_WAIT", 0.2)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        app = app_with(redbeat_redis_url=f"redis://127.0.0.1:{silent.getsockname()[1]}/0")
        (message,) = warnings(app, caplog)
    assert message.startswith("other_scheduler_ignored scheduler=redbeat entries=unknown: ")


def test_scheduler_is_only_reported_if_it_keeps_entries(caplog: pytest.LogCaptureFixture) -> None:
    for name in ("celery.beat:PersistentScheduler", "beatshard.Scheduler", "beatshard:DjangoScheduler"):
        assert warnings(app_with(beat_scheduler=name), caplog) == []
    (message,) = warnings(app_with(beat_scheduler="shop.MongoScheduler"), caplog)
    assert message.startswith("other_scheduler_ignored scheduler=shop.MongoScheduler entries=unknown: ")
