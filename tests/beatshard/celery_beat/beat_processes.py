"""Real beats of the sample apps."""

from __future__ import annotations

import json
import re
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any
from uuid import uuid4

from celery import Celery
from celery.app.defaults import DEFAULTS

from tests.support.paths import APPS
from tests.support.patience import PATIENCE, eventually
from tests.support.processes import Process


def hooked_beat(scheduler: str, database_url: str, broker_url: str, **env: str) -> Process:
    env |= {"TOCSIN_DATABASE_URL": database_url, "CELERY_BROKER_URL": broker_url, "HOOKED_QUEUE": uuid4().hex}
    command = [sys.executable, "-m", "celery", "-A", "celery_beat.hooked_app", "beat", "-S", scheduler]
    return Process([*command, "-l", "INFO"], env=env, cwd=APPS, name="beat")


def check_beat_settings(
    scheduler: str, database_url: str, broker_url: str, directory: Path, **env: str
) -> None:
    """Start a beat with Celery's `beat_*` settings, and check its warnings, its file and its remote control."""
    loop_settings = {
        "beat_max_loop_interval": 5,
        "beat_sync_every": 1,
        "beat_schedule_filename": str(directory / "last-runs"),
    }
    remote_control = {"beat_enable_remote_control": True, "beat_remote_control_max_tick_age": PATIENCE}
    env["HOOKED_SETTINGS"] = json.dumps(loop_settings | remote_control)
    with hooked_beat(scheduler, database_url, broker_url, **env) as process:
        process.wait_for_line("published hooked.added")
        if "beat_enable_remote_control" in DEFAULTS:  # since Celery 5.7
            with Celery(broker=broker_url, set_as_current=False) as app:
                (reply,) = eventually(app.control.ping)
            assert [name.partition("@")[0] for name in reply] == ["celerybeat"]
        assert process.terminate() == 0
    has_own_class = scheduler == "beatshard.LeaseScheduler"
    ignored = re.findall(r"beat_setting_ignored setting=(\w+)", process.text())
    assert sorted(ignored) == ([] if has_own_class else sorted(loop_settings))
    assert any(directory.glob("last-runs*")) == has_own_class


@contextmanager
def beat(
    database_url: str,
    broker_url: str,
    options: dict[str, Any] | None = None,
    *,
    ready: bool = True,
    **env: str,
) -> Iterator[Process]:
    """A beat that sends the entry."""
    env |= {
        "TEAM_BROKER": broker_url,
        "TEAM_BROKER_OPTIONS": json.dumps(options or {}),
        "PYTHONUNBUFFERED": "1",
    }
    command = [sys.executable, "-m", "celery", "-A", "celery_beat.outage_app", "beat", "-l", "INFO"]
    command += ["-S", "beatshard.Scheduler"]
    with Process(command, env={**env, "TOCSIN_DATABASE_URL": database_url}, cwd=APPS, name="beat") as process:
        if ready:
            process.wait_for_line("beat_ready")
        yield process
        assert process.terminate(PATIENCE) == 0
