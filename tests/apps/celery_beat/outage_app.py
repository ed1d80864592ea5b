"""A team's Celery app with an entry that runs every second, on the broker that the environment names."""

from __future__ import annotations

import json
import os

from celery import Celery

app = Celery("outages", broker=os.environ["TEAM_BROKER"], backend=os.environ.get("TEAM_BACKEND"))
app.conf.broker_transport_options = json.loads(os.environ.get("TEAM_BROKER_OPTIONS", "{}"))
app.conf.broker_use_ssl = json.loads(os.environ.get("TEAM_BROKER_TLS", "{}")) or None
app.conf.beat_schedule = {"tick": {"task": "team.tick", "schedule": 1.0, "options": {"queue": "team"}}}


@app.task(name="team.tick")
def tick() -> None:
    """Do nothing: the tests read the messages."""
