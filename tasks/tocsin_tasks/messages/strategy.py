"""Convert Celery messages to deliveries in the `Task.Strategy` hook, which bypasses Celery's request and pool.

The arguments of a message are a run and its attempt: `[run_id, attempt]`. The keyword `more` can list further pairs,
and `targets` has a hint for each run.
They are parsed with the standard JSON parser, because kombu's parser converts some dictionaries to objects. A message
that cannot be read is rejected without requeue, logged, counted and stored for operators; if its run exists, the
sweep publishes it again.

Messages of one run take a shorter way: `frame_handler` reads the form that tocsin's nodes write straight from AMQP
frames. A worker needs only the run, the attempt and the kind of task, and decoding the whole message through py-amqp,
kombu and Celery costs more than half of the consumer's thread. Messages in any other form are declined and go through
`strategy`: another encoder, an unknown task, a body with more in it. Both pass deliveries to `Executor.submit`.

Weakness: it knows the layout of three frames (AMQP 0-9-1, section 2.3.5), and the start of the JSON body.
"""

from __future__ import annotations

import json
import logging
import re
from collections.abc import Callable, Sequence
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
from tocsin_tasks.messages.frames import DirectMessage, Take

BODY_BYTES = 65_536  # messages of tocsin have about 100
ATTEMPTS = 1_000_000  # highest valid attempt number
logger = logging.getLogger(__name__)
# The entry of the header table: name, type, length, then the task's name.
_TASK = re.compile(rb"\x04taskS\0\0\0(.)" + re.escape(TASK_PREFIX.encode()) + rb"([a-z]+)", re.DOTALL)
# The flags say that content type, content encoding and headers are there.
_JSON = re.compile(rb".{12}[\xe0-\xff].\x10application/json", re.DOTALL)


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


Submit = Callable[[Any, Sequence[Delivery]], None]  # a message and its deliveries


def strategy(task: Any, app: Any, consumer: Any, **_: Any) -> Callable[..., None]:
    """Return the function that receives the messages of a task. Celery calls this per task and connection."""
    acks, submit = app.acks, app.submit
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
    except (ValueError, RecursionError):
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


def frame_handler(channel: Any, submit: Submit, kinds: frozenset[str]) -> Take:
    """Return a function that submits the deliveries of this channel, and declines what it does not know.

    `kinds` are the kinds of task that the worker has registered.
    """
    # Exchange and routing key → delivery_info; one for each queue.
    info_by_route: dict[bytes, dict[str, str]] = {}

    def take(number: int, arguments: bytes, header: bytes, body: bytes) -> bool:
        task = _TASK.search(header)
        if number != channel.channel_id or task is None or _JSON.match(header) is None:
            return False
        kind = task[2].decode()
        if kind not in kinds or task[1][0] != len(TASK_PREFIX) + len(kind):
            return False
        tag_at = 1 + arguments[0]  # consumer tag, delivery tag, redelivered, exchange, routing key
        if arguments[1:tag_at].decode() not in channel.callbacks:
            return False  # py-amqp handles messages of a cancelled consumer
        route = arguments[tag_at + 9 :]
        if (info := info_by_route.get(route)) is None:
            info = info_by_route[route] = {"routing_key": route[route[0] + 2 :].decode()}
        message = DirectMessage(channel, int.from_bytes(arguments[tag_at : tag_at + 8], "big"), info, body)
        if deliveries := read(message, kind):
            submit(message, deliveries)
        return bool(deliveries)

    return take
