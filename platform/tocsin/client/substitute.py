"""Substitute for the server: while `tocsin.testing.Environment` is entered, all clients of the process use it."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager
from functools import partial
from typing import TYPE_CHECKING, Any, Protocol

if TYPE_CHECKING:
    import httpx

    from tocsin.transactions import Database
    from tocsin.workflows.catalog import Catalog
    from tocsin.workflows.host import Host


class Substitute(Protocol):
    """Server in the process of a test."""

    def respond(self, method: str, path: str, body: object, query: Mapping[str, Any]) -> httpx.Response:
        """Return the response to a request, without waiting."""

    def follow(self, path: str, query: Mapping[str, Any], timeout: float | None) -> Iterator[dict[str, Any]]:
        """Yield the items of a stream, and let the test's time pass until the next one."""

    def wait(self, run_id: str, timeout: float | None, answer_id: str | None = None) -> None:
        """Let the test's time pass until the run has ended or answered, or the timeout is over."""

    def watch_outbox(self, database: Database, body: Mapping[str, Any], send: Callable[[], None]) -> None:
        """Take the place of the worker that sends a start after its transaction."""

    def worker(self, catalog: Catalog, host: Host) -> AbstractContextManager[None]:
        """Take the place of a `tocsin.Worker` inside the block."""

    async def call_async[R](self, function: Callable[[], R]) -> R:
        """Call one of the other methods for async code."""


# Not a context variable, because a framework may run the application in a thread of its own.
current: Substitute | None = None


def call[R](function: Callable[..., R], *args: Any) -> R:
    """Call the substitute for a `Client`."""
    return function(*args)


async def acall[R](function: Callable[..., R], *args: Any) -> R:
    """Call the substitute for an `AsyncClient`."""
    assert current is not None
    return await current.call_async(partial(function, *args))


def unsupported(feature: str) -> NotImplementedError:
    """Return the error for a feature that needs a real server."""
    return NotImplementedError(
        f"tocsin's test environment does not support {feature}: test this with a server, such as `tocsin dev`"
    )
