"""Recording of what Celery would send for a canvas, so that a workflow can store it and have it sent.

Celery builds, routes and serializes each message as usual, with the app's signal handlers and in the caller's
context. While a recording is on, the messages are kept instead of published. So are the parts of chords, which the
workflow counts in place of the result backend. `celery_canvas/canvas_execution` reads a recording.

Weakness: Celery has no signal that can change the destination of a message or the counting of a chord, so the hook
wraps `Celery.send_task`, `Signature.apply_async` and methods of the result backend.
"""

from __future__ import annotations

import json
import re
import zlib
from base64 import b64decode, b64encode
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from datetime import datetime
from functools import partial, wraps
from inspect import unwrap
from typing import Any
from weakref import WeakValueDictionary

from celery import Celery, states
from celery.app.utils import Settings
from celery.canvas import Signature
from celery.result import GroupResult
from kombu.serialization import dumps as serialize
from kombu.serialization import loads as deserialize
from kombu.serialization import prepare_accept_content
from kombu.utils.encoding import ensure_bytes
from kombu.utils.json import dumps as dump_json

from .broker_errors import is_broker_outage
from .delayed import CALL_OPTIONS, SEND_TASK_PARAMETERS, DelayingRouter, eta_header, utc
from .headers import BROKER_HEADER

Payload = list[Any]  # content type, content encoding, and the text or {"base64": …}
MAX_PLAIN_BYTES = 32_768  # larger documents are compressed: the messages of a group repeat most of their text
ARGUMENT_CHARS = 500

current: ContextVar[Recording | None] = ContextVar("tocsin_recording", default=None)
recorded_apps: WeakValueDictionary[str, Any] = WeakValueDictionary()  # by name, for tests of workflows
_replacements: set[Any] = set()


class Recording:
    """Messages, chords and results of one call of `apply_async`, or of one execution of a task."""

    def __init__(self, app: Any, *, stores_results: bool = True) -> None:
        self.app = app
        self.stores_results = stores_results
        self.is_on = False
        self.root: Any = None  # ID of the task that has the result of the canvas; a list for a group
        self.messages: list[dict[str, Any]] = []
        self.chords: list[dict[str, Any]] = []  # changes of chords, each with its `group`
        self.result: Payload | None = None
        self.skipped: list[str] = []  # names of the tasks whose `apply_async` has sent nothing
        self.added_ids: set[str] = set()  # of tasks that were added to a chord
        self._new_chords: list[tuple[Any, Any]] = []  # header and body, until the first member is sent
        _install(app)

    @contextmanager
    def entered(self) -> Iterator[None]:
        """Make this the current recording."""
        token = current.set(self)
        try:
            yield
        finally:
            current.reset(token)

    @contextmanager
    def switched(self, is_on: bool) -> Iterator[None]:
        """Turn the recording on or off inside the block."""
        was_on = self.is_on
        self.is_on = is_on
        try:
            yield
        finally:
            self.is_on = was_on

    def document(self) -> dict[str, Any]:
        """Return the recording as JSON."""
        fields = {"result": self.result, "chords": self.chords, "root": self.root, "skipped": self.skipped}
        document = {**{name: value for name, value in fields.items() if value}, "messages": self.messages}
        if self.root == []:
            document["root"] = []
        text = json.dumps(document, separators=(",", ":")).encode()
        if len(text) <= MAX_PLAIN_BYTES:
            return document
        return {"compressed": b64encode(zlib.compress(text)).decode()}

    def add_message(self, app: Any, body: Any, options: dict[str, Any], call: dict[str, Any]) -> None:
        """Keep a message. `options` are those of kombu's `publish`, and `call` those of `send_task`."""
        options = {name: value for name, value in options.items() if name not in CALL_OPTIONS}
        headers = options["headers"]
        serializer = options.pop("serializer")
        exchange = options["exchange"]
        options["exchange"] = getattr(exchange, "name", exchange)
        options["declare"] = [entity.as_dict(recurse=True) for entity in options["declare"] or ()]
        options["headers"] = {**headers, BROKER_HEADER: broker_address(app)}
        message = {
            "name": headers["task"],
            "id": str(headers["id"]),
            "app": name_of(app),
            "arguments": f"{headers['argsrepr']} {headers['kwargsrepr']}"[:ARGUMENT_CHARS],
            "hasFollowers": any(body[2].get(name) for name in ("errbacks", "chain", "chord")),
            **_times(headers, options.pop("expiration", None), call),
            "body": pack(body, serializer),
            "envelope": dump_json(options),  # type: ignore[no-untyped-call]
        }
        self.messages.append(message)
        while self._new_chords:
            (group, results), chord_body = self._new_chords.pop()
            # As in the Redis backend, a list with a group in it keeps its nesting.
            is_nested = type(results) is list and any(isinstance(item, GroupResult) for item in results)
            nesting = {"nesting": [task_ids(result) for result in results]} if is_nested else {}
            self.chords.append({"group": group, "body": pack(chord_body, serializer), **nesting})

    # The following methods take the place of those of the result backend.

    def apply_chord(self, header_result_args: Any, body: Any, **_: Any) -> None:
        self._new_chords.append((header_result_args, body))

    def set_chord_size(self, group_id: str, chord_size: int) -> None:
        self.chords.append({"group": group_id, "size": chord_size})

    def add_to_chord(self, group_id: str, result: Any) -> None:
        self.added_ids.add(result.id)
        self.chords.append({"group": group_id, "added": 1})

    def on_chord_part_return(self, request: Any, state: str, result: Any, **_: Any) -> None:
        part = {"id": request.id, "index": request.group_index}
        if state in states.PROPAGATE_STATES:
            part["exception"] = pack(self.app.backend.prepare_exception(result, "json"), "json")
        else:
            part["result"] = pack(result, self.app.conf.result_serializer)
        self.chords.append({"group": request.group, "part": part})

    def ensure_chords_allowed(self) -> None:
        """Allow chords without a result backend."""

    def on_task_call(self, *_: Any) -> None:
        """Subscribe to no result."""

    def add_pending_result(self, result: Any, **_: Any) -> Any:
        return result

    def get_state(self, _: str) -> str:
        """Return the state of a task that follows a failed one: it may have failed before a repair."""
        return str(states.PENDING)


