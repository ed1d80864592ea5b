"""API process: its listening sockets, and a graceful shutdown in two steps after SIGTERM.

First only `/readyz` fails, so that load balancers send no new requests (`TOCSIN_API_DRAIN`). Then the port closes:
waiting requests are answered with the current state, and event streams end.
"""

from __future__ import annotations

import gc
import logging
import signal
import socket
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from types import FrameType

import uvicorn

from tocsin.clock import monotonic
from tocsin.config.settings import Settings
from tocsin.telemetry.metrics import announce
from tocsin_api.app import create_app
from tocsin_api.http.long_poll import SHUTTING_DOWN, Waiters
from tocsin_api.http.responses import invalid
from tocsin_api.metrics import record_cpu_time
from tocsin_api.routes import health

GC_OBJECTS = 50_000  # new objects between two garbage collections

log = logging.getLogger("tocsin_api.app")


class Server(uvicorn.Server):
    """Server with a drain phase. A second signal or Ctrl-C skips it."""

    def __init__(self, config: uvicorn.Config, waiters: Waiters, drain: float) -> None:
        super().__init__(config)
        self._waiters = waiters
        self._drain = drain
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
        """Update metrics, and shut down after the drain phase; uvicorn calls this ten times a second."""
        record_cpu_time()
        if monotonic() >= self._closes_at:
            self.should_exit = True
        return await super().on_tick(counter)

    async def shutdown(self, sockets: list[socket.socket] | None = None) -> None:
        """Close the port and answer the waiting requests."""
        self._waiters.close()
        await super().shutdown(sockets)


def run(
    settings: Settings, host: str, port: int, *, shared: bool = False, parts: Mapping[str, str] | None = None
) -> int:
    """Serve until a signal arrives, and return the exit code. Must run in the main thread.

    `shared`: other processes listen on the same port, which their supervisor has reserved with `shared_port`.
    `parts`: see `health.PARTS`.
    """
    announce("api")
    health.PARTS.update(parts or {})
    app = create_app(settings)
    config = uvicorn.Config(
        app,
        host=host,
        port=port,
        log_level="warning",
        log_config=None,  # keep tocsin's log format
        # Longer than the idle timeout of load balancers, which would otherwise reuse closed connections.
        timeout_keep_alive=620,
        timeout_graceful_shutdown=10,
        server_header=False,
    )
    server = Server(config, app.state.resources.waiters, settings.api_drain)
    sockets = [_bind(host, port, shared=True)] if shared else None
    if not shared:
        _bind(host, port, shared=False).close()  # uvicorn binds all addresses of the host
    # A list of thousands of runs would start many collections, each of which examines all loaded modules.
    gc.freeze()
    gc.set_threshold(GC_OBJECTS)
    # After shutdown uvicorn raises the received signal again, for the handlers that were installed before it.
    previous = {sig: signal.signal(sig, _ignore) for sig in (signal.SIGINT, signal.SIGTERM)}
    try:
        server.run(sockets)
    finally:
        for sig, handler in previous.items():
            signal.signal(sig, handler)
    return 0 if server.started else 1


@contextmanager
def shared_port(host: str, port: int) -> Iterator[int]:
    """Reserve a port for several processes, and yield its number. Raises InvalidError.

    Each process has a socket of its own (SO_REUSEPORT), so that the kernel spreads connections evenly, and a process
    that has ended receives none.
    """
    _bind(host, port, shared=False).close()  # otherwise the processes would join another server on this port
    with _bind(host, port, shared=True) as reservation:
        yield reservation.getsockname()[1]


def _bind(host: str, port: int, *, shared: bool) -> socket.socket:
    """Return a socket that does not listen yet. Raises InvalidError; uvicorn would exit with a code of its own."""
    # asyncio disables Nagle's algorithm only if the socket names its protocol.
    listener = socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET, proto=socket.IPPROTO_TCP)
    try:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, shared)
        if listener.family == socket.AF_INET6:
            listener.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
        listener.bind((host, port))
    except OSError as error:
        listener.close()
        detail = f"cannot listen on {host}:{port}: {error.strerror or error}"
        raise invalid(
            "--port", "address", detail, "use another --port (0 selects a free one) or another --host"
        ) from error
    return listener


def _ignore(sig: int, frame: FrameType | None) -> None:
    """Ignore the signal, since the server has already shut down."""
