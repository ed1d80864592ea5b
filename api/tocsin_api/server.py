"""Graceful shutdown of an API process, in two steps after SIGTERM.

First only `/readyz` fails, so that load balancers send no new requests (`TOCSIN_API_DRAIN`). Then the port closes:
waiting requests are answered with the current state, and event streams end.
"""

from __future__ import annotations

import logging
import signal
import socket
from types import FrameType

import uvicorn

from tocsin.clock import monotonic
from tocsin_api.http.long_poll import SHUTTING_DOWN, Waiters

log = logging.getLogger("tocsin_api.app")


class Server(uvicorn.Server):
    """Server with a drain phase. A second signal or Ctrl-C skips it."""

    def __init__(self, config: uvicorn.Config, waiters: Waiters, drain: float) -> None:
        super().__init__(config)
        self._waiters, self._drain = waiters, drain
        self._closes_at = float("inf")

    async def startup(self, sockets: list[socket.socket] | None = None) -> None:
        """Start the server and log its address, which is known only now if the port is 0."""
        await super().startup(sockets)
        if self.started:
            bound = self.servers[0].sockets[0].getsockname()
            log.info("api_ready url=%s", f"http://{bound[0]}:{bound[1]}")

    def handle_exit(self, sig: int, frame: FrameType | None) -> None:
        """Start the shutdown; called by the signal handler."""
        if sig == signal.SIGTERM and self._drain > 0 and not SHUTTING_DOWN.is_set():
            self._closes_at = monotonic() + self._drain
        else:
            super().handle_exit(sig, frame)
        SHUTTING_DOWN.set()

    async def on_tick(self, counter: int) -> bool:
        """Shut down after the drain phase; uvicorn calls this ten times a second."""
        if monotonic() >= self._closes_at:
            self.should_exit = True
        return await super().on_tick(counter)

    async def shutdown(self, sockets: list[socket.socket] | None = None) -> None:
        """Close the port and answer the waiting requests."""
        self._waiters.close()
        await super().shutdown(sockets)
