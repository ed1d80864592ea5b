"""Hook that parks delayed tasks in the app's broker, from where a tocsin node stores them until their time.

Celery builds, routes and serializes the message as usual; only its destination changes. A parked message is one line
of JSON, the envelope, followed by the task's body. `beatshard/delayed/envelope.py` reads it.

Weakness: the hook wraps `Celery.send_task`, `app.amqp.send_task_message` and `Control.broadcast`, since Celery has no
signal that can change the destination of a message.
"""

from __future__ import annotations

import logging
import re
import secrets
from bisect import bisect
from collections.abc import Callable
from datetime import datetime, timedelta, timezone
from functools import partial, wraps
from typing import Any

from celery import Celery
from celery.app.control import Control
from celery.utils.time import maybe_iso8601, maybe_make_aware
from kombu.compression import compress
from kombu.entity import Exchange, Queue
from kombu.serialization import dumps as serialize
from kombu.utils.encoding import ensure_bytes
from kombu.utils.json import dumps as dump_json

TASK_QUEUE = "tocsin.delayed"
REVOCATION_QUEUE = "tocsin.delayed.revoked"
QUEUE_ARGUMENTS = {"x-queue-type": "quorum", "x-delivery-limit": 1_000_000_000}
MAX_BODY_BYTES = 1_048_576
MAX_PROPERTY_BYTES = 100_000  # headers and properties must fit into one frame of AMQP
MAX_ID_LENGTH = 255
TEAM_PATTERN = r"^[A-Za-z0-9][A-Za-z0-9._-]{0,127}$"
PARKED_ARGUMENT = (
    "tocsin_parked"  # of a broadcast, which the nodes then ignore; workers accept unknown arguments
)
_VERSION = 1
# Parameters of `Celery.send_task` after the name and the task's arguments.
SEND_TASK_PARAMETERS = ("countdown", "eta", "task_id", "producer", "connection", "router")
_DRIVERS = ("amqp", "redis")
# Arguments of `Producer.publish` that concern the call and not the message.
CALL_OPTIONS = ("retry", "retry_policy", "timeout", "confirm_timeout")
_AMQP_PROPERTIES = (
    "delivery_mode", "priority", "correlation_id", "reply_to", "expiration", "message_id", "timestamp", "type",
    "user_id", "app_id",
)  # fmt: skip

logger = logging.getLogger(__name__)


class UnsupportedTaskError(Exception):
    """Reason why a delayed task stays with Celery."""


