"""Hook that encrypts arguments and results of workflows before they are stored.

`TOCSIN_WORKFLOW_CODEC=shop.keys:codec` names an object with `encode(bytes) -> bytes` and `decode(bytes) -> bytes`,
which workers and the command line use. Arguments, results, signals and side effects are encoded separately; names,
times and errors stay readable. Values stored without a codec can still be read, so a codec may be added at any time.
"""

from __future__ import annotations

import base64
import json
from collections.abc import Callable, Mapping
from dataclasses import replace
from importlib import import_module
from typing import Any, Protocol

from tocsin.errors import InvalidError, Problem
from tocsin.model.parameters import SEALED as SEALED
from tocsin.workflows.errors import CodecError, describe
from tocsin.workflows.history.event_data import from_json
from tocsin.workflows.history.events import Event

_VALUES = ("result", "value", "details", "traceback", "digest", "aliases")


class Codec(Protocol):
    """Interface of the team's codec."""

    def encode(self, plain: bytes) -> bytes:
        """Return the encrypted value."""
        ...

    def decode(self, encoded: bytes) -> bytes:
        """Return the decrypted value."""
        ...


class Values:
    """Encoder and decoder of the values in JSON documents.

    Without a codec it changes nothing; a `strict` one then refuses encoded values, which code must never receive.
    """

    def __init__(self, codec: Codec | None = None, *, strict: bool = False) -> None:
        self._codec = codec
        self._strict = strict
        self.has_codec = codec is not None

    def seal(self, value: Any) -> Any:
        """Return one encoded value."""
        if self._codec is None:
            return value
        return {SEALED: base64.b64encode(self._codec.encode(json.dumps(value).encode())).decode()}

    def open(self, value: Any) -> Any:
        """Return one decoded value; a value that is not encoded is returned unchanged. Raises CodecError."""
        if not isinstance(value, dict) or value.keys() != {SEALED}:
            return value
        if self._codec is None:
            if self._strict:
                raise CodecError(
                    "a value is encrypted, and this process has no codec: set TOCSIN_WORKFLOW_CODEC"
                )
            return value
        try:
            return json.loads(self._codec.decode(base64.b64decode(value[SEALED])))
        except Exception as error:
            raise CodecError(
                f"the codec cannot decode a value ({type(error).__name__}): give it the key that encrypted the value"
            ) from error

    def sealed(self, event: Event) -> Event:
        """Return the event in its stored form."""
        return event if self._codec is None else replace(event, data=from_json(each(event.data, self.seal)))

    def opened(self, event: Event) -> Event:
        """Return the event in the form that workflow code uses. Raises CodecError."""
        data = each(event.data, self.open)
        return event if self._codec is None else replace(event, data=from_json(data))


def each(data: Mapping[str, Any], change: Callable[[Any], Any]) -> dict[str, Any]:
    """Return a copy with all values changed: arguments, results, side effects, and those of pending messages."""
    changed = dict(data)
    if "args" in data:
        changed["args"] = [change(value) for value in data["args"]]
    if "kwargs" in data:
        changed["kwargs"] = {name: change(value) for name, value in data["kwargs"].items()}
    for name in ("signals", "updates", "calls"):
        if name in data:
            changed[name] = [each(message, change) for message in data[name]]
    for name in _VALUES:
        if name in data:
            changed[name] = change(data[name])
    return changed


def load(name: str, *, strict: bool = False) -> Values:
    """Return the codec that the setting names as `module:object`. Raises InvalidError."""
    if not name:
        return Values(strict=strict)
    module, _, attribute = name.partition(":")
    try:
        return Values(getattr(import_module(module), attribute))
    except Exception as error:
        problem = Problem(
            pointer="TOCSIN_WORKFLOW_CODEC",
            code="setting",
            detail=f"the codec {name!r} cannot be imported: {describe(error)}",
            fix="write module:object, where the object has the methods encode and decode",
        )
        raise InvalidError([problem]) from error
