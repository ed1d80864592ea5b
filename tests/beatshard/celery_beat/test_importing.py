"""Imported jobs send the same messages as celery beat does for their entries."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import Any

from celery.beat import Scheduler

from beatshard.celery_beat.importing import Result, from_beat
from celery_beat.shop_app import app
from tests.beatshard.celery_beat.sending import send
from tests.beatshard.celery_beat.sent_messages import claimed_run, queued_messages
from tocsin_tasks.celery_tasks.runner import CeleryRunner

_HEADERS = ("celery_beat_task", "argsrepr")


def _comparable(message: dict[str, Any]) -> dict[str, Any]:
    """Return a message without celery beat's marker and the arguments' repr, which shows tuples for lists."""
    headers = {key: value for key, value in message["headers"].items() if key not in _HEADERS}
    return {**message, "headers": headers}


def test_imported_job_sends_the_message_of_its_entry(runner: CeleryRunner) -> None:
    stock = Scheduler(app)
    imported = [each for each in from_beat(app) if each.result == Result.IMPORTED]
    assert len(imported) > 30
    queued_messages()
    different = {}
    for each in imported:
        stock.apply_entry(stock.schedule[each.entry])
        (expected,) = map(_comparable, queued_messages())
        assert each.job is not None
        assert each.job.task is not None
        assert each.job.task.celery is not None
        # No entry has this name, so the message depends on the job only.
        send(runner, each.job.task.celery, claimed_run("own", datetime.now(UTC)))
        (sent,) = map(_comparable, queued_messages())
        if sent != expected:
            different[each.entry] = (expected, sent)
    assert different == {}
