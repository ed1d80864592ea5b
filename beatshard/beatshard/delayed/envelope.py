"""Read the messages that `tocsin_track.delay` parks: one line of JSON, followed by the task's body.

The body is never decoded, so a node needs neither the app nor its serializers.
"""

from __future__ import annotations

import json
import re
from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import Any

from kombu.utils.json import loads as load_tagged_json

from tocsin.config import topology
from tocsin.model.access import TEAM_PATTERN
from tocsin.model.delayed_task import DelayedStatus
from tocsin.store.delayed import partition_of_task
from tocsin.store.delayed.parking import ParkedTask, Scope
from tocsin.store.delayed.releasing import DueTask

VERSION = 1
CONTENT_TYPE = "application/x-tocsin-delayed"
MAX_NAME_LENGTH = 255  # of task IDs, names and queues, which are in indexes
MAX_TEXT_LENGTH = 2_000  # of the arguments that are shown
MAX_TTL = 315_360_000  # seconds; RabbitMQ closes the channel for a longer expiration
LONG_AGO = "2000-01-01T00:00:00+00:00"  # in the past by the clock of any worker
_UNSTORABLE = re.compile("[\x00\ud800-\udfff]")
_TEAM = re.compile(TEAM_PATTERN)


class EnvelopeError(Exception):
    """Reason why a message is not a valid parked task or revocation."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Revocation:
    """Task IDs or stamps whose tasks must not run."""

    task_ids: list[str] = field(default_factory=list)
    stamps: list[str] = field(default_factory=list)
    scope: Scope | None = None  # None from the hook of 0.2.0: all tasks
    sent_at: datetime | None = None  # by the caller's clock; stamps spare the tasks that were sent later
    is_in_order: bool = False  # it has followed its tasks in their queue, and no later task has passed it


@dataclass(frozen=True, slots=True, kw_only=True)
class TaskMessage:
    """Message of a task as Celery would have published it."""

    body: bytes
    exchange: str
    routing_key: str
    headers: dict[str, Any]
    properties: dict[str, Any]  # other arguments of kombu's `Producer.publish`
    declarations: list[dict[str, Any]]
    redis_layout: dict[str, Any]  # the app's transport options that name the lists of priorities

    def publish(self, producer: Any, **options: Any) -> None:
        """Publish the message with kombu's producer."""
        arguments = {"exchange": self.exchange, "routing_key": self.routing_key, "headers": self.headers}
        producer.publish(self.body, **self.properties | arguments | options)

    def entities(self) -> list[Any]:
        """Return kombu's queues and exchanges that the app declares for this message."""
        return topology.entities(self.declarations)


def parse(message: bytes, default_team: str) -> ParkedTask | Revocation:
    """Return the row of a parked task, or a revocation. Raises EnvelopeError."""
    try:
        envelope = json.loads(message[: message.index(b"\n")])
        if envelope["version"] != VERSION:
            raise EnvelopeError(f"version {storable(envelope['version'])} is unknown; upgrade the nodes")
        if "revoke" in envelope or "revokeStamps" in envelope:
            return Revocation(
                task_ids=[task_id for task_id in envelope.get("revoke", ()) if _is_task_id(task_id)],
                stamps=[storable(stamp) for stamp in envelope.get("revokeStamps", ())],
                scope=_scope(envelope, default_team),
                sent_at=_sent_at(envelope),
                is_in_order=bool(envelope.get("inOrder")),
            )
        return _parked_task(envelope, message, default_team)
    except (ValueError, TypeError, LookupError, AttributeError, OverflowError, RecursionError) as error:
        raise EnvelopeError(f"it is not a parked task: {type(error).__name__}: {storable(error)}") from None


