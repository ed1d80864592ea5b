"""Messages of tocsin's sender equal those of stock celery beat, except for IDs and tocsin's own headers."""

from __future__ import annotations

import json
import pickle
from base64 import b64decode
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import Any
from uuid import uuid4

import pytest
from celery.beat import Scheduler
from kombu.compression import decompress

from beatshard.celery_beat.entries import entries_of, job
from celery_beat.shop_app import app
from tocsin.config.settings import Settings
from tocsin.ids import RunKey
from tocsin.store.attempts.records import Claimed, Lease
from tocsin_tasks.celery_tasks.runner import CeleryRunner

_PER_MESSAGE = ("id", "root_id", "origin")


def _messages() -> list[dict[str, Any]]:
    """Take all messages from the broker and normalize them for comparison."""
    with app.connection() as connection:
        channel = connection.default_channel
        raw = [channel._get(name) for name in list(channel.queues) for _ in range(channel._size(name))]
    return [_comparable(message) for message in raw]


def _comparable(message: dict[str, Any]) -> dict[str, Any]:
    headers, properties = message["headers"], message["properties"]
    body = message["body"]
    if properties["body_encoding"] == "base64":
        body = b64decode(body)
    if headers.get("compression"):
        body = decompress(body, headers["compression"])
    loaded = pickle.loads(body) if "pickle" in message["content-type"] else body
    if "json" in message["content-type"]:
        loaded = json.loads(body, object_pairs_hook=list)  # in the order of the keys
    kept = {
        name: value
        for name, value in headers.items()
        if name not in _PER_MESSAGE and not name.startswith("tocsin") and name != "traceparent"
    }
    kept |= {name: _Near(kept[name]) for name in ("expires", "eta") if kept.get(name)}
    return {
        "headers": kept,
        "type": message["content-type"],
        "body": loaded,
        "priority": properties["priority"],
        "mode": properties["delivery_mode"],
        "route": properties["delivery_info"],
        "ttl": "expiration" in properties,
    }


@dataclass(eq=False)
class _Near:
    """Time that equals all others within five seconds: two messages are not built at the same instant."""

    instant: str

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, _Near):
            return NotImplemented
        distance = datetime.fromisoformat(self.instant) - datetime.fromisoformat(other.instant)
        return abs(distance) < timedelta(seconds=5)

    __hash__ = None


@pytest.fixture(scope="module")
def runner() -> CeleryRunner:
    runner = CeleryRunner(Settings(celery_app="celery_beat.shop_app:app"))
    runner._loaded()
    with app.connection() as connection:
        for queue in app.amqp.queues.values():
            queue(connection.default_channel).declare()
    return runner


def test_each_entry_is_sent_as_celery_beat_sends_it(runner: CeleryRunner) -> None:
    entries = entries_of(app)
    stock = Scheduler(app)
    assert len(entries) >= 60
    _messages()
    different = {}
    for name, entry in entries.items():
        now = datetime.now(UTC)
        stock.apply_entry(stock.schedule[name])
        expected = _messages()
        document = job(name, entry, app="shop", zone="Europe/Berlin", now=now)
        runner._send(document.task.celery, _claimed(document.name, now), {"tocsin-run": "x"})
        sent = _messages()
        if sent != expected or len(sent) != 1:
            different[name] = (expected, sent)
    assert different == {}


def _claimed(name: str, now: datetime) -> Claimed:
    key = RunKey(uuid4(), round(now.timestamp() * 1e6))
    return Claimed(
        lease=Lease(key=key, attempt=1, token=uuid4()),
        job_name=name,
        task={},
        retry_policy={},
        timeout=30,
        blocks_others=False,
        cancel_requested=False,
        lateness=0.0,
        owner=None,
        time_zone=None,
        namespace="default",
    )


def test_a_late_task_expires_by_its_scheduled_time(runner: CeleryRunner) -> None:
    late = datetime.now(UTC) - timedelta(seconds=10)
    name = "options: expires"
    document = job(name, entries_of(app)[name], app="shop", zone="UTC", now=late)
    runner._send(document.task.celery, _claimed(document.name, late), {})
    (message,) = _messages()
    assert message["headers"]["expires"] == _Near((late + timedelta(seconds=15)).isoformat())