class DelayHook:
    """Hooks of one app. They read no setting before the first task is sent, so the app can be configured later."""

    def __init__(self, app: Any, after: float, team: str | None) -> None:
        self.app = app
        self.after = after
        self.team = team
        self._wrapped_send_message: Any = None
        # The base class: the `send_task` of a subclass then receives the caller's own arguments.
        _wrap(Celery, "send_task", _send_task)
        # Not the instance: creating `app.control` here would fix its settings too early.
        _wrap(Control, "broadcast", _broadcast)
        if "send_task" in vars(app):  # it may call the method that the class had before
            app.send_task = partial(self.send_task, app.send_task)

    def send_task(self, send: Callable[..., Any], /, *args: Any, **options: Any) -> Any:
        """Move a long delay into the header `eta`, where Celery's native delayed delivery does not look for it."""
        app = self.app
        call = {**dict(zip(SEND_TASK_PARAMETERS, args[3:])), **options}
        countdown = call.get("countdown")
        eta = call.get("eta")
        name = args[0] if args else call.get("name")
        if not (countdown or eta) or app.conf.task_protocol != 2 or len(args[3:]) > len(SEND_TASK_PARAMETERS):
            return send(*args, **options)
        header = eta_header(app, call)
        if (countdown or seconds_until(header)) < self.after:
            return send(*args, **options)
        producer = call.get("producer") or call.get("publisher")
        if reason := self.obstacle(call.get("connection") or getattr(producer, "connection", None)):
            result = send(*args, **options)
            _warn_of_unparked(str(name), getattr(result, "id", None), reason)
            return result
        if self._wrapped_send_message is None:
            self._hook_send_message()
        router = DelayingRouter(call.get("router") or app.amqp.router, header)
        return send(*args[:3], **{**call, "countdown": None, "eta": None, "router": router})

    def obstacle(self, connection: Any) -> str | None:
        """Return why a node may not read a message parked through a connection, by default through the app's."""
        own_connection = self.app.pool.connection
        connection = connection or own_connection
        if (driver := connection.transport.driver_type) not in _DRIVERS:
            return "the broker is neither RabbitMQ nor Redis"
        if _address(connection) != _address(own_connection):
            return "its connection leads to another broker than the app's"
        steps = connection.transport_options.get("priority_steps")
        if driver == "redis" and steps and steps[bisect(steps, 0) - 1]:  # kombu's choice of a list
            return "the app's priority_steps do not begin with 0"
        return None

    def origin(self) -> dict[str, Any]:
        """Return the fields that decide which tasks a revocation reaches."""
        exchange = self.app.conf.control_exchange
        return {"team": self.team, "controlExchange": exchange, "sentAt": _now().isoformat()}

    def _hook_send_message(self) -> None:
        send_message = self.app.amqp.send_task_message
        if send_message != self.send_message:  # another thread may have been first
            self._wrapped_send_message = send_message
        self.app.amqp.send_task_message = self.send_message

    def send_message(self, producer: Any, name: str, message: Any, *args: Any, **options: Any) -> Any:
        """Let Celery send the message with its signals and events, but through a producer that parks it."""
        eta = (options.get("headers") or {}).get("eta")
        if eta and not getattr(producer, "is_recording", False):  # a workflow stores its own delays
            if message.sent_event:
                message.sent_event["eta"] = eta
            producer = ParkingProducer(self, producer, message.headers, options.get("queue"))
        return self._wrapped_send_message(producer, name, message, *args, **options)

    def revoke(self, command: str, arguments: dict[str, Any], connection: Any) -> bool:
        """Park a copy of a revocation, which outlasts the memory of the workers; return whether that is possible."""
        if self.obstacle(connection):
            return False
        envelopes: dict[str, dict[str, Any]]
        if command == "revoke":
            task_ids = arguments.get("task_id")
            task_ids = task_ids if isinstance(task_ids, (list, tuple, set)) else [task_ids]
            envelopes = {REVOCATION_QUEUE: {"revoke": [str(task_id) for task_id in task_ids]}}
        else:
            # The first copy is stored before any task is sent. The second follows its tasks, and so needs no clocks.
            stamps = {"revokeStamps": _stamps(arguments.get("headers"))}
            envelopes = {REVOCATION_QUEUE: stamps, TASK_QUEUE: {**stamps, "inOrder": True}}
        conf = self.app.conf
        origin = self.origin()
        retry = {"retry": conf.task_publish_retry, "retry_policy": conf.task_publish_retry_policy}
        with self.app.producer_or_acquire(connection and self.app.amqp.Producer(connection)) as producer:
            for queue, envelope in envelopes.items():
                _park(producer, queue, _encode({**envelope, **origin}), **retry)
        return True


class DelayingRouter:
    """Router that adds the header `eta` to a route. As an option of the call it would replace the route's headers."""

    def __init__(self, router: Any, eta: str) -> None:
        self._router = router
        self._eta = eta

    def route(self, *args: Any, **kwargs: Any) -> dict[str, Any]:
        options = self._router.route(*args, **kwargs)
        return {**options, "headers": {**(options.get("headers") or {}), "eta": self._eta}}


