"""Arguments and results of Celery tasks as strict JSON.

kombu writes dates, decimals, UUIDs, bytes and registered types as `{"__type__": …, "__value__": …}`. NaN and the
infinities, which PostgreSQL cannot store as JSON, get the same form here and in `tocsin_track`.
"""

from __future__ import annotations

import json
from base64 import b64decode
from collections import UserList
from collections.abc import Callable, Mapping
from importlib import import_module
from typing import Any

# Marks these values in the result of a canvas, because another workflow may return `__type__` as its own data.
RESULT_TAG = "tocsin/celery"
_KEYS = ("__type__", "__value__")
_FLOAT = "tocsin.float"
_JSON = "application/json"
_SERIALIZED = "tocsin.serialized"


def encode(value: Any) -> Any:
    """Return a value as JSON. Raises TypeError if Celery's JSON serializer cannot write it."""
    text = _kombu().dumps(_with_lists(value))
    return json.loads(text, parse_constant=_float)


def check_signature(signature: Any) -> None:
    """Raise TypeError unless this is a signature or a canvas."""
    if not isinstance(signature, Mapping) or not isinstance(signature.get("task"), str):
        raise TypeError(
            f"{signature!r:.80} is not a Celery signature: write task.s(…), or a chain, group or chord"
        )


def encode_signature(signature: Any) -> Any:
    """Return a canvas as JSON. Raises TypeError, also for an argument that only its task's serializer keeps."""
    document = encode(signature)
    pending = [signature]
    app = getattr(signature, "app", None)
    while app is not None and pending:
        part = pending.pop()
        options = part.get("options") or {}
        kwargs = part.get("kwargs") or {}
        nested = [options.get("link"), options.get("link_error")]
        default = getattr(app.tasks.get(part["task"]), "serializer", app.conf.task_serializer)
        if part.get("subtask_type"):
            nested += [kwargs.get(name) for name in ("tasks", "header", "body")]
        elif options.get("serializer", default) != "json" and not part["task"].startswith("celery."):
            for value in (*part.get("args", ()), *kwargs.values()):
                if decode(encode(value)) != value:
                    raise TypeError(
                        f"JSON would change the argument {value!r:.80} of {part['task']}: "
                        "use lists instead of tuples, and texts as keys"
                    )
        for signatures in filter(None, nested):
            pending += [signatures] if isinstance(signatures, Mapping) else iter(signatures)
    return document


def decode(value: Any) -> Any:
    """Return the value of `encode`. A type that this process has not registered stays encoded."""
    return _map_objects(value, _decode_object)


def of_payload(payload: list[Any]) -> Any:
    """Return a task's result in the form of `encode`. That of another serializer stays a payload."""
    content_type, _, data = payload
    if content_type != _JSON:
        return dict(zip(_KEYS, (_SERIALIZED, payload), strict=True))
    text = b64decode(data["base64"]) if isinstance(data, dict) else data
    return json.loads(text, parse_constant=_float)


def unpack(payload: list[Any], app: Any) -> Any:
    """Return a task's result as the result backend of this app would."""
    if payload[0] == _JSON or app is None:
        return decode(of_payload(payload))
    return import_module("tocsin_tasks.celery_tasks.tracking.recording").unpack(payload, app)


def to_result(value: Any) -> Any:
    """Return an encoded value as the result of a canvas."""

    def mark(item: dict[str, Any]) -> Any:
        if item.keys() == {RESULT_TAG}:  # a task's own data
            return {RESULT_TAG: [item[RESULT_TAG]]}
        return {RESULT_TAG: [item[key] for key in _KEYS]} if item.keys() == {*_KEYS} else item

    return _map_objects(value, mark)


def from_result(result: Any) -> Any:
    """Return the value of `to_result` with its types."""

    def restore(item: dict[str, Any]) -> Any:
        match item.get(RESULT_TAG) if len(item) == 1 else None:
            case [str(kind), value]:
                return _decode_object(dict(zip(_KEYS, (kind, value), strict=True)))
            case [data]:
                return {RESULT_TAG: data}
        return item

    return _map_objects(result, restore)


def _float(name: str) -> dict[str, str]:
    return dict(zip(_KEYS, (_FLOAT, name), strict=True))


def _kombu() -> Any:
    from kombu.utils import json as kombu_json  # most workflows have no Celery task

    return kombu_json


def _with_lists(value: Any) -> Any:
    """Expand the generators of a canvas, which Celery keeps in a list that JSON would take for an empty one."""
    if isinstance(value, Mapping):
        return {key: _with_lists(item) for key, item in value.items()}
    return [_with_lists(item) for item in value] if isinstance(value, list | tuple | UserList) else value


def _map_objects(value: Any, change: Callable[[dict[str, Any]], Any]) -> Any:
    return json.loads(json.dumps(value), object_hook=change)


def _decode_object(item: dict[str, Any]) -> Any:
    if item.keys() != {*_KEYS}:
        return item
    try:
        return float(item["__value__"]) if item["__type__"] == _FLOAT else _kombu().object_hook(item)
    except ValueError:
        return item
