"""Search for a leaked value in all data that a platform stores, sends and logs."""

from __future__ import annotations

import base64
import json
from collections.abc import Callable
from typing import Any
from urllib.parse import quote, unquote

import kombu as untyped
import psycopg

from tests.support.rabbitmq import RabbitNode

kombu: Any = untyped
TABLES = """
SELECT format('%I', relname) FROM pg_class
WHERE relnamespace = 'public'::regnamespace AND relkind = 'r' ORDER BY relname
"""


def traces(value: str, text: str) -> list[str]:
    """Return the encodings in which the value, or a third of it, appears in the text."""
    length = max(len(value) // 3, 6)
    pieces = [value[start : start + length] for start in range(0, len(value) - length + 1, length)]
    forms: dict[str, Callable[[str], str]] = {
        "plain": str,
        "hex": lambda part: part.encode().hex(),
        "url": lambda part: quote(part, safe=""),
    }
    matches = [f"{name}: {piece}" for name, form in forms.items() for piece in pieces if form(piece) in text]
    encoded = base64.b64encode(value.encode()).decode().rstrip("=")[:-2]
    return matches + ([f"base64: {encoded}"] if encoded in text else [])


def rows(database: psycopg.Connection[Any]) -> dict[str, str]:
    """Return every table as text with bytes in hexadecimal, as in a database dump."""
    tables = [name for (name,) in database.execute(TABLES).fetchall()]
    return {
        name: "\n".join(row for (row,) in database.execute(f"SELECT t::text FROM {name} t").fetchall())
        for name in tables
    }


class Messages:
    """Recorder of all messages in a virtual host (runs, events, replies), using RabbitMQ's tracer."""

    def __init__(self, node: RabbitNode, url: str) -> None:
        self._node, self._vhost = node, unquote(url.rpartition("/")[2])
        node.ctl("trace_on", "--vhost", self._vhost)
        self._connection = kombu.Connection(url)
        self._queue = kombu.Queue(
            "all-messages", kombu.Exchange("amq.rabbitmq.trace", "topic", passive=True), "#", durable=False
        )
        self._bound = self._queue(self._connection.default_channel)
        self._bound.declare()

    def close(self) -> None:
        """Stop tracing."""
        self._connection.close()
        self._node.ctl("trace_off", "--vhost", self._vhost)

    def texts(self) -> list[str]:
        """Return the properties, headers and body of each message received so far."""
        messages = []
        while (message := self._bound.get(no_ack=True)) is not None:
            body = message.body if isinstance(message.body, str) else bytes(message.body).decode("latin-1")
            messages.append(json.dumps(message.headers, default=repr) + body)
        return messages