class ParkingProducer:
    """Producer that parks the task's message and passes on everything else, such as the event `task-sent`."""

    def __init__(self, hook: DelayHook, producer: Any, headers: dict[str, Any], queue: Any) -> None:
        self._hook = hook
        self._producer = producer
        self._headers = headers
        self._queue = queue

    def __getattr__(self, name: str) -> Any:
        return getattr(self._producer, name)

    def publish(self, body: Any, **options: Any) -> Any:
        """Park the message, or send it as Celery does if tocsin cannot store it."""
        if options.get("headers") is not self._headers:
            return self._producer.publish(body, **options)
        call_options = {name: options[name] for name in CALL_OPTIONS if name in options}
        try:
            message = self._parked_message(body, {k: v for k, v in options.items() if k not in call_options})
        except UnsupportedTaskError as error:
            _warn_of_unparked(self._headers["task"], self._headers["id"], error)
            return self._producer.publish(body, **options)
        self._warn_of_chord(body)
        return _park(self._producer, TASK_QUEUE, message, declare=options.get("declare"), **call_options)

    def _parked_message(self, body: Any, options: dict[str, Any]) -> bytes:
        """Return envelope and body. Raises UnsupportedTaskError."""
        headers = dict(options.pop("headers"))
        driver = self._producer.connection.transport.driver_type
        task_id = headers["id"]
        if reason := self._hook.obstacle(self._producer.connection):
            raise UnsupportedTaskError(reason)
        if driver == "amqp" and (
            options.get("user_id") or options.get("reply_to") == "amq.rabbitmq.reply-to"
        ):
            raise UnsupportedTaskError("its user_id or reply_to is valid only on the caller's connection")
        if getattr(getattr(self._queue, "exchange", None), "type", None) == "fanout":
            raise UnsupportedTaskError("it is a broadcast")
        if not isinstance(task_id, str):
            raise UnsupportedTaskError(f"its ID is a {type(task_id).__name__} (pass task_id=str(…))")
        if len(task_id) > MAX_ID_LENGTH or not task_id.isprintable():
            raise UnsupportedTaskError(
                f"its ID is not a printable text of at most {MAX_ID_LENGTH} characters"
            )
        content_type, encoding, payload = serialize(body, serializer=options.pop("serializer"))  # type: ignore[no-untyped-call]
        if compression := options.pop("compression"):
            payload, headers["compression"] = compress(payload, compression)  # type: ignore[no-untyped-call]
        payload = ensure_bytes(payload)  # type: ignore[no-untyped-call]
        if len(payload) > MAX_BODY_BYTES:
            raise UnsupportedTaskError(f"its body has {len(payload):,} bytes, more than {MAX_BODY_BYTES:,}")
        exchange = options.pop("exchange")
        routing_key = options.pop("routing_key")
        entities = list(options.pop("declare") or ())
        if driver == "redis" and exchange:  # Redis stores the bindings of an exchange, but not its type
            entities += self._exchanges_named(exchange)[:1]
        try:
            envelope = {
                "sequence": secrets.randbits(63),
                **self._hook.origin(),
                "dueAt": utc(headers["eta"]).isoformat(),
                "expiresAt": utc(headers["expires"]).isoformat() if headers.get("expires") else None,
                "queue": getattr(self._queue, "name", self._queue) or routing_key,
                "stamps": _stamps(headers.get("stamps")),
                "exchange": getattr(exchange, "name", exchange) or "",
                "routingKey": routing_key or "",
                "contentType": content_type,
                "contentEncoding": encoding,
                "declare": [entity.as_dict(recurse=True) for entity in entities],
                "headers": headers,
                **self._broker_fields(driver, headers, options),
            }
            return _encode(envelope) + bytes(payload)
        except Exception as error:  # Celery then raises the error that it raises without the hook
            raise UnsupportedTaskError(f"its options cannot be stored ({error!r})") from error

    def _exchanges_named(self, exchange: Any) -> list[Any]:
        if not isinstance(exchange, str):
            return [exchange]
        routes = [
            route for queue in self._hook.app.amqp.queues.values() for route in (queue, *queue.bindings)
        ]
        return [route.exchange for route in routes if getattr(route.exchange, "name", None) == exchange]

    def _broker_fields(self, driver: str, headers: dict[str, Any], options: dict[str, Any]) -> dict[str, Any]:
        if driver == "redis":
            transport_options = self._producer.connection.transport_options
            # They determine the name of the list that has a queue's messages of one priority.
            layout = {
                key: transport_options[key] for key in ("sep", "priority_steps") if key in transport_options
            }
            return {"properties": options, "redis": layout}
        from amqp import Message

        properties = {name: options[name] for name in _AMQP_PROPERTIES if name in options}
        sample = Message(
            application_headers=headers, **{**properties, "delivery_mode": 2, "expiration": None}
        )
        if len(sample._serialize_properties()) > MAX_PROPERTY_BYTES:
            raise ValueError(f"the headers have more than {MAX_PROPERTY_BYTES:,} bytes")
        return {"properties": properties}

    def _warn_of_chord(self, body: Any) -> None:
        if body[2].get("chord"):
            expires = self._hook.app.conf.result_expires
            seconds = expires.total_seconds() if isinstance(expires, timedelta) else expires
            if seconds and seconds_until(self._headers["eta"]) > seconds:
                logger.warning(
                    "chord_member_delayed task=%s id=%s: it waits longer than result_expires, so the results of "
                    "the other members expire first; raise result_expires",
                    self._headers["task"],
                    self._headers["id"],
                )


