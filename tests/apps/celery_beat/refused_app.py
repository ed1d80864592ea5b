"""A team's Celery app with an entry that tocsin refuses."""

from __future__ import annotations

from celery import Celery

app = Celery("refused", set_as_current=False)
app.conf.beat_schedule = {"often": {"task": "team.tick", "schedule": 0.5}}
