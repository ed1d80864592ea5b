"""App with Sentry's real SDK, and with handlers that depend on beat's context or add entries."""

from __future__ import annotations

import json
import os
from contextvars import ContextVar
from datetime import UTC, datetime, timedelta
from typing import Any

import sentry_sdk
from celery import Celery, current_app, signals
from sentry_sdk.integrations.celery import CeleryIntegration

app = Celery("hooked")  # the broker is in CELERY_BROKER_URL
app.conf.update(result_expires=None, task_default_queue=os.environ["HOOKED_QUEUE"], timezone="Europe/Berlin")
app.conf.update(json.loads(os.environ.get("HOOKED_SETTINGS", "{}")))
app.conf.beat_schedule = {"hourly": {"task": "hooked.hourly", "schedule": 3600}}
if os.environ.get("DJANGO_SETTINGS_MODULE"):
    app.conf.beat_schedule["hourly"]["last_run_at"] = datetime.now(UTC) - timedelta(days=1)
tenant = ContextVar("tenant", default="none")


class Printed(sentry_sdk.transport.Transport):
    """Transport that prints check-ins and sends nothing."""

    def capture_envelope(self, envelope: Any) -> None:
        for item in envelope.items:
            if item.type == "check_in":
                check_in = item.payload.json
                schedule, zone = (check_in["monitor_config"][key] for key in ("schedule", "timezone"))
                print(f"check-in {check_in['monitor_slug']} {check_in['status']} {schedule['value']} {zone}")


@signals.beat_init.connect
def prepare(sender: Any, **_: Any) -> None:
    integration = CeleryIntegration(monitor_beat_tasks=True, exclude_beat_tasks=["added"])
    options: dict[str, Any] = {"auto_enabling_integrations": False, "integrations": [integration]}
    sentry_sdk.init("http://key@sentry.invalid/1", transport=Printed, **options)
    tenant.set("acme")
    sender.scheduler.add(name="added", task="hooked.added", schedule=1.0)


@signals.after_task_publish.connect
def report(sender: str, **_: Any) -> None:
    print(f"published {sender} by {current_app.main} for {tenant.get()}")