def install(app: Any, after: float | timedelta, team: str | None) -> None:
    """Hook the app, or change the options of its hook. Raises ValueError."""
    seconds = after.total_seconds() if isinstance(after, timedelta) else after
    if not isinstance(seconds, (int, float)) or not seconds >= 0:
        raise ValueError(
            f"after={after!r} is not a valid delay; pass seconds or a timedelta, such as after=60"
        )
    if team is not None and not (isinstance(team, str) and re.fullmatch(TEAM_PATTERN, team)):
        raise ValueError(f"team={team!r} is not a valid team; use letters, digits, '.', '_' and '-'")
    hook = getattr(app, "_tocsin_delay", None)
    if hook is None:
        app._tocsin_delay = DelayHook(app, seconds, team)
    else:
        hook.after = seconds
        hook.team = team


def eta_header(app: Any, call: dict[str, Any]) -> Any:
    """Return the header `eta` for the options of `send_task`, by Celery's own conversion."""
    delay = {"countdown": call.get("countdown"), "eta": call.get("eta")}
    return app.amqp.as_task_v2("", "", argsrepr="", kwargsrepr="", **delay).headers["eta"]


def _wrap(owner: type, name: str, replacement: Callable[..., Any]) -> None:
    """Replace a method of Celery, once. `replacement` receives the original method and the arguments."""
    original = getattr(owner, name)
    if getattr(original, "_tocsin_delay", None) is True:
        return

    @wraps(original)
    def method(*args: Any, **options: Any) -> Any:
        return replacement(original, *args, **options)

    vars(method)["_tocsin_delay"] = True
    setattr(owner, name, method)


def _send_task(original: Callable[..., Any], app: Any, /, *args: Any, **options: Any) -> Any:
    if (hook := getattr(app, "_tocsin_delay", None)) is None:
        return original(app, *args, **options)
    return hook.send_task(partial(original, app), *args, **options)


def _broadcast(
    original: Callable[..., Any],
    control: Any,
    /,
    command: str,
    arguments: Any = None,
    *args: Any,
    **options: Any,
) -> Any:
    hook = getattr(control.app, "_tocsin_delay", None)
    if hook is not None and command in ("revoke", "revoke_by_stamped_headers"):
        connection = args[1] if len(args) > 1 else options.get("connection")
        if hook.revoke(command, {**(arguments or {}), **options}, connection) and command == "revoke":
            arguments = {**(arguments or {}), PARKED_ARGUMENT: True}
    return original(control, command, arguments, *args, **options)


def _warn_of_unparked(name: str, task_id: Any, reason: object) -> None:
    logger.warning(
        "delayed_task_not_parked task=%s id=%s: %s, so it stays with Celery", name, task_id, reason
    )


def _address(connection: Any) -> tuple[Any, ...]:
    """Return what determines the queues that a connection reaches, also after a failover."""
    options = connection.transport_options
    port = connection.port or connection.transport.default_port
    servers = sorted(connection.alt) or (connection.hostname, port, connection.virtual_host)
    return servers, options.get("global_keyprefix") or "", options.get("master_name")


def _park(producer: Any, queue: str, message: bytes, declare: Any = None, **options: Any) -> Any:
    entities = list(declare or ())
    if producer.connection.transport.driver_type == "amqp":  # Redis creates a list with its first message
        entities.append(Queue(queue, Exchange(""), routing_key=queue, queue_arguments=QUEUE_ARGUMENTS))  # type: ignore[no-untyped-call]
    return producer.publish(
        message,
        exchange="",
        routing_key=queue,
        content_type="application/x-tocsin-delayed",
        content_encoding="binary",
        delivery_mode=2,
        declare=entities,
        **options,
    )


def _encode(envelope: dict[str, Any]) -> bytes:
    return str(dump_json({"version": _VERSION, **envelope})).encode() + b"\n"  # type: ignore[no-untyped-call]


def _stamps(stamps: Any) -> list[str]:
    """Return the stamps as `name=value`, with one item for each value of a list."""
    if isinstance(stamps, (list, tuple)):  # as `celery control` sends them
        return [str(stamp) for stamp in stamps]
    return [
        f"{name}={value}"
        for name, values in (stamps or {}).items()
        for value in (values if isinstance(values, (list, tuple, set)) else [values])
    ]


def _now() -> datetime:
    return datetime.now(timezone.utc)  # noqa: TID251


def utc(header: Any) -> datetime:
    """Return the time of a header as a worker reads it: without an offset it is in UTC."""
    time: datetime = maybe_make_aware(maybe_iso8601(header))
    return time.astimezone(timezone.utc)


def seconds_until(header: Any) -> float:
    """Return the delay of an `eta` header; negative if it is not a valid time, which leaves the task with Celery."""
    try:
        return (utc(header) - _now()).total_seconds()
    except (ValueError, TypeError, OverflowError):
        return -1.0
