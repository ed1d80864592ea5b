"""App with a scheduler class of its own, which keeps one-off tasks and their state in a shared file."""

from __future__ import annotations

import json
import os
import signal
import time
from pathlib import Path
from typing import Any

from celery import Celery
from celery.beat import ScheduleEntry, Scheduler
from celery.schedules import schedule
from celery.signals import beat_init

STORE = Path(os.environ["LEASED_STORE"])


class Immediately(schedule):  # type: ignore[misc]
    """Schedule that is due if its task has not run since the store was created, and then never again."""

    def is_due(self, last_run_at: Any) -> tuple[bool, float]:
        is_due = last_run_at.timestamp() < STORE.stat().st_mtime
        print(f"custom is {'due' if is_due else 'not due'}")
        return is_due, 0.2


app = Celery("leased", broker=os.environ["LEASED_BROKER"])
app.conf.update(result_expires=None, task_default_queue="leased")
app.conf.beat_schedule = {
    "tick": {"task": "leased.tick", "schedule": 0.2},
    "custom": {"task": "leased.custom", "schedule": Immediately(60)},
}
if "LEASED_REDIS" in os.environ:
    del app.conf.beat_schedule["custom"]  # RedBeat stores only the schedules that it knows
    app.conf.update(redbeat_redis_url=os.environ["LEASED_REDIS"], redbeat_key_prefix=f"{STORE}:")


class Reminders(Scheduler):  # type: ignore[misc]
    """Scheduler that reads the times of pending reminders at its start, and writes them in `sync`."""

    def setup_schedule(self) -> None:
        self.pending = json.loads(STORE.read_text())

    def tick(self) -> float:
        for name, at in self.pending.items():
            if at <= time.time():
                del self.pending[name]
                self.apply_entry(ScheduleEntry(name, "leased.remind", args=[name], app=app), self.producer)
                return 0
        print(f"idle with {len(self.pending)} pending")
        return 0.2

    def sync(self) -> None:
        STORE.with_suffix(".new").write_text(json.dumps(self.pending))
        STORE.with_suffix(".new").replace(STORE)
        print("state saved")


class Interrupted(Reminders):
    """Scheduler that receives SIGTERM in the middle of its first tick."""

    def tick(self) -> float:
        signal.raise_signal(signal.SIGTERM)
        print("tick completed")
        return 0.2


class PerTenant(Scheduler):  # type: ignore[misc]
    """Scheduler that gets its entries from a handler of `beat_init`."""

    region = "unset"

    def setup_schedule(self) -> None:
        print(f"created with the loop interval {self.max_interval:g}")

    def load(self, tenant: str) -> None:
        print(f"loading {tenant}")
        if tenant == "broken":
            raise LookupError(tenant)
        self.add(name=f"{tenant}-{self.region}", task="leased.tick", schedule=0.2)


if "LEASED_TENANTS" in os.environ:
    app.conf.beat_max_loop_interval = 777

    @beat_init.connect
    def load_tenants(sender: Any, **_: Any) -> None:
        sender.scheduler.region = "eu"
        for tenant in os.environ["LEASED_TENANTS"].split():
            sender.scheduler.load(tenant)
        print("handler ended")
