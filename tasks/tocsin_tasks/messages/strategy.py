"""Convert Celery messages to deliveries in the `Task.Strategy` hook, which bypasses Celery's request and pool.

The arguments of a message are a run and its attempt: `[run_id, attempt]`. The keyword `more` can list further pairs,
and `targets` has a hint for each run. They are parsed with the standard JSON parser, because kombu's parser converts
some dictionaries to objects. A message that cannot be read is rejected without requeue, logged, counted and stored
for operators; if its run exists, the sweep publishes it again.
"""

from __future__ import annotations

import json
import logging
from collections.abc import Callable
from dataclasses import dataclass, field
from itertools import zip_longest
from typing import Any
from uuid import UUID

from tocsin import clock
from tocsin.config.queues import TASK_PREFIX
from tocsin.ids import RunKey, parse_run_id
from tocsin.model.tasks.task_kinds import MAX_TARGET_CHARS
from tocsin.security.callback_token import lease_token
from tocsin.store.dead_letters import dead_messages
from tocsin.store.dead_letters.dead_messages import DeadMessage
from tocsin_tasks.messages.acknowledgements import Bundle, Verdict

BODY_BYTES = 65_536  # messages of tocsin have about 100
ATTEMPTS = 1_000_000  # highest valid attempt number
logger = logging.getLogger(__name__)


@dataclass(slots=True, kw_only=True, eq=False)
class Delivery:
    """Attempt that a message has named. Its secret is generated at the first claim and determines the lease token."""

    message: Any
    key: RunKey
    attempt: int
    kind: str = ""  # of the task
    target: str = ""  # hint for the admission, which the claim corrects; empty if the message has none
    slot: Any = None  # the `Slot` of its last admission
    notified: bool = False  # by PostgreSQL (`execution/pg_listener.py`), maybe before a node has sent it
    secret: bytes = b""
    arrived: float = field(default_factory=clock.monotonic)
    queue: str = field(init=False)

    def __post_init__(self) -> None:
        self.queue = self.message.delivery_info.get("routing_key") or ""

    @property
    def token(self) -> UUID:
        return lease_token(self.secret)


def strategy(task: Any, app: Any, consumer: Any, **_: Any) -> Callable[..., None]:
    """Return the function that receives the messages of a task. Celery calls this per task and connection."""
    acks = app.acks
    submit = app.submit
    acks.attach(consumer)
    kind = task.name.removeprefix(TASK_PREFIX)

    def receive(message: Any, payload: Any, *_: Any) -> None:
        if deliveries := read(message, kind):
            submit(message, deliveries)
        else:
            record_dead_message(app, message, "its body does not name a run and an attempt")
            acks.settle(message, Verdict.REJECT)

    return receive


def read(message: Any, kind: str = "") -> list[Delivery]:
    """Return the deliveries in a message; none unless each consists of a run and an attempt."""
    body = message.body
    if message.content_type != "application/json" or len(body) > BODY_BYTES:
        return []
    try:
        match json.loads(body):
            case [first, dict(keywords), *_]:
                more, targets = keywords.get("more", []), keywords.get("targets", [])
            case _:
                return []
    except ValueError, RecursionError:
        return []
    if not (isinstance(more, list) and isinstance(targets, list)):
        return []
    if more:
        message = Bundle(message, 1 + len(more))
    deliveries = []
    for pair, target in zip_longest([first, *more], targets, fillvalue=""):
        match pair, target:
            case [str(text), int(attempt)], str() if (
                1 <= attempt <= ATTEMPTS and attempt is not True and (key := parse_run_id(text))
            ):
                hint = target[:MAX_TARGET_CHARS] if target.isprintable() else ""
                deliveries.append(Delivery(message=message, key=key, attempt=attempt, kind=kind, target=hint))
            case _:
                return []
    return deliveries


def record_dead_message(app: Any, message: Any, reason: str) -> None:
    """Count and log the message, and pass it to the executor, which stores it for operators."""
    app.counters.rejected += 1
    logger.error("message_rejected error=%s", reason)
    if app.executor is not None:
        app.executor.keep(_dead(message, reason))


def _dead(message: Any, reason: str) -> DeadMessage:
    body = message.body if isinstance(message.body, bytes) else str(message.body).encode("utf-8", "replace")
    properties = {
        "contentType": message.content_type,
        "contentEncoding": message.content_encoding,
        "headers": message.headers or {},
    }
    return DeadMessage(
        queue=str(message.delivery_info.get("routing_key") or "")[:255],
        reason=reason[:500],
        properties=_plain(properties),
        body=bytes(body[: dead_messages.BODY_BYTES]),
        size=len(body),
    )


def _plain(value: Any) -> Any:
    """Return the value as JSON for Postgres; objects without a JSON form become their `repr`."""
    return json.loads(json.dumps(value, default=repr).replace("\\u0000", ""))
