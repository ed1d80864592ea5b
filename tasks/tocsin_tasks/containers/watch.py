"""Detection of ended containers: the engine's events on one connection, and a list of all containers at intervals.

A thread reads the events of containers with tocsin's label and wakes the attempts that wait for them. Events can be
missed while the connection is interrupted, so every `look` seconds, and after each reconnect, the list of all such
containers is compared with the expected ones. A wake-up is only a hint: the attempt then asks the engine for the
state.

While the engine does not respond, `available` is False. `on_change` is called at each change.
"""

from __future__ import annotations

import asyncio
import logging
import threading
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from tocsin import clock
from tocsin.errors import TocsinError
from tocsin.telemetry.liveness import WatchedThread
from tocsin_tasks.containers.engine import FAILURES, Engine, EngineDownError, RefusedError, new_client
from tocsin_tasks.containers.spec import LABEL_RUN

logger = logging.getLogger(__name__)
_OVER = ("exited", "dead", "removing")
RECONNECT_SECONDS = 0.5
OWN_CONTAINERS = {"label": LABEL_RUN}
EVENTS = {**OWN_CONTAINERS, "type": "container", "event": ["die", "destroy"]}


class Watch:
    """Watch used on the executor's loop, except for the thread that reads events."""

    def __init__(self, engine: Engine, *, look: float, on_change: Callable[[bool], None]) -> None:
        self._engine = engine
        self._look = look
        self._on_change = on_change
        self._waited: dict[str, tuple[asyncio.Event, float]] = {}
        self._soon = asyncio.Event()
        self._loop: asyncio.AbstractEventLoop | None = None
        self._closed = threading.Event()
        self._stream: Any = None
        self.available = True

    def expect(self, container: str) -> asyncio.Event:
        """Return an event that is set when the container may have ended; set it to force a check."""
        event, _ = self._waited.setdefault(container, (asyncio.Event(), clock.monotonic()))
        return event

    def forget(self, container: str) -> None:
        """Stop watching a container."""
        self._waited.pop(container, None)

    async def watch_forever(self) -> None:
        """Read events and compare the list at intervals, until cancelled."""
        self._loop = asyncio.get_running_loop()
        WatchedThread(target=self._read_events, name="docker-events", daemon=True).start()
        try:
            while True:
                await self.check()
                with suppress(TimeoutError):
                    async with asyncio.timeout(self._look if self.available else RECONNECT_SECONDS):
                        await self._soon.wait()
                self._soon.clear()
        finally:
            self._closed.set()
            if self._stream is not None:
                self._stream.close()

    async def check(self) -> None:
        """Compare the list of all containers with the expected ones."""
        requested_at = clock.monotonic()
        try:
            listed = await self._engine.call(
                lambda client: client.containers(all=True, filters=OWN_CONTAINERS)
            )
        except EngineDownError as error:
            self._set_available(False, error)
            return
        except RefusedError as error:
            logger.error("engine_list_failed error=%s formerly=engine_lists_nothing", error)
            return
        self._set_available(True)
        states = {item["Id"]: item["State"] for item in listed}
        for container, (event, since) in self._waited.items():
            if since < requested_at and states.get(container, "removing") in _OVER:
                event.set()

    def _set_available(self, available: bool, error: TocsinError | None = None) -> None:
        if available != self.available:
            self.available = available
            logger.warning("engine_available available=%s error=%s", available, error)
            self._on_change(available)

    def _read_events(self) -> None:
        while not self._closed.is_set():
            try:
                client = new_client(self._engine.url)
                self._stream = client.events(decode=True, filters=EVENTS)
                self._call_on_loop(self._soon.set)  # for containers that ended before the connection was open
                for event in self._stream:
                    self._call_on_loop(self._ended, event.get("Actor", {}).get("ID", ""))
            except (*FAILURES, ValueError) as error:
                logger.debug("engine_events_lost error=%r", error)
            self._call_on_loop(self._soon.set)
            self._closed.wait(RECONNECT_SECONDS)

    def _call_on_loop(self, callback: Callable[..., object], *args: str) -> None:
        assert self._loop is not None
        with suppress(RuntimeError):  # the loop is closed while the process ends
            self._loop.call_soon_threadsafe(callback, *args)

    def _ended(self, container: str) -> None:
        if container in self._waited:
            self._waited[container][0].set()
