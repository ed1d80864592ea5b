"""Messages that a beat or a runner has sent."""

from __future__ import annotations

import json
import pickle
from base64 import b64decode
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any
from uuid import uuid4

from kombu.compression import decompress

from celery_beat.shop_app import app
from tocsin.ids import RunKey
from tocsin.store.attempts.records import Claimed, Lease

_PER_MESSAGE = ("id", "root_id", "origin")


def queued_messages() -> list[dict[str, Any]]:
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


def claimed_run(name: str, now: datetime) -> Claimed:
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
