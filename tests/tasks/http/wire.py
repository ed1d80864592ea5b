"""Helpers for tests of the HTTP client: a response recorder, a resolver, and a wait within the event loop."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import dataclass, field

from tests.support.dns import NameServer, asks
from tocsin_tasks.http.address_guard import (
    Resolver,
    system_resolver,
)


@dataclass(slots=True)
class Heard:
    """An `Answer` that keeps everything; `wants`: whether it asks for the body."""

    wants: bool = True
    status: int = 0
    headers: dict[bytes, bytes] = field(default_factory=dict)
    content: bytes = b""

    def head(self, status: int, headers: dict[bytes, bytes]) -> bool:
        self.status, self.headers = status, headers
        return self.wants

    def body(self, chunk: bytes) -> bool:
        self.content += chunk
        return True


async def until(reached: Callable[[], bool]) -> None:
    while not reached():  # noqa: ASYNC110
        await asyncio.sleep(0)  # noqa: TID251  # yields to the loop


def resolver(server: NameServer) -> Resolver:
    """The system's own look-up, which asks this name server."""

    def resolve(host: str, port: int) -> list[str]:
        asks(server)
        return system_resolver(host, port)

    return resolve
