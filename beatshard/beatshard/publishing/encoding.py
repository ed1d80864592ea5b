"""Message encoding: Celery's protocol 2, built from a template.

Celery's own path costs some 200 µs a message. Here the constant parts are encoded once per task kind and queue, and a
message is joined from bytes in a few microseconds. A golden test compares the result with what Celery sends. All text
from users (the job's name) goes through JSON or `repr`, never into the frame raw.

A message is that of its first run, and names further runs in the keyword `more`. The keyword `targets` has a hint for
each of these runs.
"""

from __future__ import annotations

import json
import os
import socket
from collections.abc import Sequence
from dataclasses import dataclass
from functools import cache, lru_cache
from struct import pack
from typing import Any
from uuid import uuid4

from tocsin.config.queues import queue_for, task_name
from tocsin.store.triggers.partitions import QueuedRun

_EMBED = {"callbacks": None, "errbacks": None, "chain": None, "chord": None}
_END = b"\xce"
_BODY_FRAME = 4088  # bytes of a body that fit into the smallest frame that AMQP allows
# content-type, content-encoding, headers, delivery-mode, correlation-id, reply-to; as Celery, no priority
_FLAGS = 1 << 15 | 1 << 14 | 1 << 13 | 1 << 12 | 1 << 10 | 1 << 9
_PUBLISH = pack(">HHH", 60, 40, 0)
_MANDATORY = b"\x01"
_PERSISTENT = b"\x02"
_JSON_IN_UTF8 = b"\x10application/json\x05utf-8"  # content-type and content-encoding, each after its length
# Headers that differ between messages: the name after its length, the type S, and the value as a long string.
_OWN_HEADERS = b"\x02idS%b\x07root_idS%b\x08argsreprS%b\x0akwargsreprS%b"
_BODY = b'[["%b", %d], %b, ' + json.dumps(_EMBED).encode() + b"]"


@cache
def origin() -> str:
    """Return the sender's name, in Celery's form."""
    return f"gen{os.getpid()}@{socket.gethostname()}"


@cache
def reply_to() -> str:
    """Return the reply address that Celery expects in a message; no result is ever sent to it."""
    return str(uuid4())


def queue_of(run: QueuedRun, spread: int = 1) -> str:
    """Return the queue of the run's tier and pool when each is spread over `spread` queues."""
    return queue_for(run.tier, run.pool, run.partition, spread, run.task_kind, quiet=run.quiet)


def headers(run: QueuedRun) -> dict[str, Any]:
    """Return the headers of protocol 2; Flower searches `kwargsrepr`."""
    run_id = run.run_id
    return {
        "lang": "py",
        "task": task_name(run.task_kind),
        "id": run_id,
        "shadow": None,
        "eta": None,
        "expires": None,
        "group": None,
        "group_index": None,
        "retries": 0,
        "timelimit": [None, None],
        "root_id": run_id,
        "parent_id": None,
        "argsrepr": repr([run_id, run.attempt]),
        "kwargsrepr": repr({"job": run.job_name, "run": run_id, "attempt": run.attempt}),
        "origin": origin(),
        "ignore_result": False,
        "replaced_task_nesting": 0,
        "stamped_headers": None,
        "stamps": {},
    }


def body(run: QueuedRun, *more: QueuedRun) -> list[Any]:
    """Return the positional arguments, keyword arguments and the embedded options of Celery."""
    return [[run.run_id, run.attempt], _keywords(run, more), _EMBED]


def _keywords(run: QueuedRun, more: Sequence[QueuedRun]) -> dict[str, Any]:
    keywords: dict[str, Any] = {"targets": [named.target for named in (run, *more)]}
    if more:
        keywords["more"] = [[further.run_id, further.attempt] for further in more]
    return keywords


@dataclass(frozen=True, slots=True)
class _Template:
    method: bytes  # the whole publish frame
    constant: bytes  # the headers that are the same in every message of this kind
    reply_to: bytes


@lru_cache(maxsize=4096)  # task kinds times queues
def _template(task_kind: str, queue: str, channel: int) -> _Template:
    method = _PUBLISH + _short("") + _short(queue) + _MANDATORY
    constant = (
        _entry("lang", "py")
        + _entry("task", task_name(task_kind))
        + b"".join(_entry(name, None) for name in ("shadow", "eta", "expires", "group", "group_index"))
        + _entry("retries", 0)
        + _entry("timelimit", [None, None])
        + _entry("parent_id", None)
        + _entry("origin", origin())
        + _entry("ignore_result", False)
        + _entry("replaced_task_nesting", 0)
        + _entry("stamped_headers", None)
        + _entry("stamps", {})
    )
    return _Template(method=_frame(1, channel, method), constant=constant, reply_to=_short(reply_to()))


def frames(run: QueuedRun, queue: str, channel: int, more: Sequence[QueuedRun] = ()) -> bytes:
    """Return the AMQP frames of one message: publish (mandatory), content header, body."""
    template = _template(run.task_kind, queue, channel)
    run_id = run.run_id.encode()
    attempt = run.attempt
    id_field = _long(run_id)
    argsrepr = _long(b"['%b', %d]" % (run_id, attempt))
    kwargsrepr = _long(
        b"{'job': %b, 'run': '%b', 'attempt': %d}" % (repr(run.job_name).encode(), run_id, attempt)
    )
    table = template.constant + _OWN_HEADERS % (id_field, id_field, argsrepr, kwargsrepr)
    payload = _BODY % (run_id, attempt, json.dumps(_keywords(run, more)).encode())
    content = b"".join(
        (
            pack(">HHQH", 60, 0, len(payload), _FLAGS),
            _JSON_IN_UTF8,
            _long(table),
            _PERSISTENT,
            pack("B", len(run_id)),
            run_id,  # correlation-id
            template.reply_to,
        )
    )
    parts = [_frame(3, channel, payload[at : at + _BODY_FRAME]) for at in range(0, len(payload), _BODY_FRAME)]
    return b"".join((template.method, _frame(2, channel, content), *parts))


def _frame(kind: int, channel: int, payload: bytes) -> bytes:
    return pack(">BHI", kind, channel, len(payload)) + payload + _END


def _short(text: str) -> bytes:
    raw = text.encode()
    return pack("B", len(raw)) + raw


def _long(raw: bytes) -> bytes:
    return pack(">I", len(raw)) + raw


def _entry(name: str, value: object) -> bytes:
    return _short(name) + _value(value)


def _value(value: object) -> bytes:
    """Encode one field of an AMQP table with the types that py-amqp chooses."""
    match value:
        case None:
            return b"V"
        case bool():
            return b"t" + pack("B", value)
        case int():
            return b"I" + pack(">i", value)
        case str():
            return b"S" + _long(value.encode())
        case list():
            return b"A" + _long(b"".join(map(_value, value)))
        case dict():
            return b"F" + _long(b"".join(_entry(name, item) for name, item in value.items()))
    raise TypeError(f"no AMQP type for {type(value).__name__}")
