"""Real beats of the sample apps."""

from __future__ import annotations

import json
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any
from uuid import uuid4

from tests.support.paths import APPS
from tests.support.patience import PATIENCE
from tests.support.processes import Process


def hooked_beat(scheduler: str, database_url: str, broker_url: str, **env: str) -> Process:
    env |= {"TOCSIN_DATABASE_URL": database_url, "CELERY_BROKER_URL": broker_url, "HOOKED_QUEUE": uuid4().hex}
    command = [sys.executable, "-m", "celery", "-A", "celery_beat.hooked_app", "beat", "-S", scheduler]
    return Process([*command, "-l", "INFO"], env=env, cwd=APPS, name="beat")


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