def _parked_task(envelope: dict[str, Any], message: bytes, default_team: str) -> ParkedTask:
    headers = envelope["headers"]
    team = envelope["team"] or default_team
    task_id = headers["id"]
    sequence = int(envelope["sequence"])
    if not _is_task_id(task_id) or not 0 <= sequence < 2**63:
        raise EnvelopeError("its task ID or sequence is not valid")
    if not _TEAM.fullmatch(team):
        raise EnvelopeError(f"{storable(team)!r} is not a valid team; correct `team` in tocsin_track.delay")
    stamps = [storable(stamp) for stamp in envelope["stamps"]]
    retries = headers.get("retries")
    return ParkedTask(
        partition=partition_of_task(task_id),
        task_id=task_id,
        sequence=sequence,
        namespace=team,
        task=storable(headers["task"]),
        queue=storable(envelope["queue"] or ""),
        args=storable(headers.get("argsrepr") or "", MAX_TEXT_LENGTH),
        kwargs=storable(headers.get("kwargsrepr") or "", MAX_TEXT_LENGTH),
        retries=min(max(retries, 0), 2**31 - 1) if type(retries) is int else 0,
        stamps=json.dumps(stamps) if stamps else None,
        due_at=_instant(envelope["dueAt"]),
        expires_at=_instant(envelope["expiresAt"]) if envelope["expiresAt"] else None,
        message=message,
        control_exchange=storable(envelope["controlExchange"]) if "controlExchange" in envelope else None,
        sent_at=_sent_at(envelope),
    )


def _scope(envelope: dict[str, Any], default_team: str) -> Scope | None:
    if "controlExchange" not in envelope:
        return None
    team = storable(envelope["team"] or default_team) if "team" in envelope else None
    return Scope(team, storable(envelope["controlExchange"]))


def _sent_at(envelope: dict[str, Any]) -> datetime | None:
    return _instant(envelope["sentAt"]) if envelope.get("sentAt") else None


def encode(revocation: Revocation) -> bytes:
    """Return the message of a revocation for the end of a queue, where it is no longer in order."""
    envelope = {"version": VERSION, "revoke": revocation.task_ids, "revokeStamps": revocation.stamps}
    if scope := revocation.scope:
        envelope |= {"controlExchange": scope.control_exchange} | ({"team": scope.team} if scope.team else {})
    if revocation.sent_at:
        envelope["sentAt"] = revocation.sent_at.isoformat()
    return json.dumps(envelope).encode() + b"\n"


def message_of(task: DueTask, *, is_amqp: bool) -> TaskMessage:
    """Return the message to publish for a claimed task. Raises EnvelopeError."""
    line, _, body = task.message.partition(b"\n")
    try:
        # Redis stores JSON again, so the tags of the app's own types, which this process lacks, are kept as they are.
        envelope = load_tagged_json(line) if is_amqp else json.loads(line)  # type: ignore[no-untyped-call]
        headers, properties = envelope["headers"], envelope["properties"]
        if task.due_at != _instant(envelope["dueAt"]):
            headers["eta"] = task.due_at.isoformat()
        if task.expires_at is not None:
            # The broker drops a message at its expiration, and then no worker records REVOKED.
            seconds_left = (task.expires_at - task.claimed_at).total_seconds()
            properties["expiration"] = seconds_left if 0 < seconds_left < MAX_TTL else None
        if task.status in (DelayedStatus.CANCELLED, DelayedStatus.EXPIRED):
            headers["expires"], properties["expiration"] = LONG_AGO, None
        content = {"content_type": envelope["contentType"], "content_encoding": envelope["contentEncoding"]}
        return TaskMessage(
            body=body,
            exchange=str(envelope["exchange"]),
            routing_key=str(envelope["routingKey"]),
            headers=headers,
            properties=properties | content,
            declarations=list(envelope["declare"]),
            redis_layout=dict(envelope.get("redis", ())),
        )
    except (ValueError, TypeError, LookupError) as error:
        raise EnvelopeError(
            f"its envelope cannot be read: {type(error).__name__}: {storable(error)}"
        ) from None


def _is_task_id(value: object) -> bool:
    return isinstance(value, str) and len(value) <= MAX_NAME_LENGTH and value.isprintable()


def _instant(text: str) -> datetime:
    return datetime.fromisoformat(text).astimezone(UTC)


def storable(value: object, limit: int = MAX_NAME_LENGTH) -> str:
    """Return a text that PostgreSQL can store."""
    return _UNSTORABLE.sub("\ufffd", str(value)[:limit])
