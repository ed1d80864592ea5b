"""Consumer that records acknowledgements."""

from __future__ import annotations

from collections.abc import Callable
from types import SimpleNamespace
from typing import Any


class Message(SimpleNamespace):
    """Message of kombu, which is compared by identity."""

    __hash__ = object.__hash__


class Consumer:
    """Consumer whose event loop runs its pending callbacks only when the test requests it."""

    def __init__(self) -> None:
        self.sent: list[tuple[int, str]] = []
        self.soon: list[Callable[[], None]] = []
        self.channel = object()
        self.connection = SimpleNamespace(default_channel=self.channel)

    def call_soon(self, callback: Callable[[], None]) -> None:
        self.soon.append(callback)

    def turn(self) -> None:
        while self.soon:
            self.soon.pop()()

    def message(self, tag: int) -> Any:
        return Message(
            channel=self.channel,
            ack=lambda: self.sent.append((tag, "ack")),
            reject=lambda requeue: self.sent.append((tag, "requeue" if requeue else "reject")),
        )
