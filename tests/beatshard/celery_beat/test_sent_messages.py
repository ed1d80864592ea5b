"""Messages of tocsin's sender equal those of stock celery beat, except for IDs and tocsin's own headers."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta

from celery.beat import Scheduler

from beatshard.celery_beat.entries import entries_of, job
from celery_beat.shop_app import app
from tests.beatshard.celery_beat.sending import send
from tests.beatshard.celery_beat.sent_messages import (
    _Near,
    claimed_run,
    queued_messages,
)
from tocsin_tasks.celery_tasks.runner import CeleryRunner


def test_entries_are_sent_as_celery_beat_sends_them(runner: CeleryRunner) -> None:
    entries = entries_of(app)
    stock = Scheduler(app)
    assert len(entries) >= 60
    queued_messages()
    different = {}
    for name, entry in entries.items():
        now = datetime.now(UTC)
        stock.apply_entry(stock.schedule[name])
        expected = queued_messages()
        document = job(name, entry, app="shop", zone="Europe/Berlin", now=now)
        send(runner, document.task.celery, claimed_run(document.name, now))
        sent = queued_messages()
        if sent != expected or len(sent) != 1:
            different[name] = (expected, sent)
    assert different == {}


def test_late_task_expires_by_its_scheduled_time(runner: CeleryRunner) -> None:
    late = datetime.now(UTC) - timedelta(seconds=10)
    name = "options: expires"
    document = job(name, entries_of(app)[name], app="shop", zone="UTC", now=late)
    send(runner, document.task.celery, claimed_run(document.name, late))
    (message,) = queued_messages()
    assert message["headers"]["expires"] == _Near((late + timedelta(seconds=15)).isoformat())