class _RecordingProducer:
    """Producer that records the task's message and publishes everything else, such as the event `task-sent`."""

    is_recording = True

    def __init__(self, recording: Recording, app: Any, call: dict[str, Any]) -> None:
        self._recording = recording
        self._app = app
        self._call = call
        self.connection = app.pool.connection

    def publish(self, body: Any, **options: Any) -> None:
        if "task" in (options.get("headers") or {}):
            self._recording.add_message(self._app, body, options, self._call)
            return
        transport_errors = *self.connection.connection_errors, *self.connection.channel_errors
        try:
            with self._app.producer_or_acquire() as producer:
                producer.publish(body, **options)
        except Exception as error:
            # A canvas continues without its events while the broker is down.
            if not (is_broker_outage(error) or isinstance(error, transport_errors)):
                raise


def record(signature: Any) -> dict[str, Any]:
    """Return the document of what `signature.apply_async()` would send. Raises the errors of that call."""
    recording = Recording(signature.app)
    recorded_apps[signature.app.main or "celery"] = signature.app
    with recording.entered(), recording.switched(True):
        recording.root = task_ids(signature.apply_async())
    return recording.document()


def name_of(app: Any) -> str | None:
    """Return the name by which tocsin finds a process of the app; None for an app without the hook."""
    return (app.main or "celery") if getattr(app, "_tocsin_tracker", None) else None


def broker_address(app: Any) -> str:
    """Return the URLs of an app's broker without credentials, and the options that separate its users, as JSON."""
    urls = app.conf.broker_write_url or app.conf.broker_url or "amqp://"
    options = app.conf.broker_transport_options
    urls = [
        re.sub("//.*@", "//", url).partition("?")[0]
        for url in (urls.split(";") if isinstance(urls, str) else urls)
    ]
    return json.dumps(
        [
            urls,
            {name: options[name] for name in ("global_keyprefix", "master_name") if name in (options or ())},
        ]
    )


def task_ids(result: Any) -> Any:
    """Return the ID of a result, or for a group the list of those of its members."""
    if isinstance(result, GroupResult):
        return [task_ids(member) for member in result.results]
    return result and str(result.id)


def pack(value: Any, serializer: str) -> Payload:
    """Return a value as one of kombu's serializers writes it. Raises EncodeError."""
    content_type, encoding, data = serialize(value, serializer=serializer)  # type: ignore[no-untyped-call]
    if not (isinstance(data, str) and data.isascii() and data.isprintable()):
        data = {"base64": b64encode(ensure_bytes(data)).decode()}  # type: ignore[no-untyped-call]
    return [content_type, encoding, data]


