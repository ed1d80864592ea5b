"""Celery app whose entries have the kinds in GENERATED_KINDS. The argument of a task is the number of its entry."""

from __future__ import annotations

import os
import time
from datetime import UTC, datetime
from pathlib import Path

from celery import Celery, Task, signals
from kombu import Exchange, Queue

from beatshard.celery_beat.entries import SENDING

KINDS = os.environ["GENERATED_KINDS"].split()
DIRECTORY = Path(os.environ["GENERATED_DIRECTORY"])
SLOW_SECONDS = 8  # longer than the short timeout and the grace of a lease
OPTIONS = {
    "unencodable": {"headers": {"tenant": object()}},
    "refused_header": {"headers": {"CC": "not a list"}},
    "far_expiry": {"expires": datetime(2099, 1, 1, tzinfo=UTC)},
    "missing_exchange": {"queue": Queue("other", Exchange("missing", "topic"), "key"), "declare": []},
}

app = Celery("generated", broker=os.environ["GENERATED_BROKER"])
app.conf.task_default_queue = "generated"
app.conf.beat_schedule = {
    f"entry-{number}": {
        "task": kind,
        "args": [number],
        "schedule": int(os.environ["GENERATED_PERIOD"]),
        "options": OPTIONS.get(kind, {}),
    }
    for number, kind in enumerate(KINDS)
}
SENDING["timeoutSec"] = int(os.environ["GENERATED_TIMEOUT"])
# The judge requires every time, and a loaded machine may need over a minute for the backlog of a restart.
SENDING["catchUp"] = {"mode": "latest", "windowSec": 3600}


class Singleton(Task):
    """Task with a lock that its worker frees. As in celery-once, an error of the broker leaves the lock held."""

    def apply_async(self, args=None, kwargs=None, **options):
        lock = DIRECTORY / f"lock-{args[0]}"
        if lock.exists():
            return None
        lock.touch()
        return super().apply_async(args, kwargs, **options)


class Raising(Task):
    def apply_async(self, args=None, kwargs=None, **options):
        raise LookupError("unknown tenant")


@app.task(name="singleton", base=Singleton)
def singleton(number): ...


@app.task(name="raising", base=Raising)
def raising(number): ...


def _block_once(kind):
    def handler(sender, **_):
        if sender == kind and not (mark := DIRECTORY / kind).exists():
            mark.touch()
            time.sleep(SLOW_SECONDS)  # noqa: TID251  # the app's own slow code

    return handler


signals.before_task_publish.connect(_block_once("slow_before"), weak=False)
signals.after_task_publish.connect(_block_once("slow_after"), weak=False)