def payload_bytes(payload: Payload) -> bytes:
    """Return what the serializer has written."""
    return b64decode(payload[2]["base64"]) if isinstance(payload[2], dict) else str(payload[2]).encode()


def unpack(payload: Payload, app: Any) -> Any:
    """Return the value of `pack`. Raises ContentDisallowed if the app does not accept its serializer."""
    names = {"json", *app.conf.accept_content, *(app.conf.result_accept_content or ())}
    accepted = prepare_accept_content(names)  # type: ignore[no-untyped-call]
    return deserialize(payload_bytes(payload), payload[0], payload[1], accept=accepted)  # type: ignore[no-untyped-call]


def replace_method(owner: Any, name: str, replacement: Callable[..., Any]) -> None:
    """Replace a function of Celery, once. `replacement` receives the original function and the arguments."""
    original = getattr(owner, name)
    # Another library, or the hook of another package, may have wrapped the replacement.
    if unwrap(original, stop=_replacements.__contains__) in _replacements:
        return

    @wraps(original)
    def function(*args: Any, **options: Any) -> Any:
        return replacement(original, *args, **options)

    _replacements.add(function)
    setattr(owner, name, function)


def install_in_backend(backend: Any) -> None:
    """Let a recording that is on take the place of this kind of result backend."""
    for name in (
        "apply_chord",
        "set_chord_size",
        "add_to_chord",
        "on_chord_part_return",
        "ensure_chords_allowed",
        "on_task_call",
        "add_pending_result",
        "get_state",
    ):
        replace_method(type(backend), name, partial(_call_backend, name))
    replace_method(type(backend), "store_result", _store_result)


def _install(app: Any) -> None:
    if app.conf.task_protocol != 2:
        raise ValueError("a durable canvas needs Celery's message protocol 2: remove task_protocol")
    replace_method(Celery, "send_task", _send_task)
    replace_method(Signature, "apply_async", _apply_signature)
    install_in_backend(app.backend)
    if app.conf.task_always_eager:  # in a test, whose workflow must still get the messages
        Settings.task_always_eager = property(lambda conf: conf["task_always_eager"] and not _active())


def _active() -> Recording | None:
    recording = current.get()
    return recording if recording is not None and recording.is_on else None


def _call_backend(name: str, original: Callable[..., Any], backend: Any, *args: Any, **options: Any) -> Any:
    if (recording := _active()) is None:
        return original(backend, *args, **options)
    return getattr(recording, name)(*args, **options)


def _store_result(original: Callable[..., Any], *args: Any, **options: Any) -> Any:
    recording = current.get()
    return original(*args, **options) if recording is None or recording.stores_results else None


def _apply_signature(original: Callable[..., Any], signature: Any, /, *args: Any, **options: Any) -> Any:
    if (recording := _active()) is None:
        return original(signature, *args, **options)
    earlier_messages = len(recording.messages)
    result = original(signature, *args, **options)
    if len(recording.messages) == earlier_messages:
        recording.skipped.append(signature.task)
    return result


def _send_task(original: Callable[..., Any], app: Any, /, *args: Any, **options: Any) -> Any:
    call = {**dict(zip(SEND_TASK_PARAMETERS, args[3:])), **options}
    recording = current.get()
    if recording is None or not (recording.is_on or call.get("task_id") in recording.added_ids):
        return original(app, *args, **options)
    changes: dict[str, Any] = {"producer": _RecordingProducer(recording, app, call), "connection": None}
    if call.get("countdown") or call.get("eta"):
        router = DelayingRouter(call.get("router") or app.amqp.router, eta_header(app, call))
        changes.update(countdown=None, eta=None, router=router)
    return original(app, *args[:3], **{**call, **changes})


def _times(headers: dict[str, Any], expiration: float | None, call: dict[str, Any]) -> dict[str, Any]:
    """Return the delay of a message, and an expiry that counts from the moment when it is sent."""
    times: dict[str, Any] = {}
    if call.get("countdown"):
        times["countdown"] = call["countdown"]
    elif headers.get("eta"):
        times["eta"] = utc(headers["eta"]).isoformat()
    if (
        expiration is not None
        and headers.get("expires")
        and not isinstance(call.get("expires"), (datetime, str))
    ):
        times["expiresSec"] = expiration
        if headers.get("eta"):  # the expiry includes the delay
            times["expiresSec"] = min(
                expiration, (utc(headers["expires"]) - utc(headers["eta"])).total_seconds()
            )
    return times
