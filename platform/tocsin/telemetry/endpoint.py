"""HTTP endpoint of a node or worker: `/metrics`, `/livez`, `/readyz`.

`/livez` fails for problems that a restart fixes, `/readyz` for others, such as an unreachable database or broker.
Both list the problems, one per line. Requests have their own threads, so a scrape never waits for the process's work.

Weakness: it has neither TLS nor authentication; listen only where the monitoring has access.
"""

from __future__ import annotations

import socket
import socketserver
import threading
from collections.abc import Callable, Iterable
from typing import Any
from wsgiref.simple_server import WSGIRequestHandler, WSGIServer

from prometheus_client import make_wsgi_app

from tocsin.errors import InvalidError, Problem
from tocsin.telemetry.liveness import failed_threads

Check = Callable[[], list[str]]  # returns descriptions of problems


class _Server(socketserver.ThreadingMixIn, WSGIServer):
    daemon_threads = True

    def server_bind(self) -> None:
        """Bind without looking up the host's own name, which can take seconds."""
        socketserver.TCPServer.server_bind(self)
        self.server_name, self.server_port = str(self.server_address[0]), int(self.server_address[1])
        self.setup_environ()


class _Handler(WSGIRequestHandler):
    timeout = 10  # seconds after which an idle client is disconnected

    def log_message(self, format: str, *args: Any) -> None:
        """Do not log scrapes."""


def serve(address: tuple[str, int] | None, live: Check, ready: Check) -> int:
    """Serve in the background; return the port. Raises InvalidError when the address cannot be used."""
    if address is None:
        return 0
    host, port = address
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    try:
        server = type("Server", (_Server,), {"address_family": family})((host, port), _Handler)
    except OSError as error:
        problem = Problem(
            pointer="TOCSIN_METRICS",
            code="address",
            detail=f"cannot listen on {host}:{port}: {error.strerror or error}",
            fix="set another port in TOCSIN_METRICS",
        )
        raise InvalidError([problem]) from error
    server.set_app(_app(live, ready))
    threading.Thread(target=server.serve_forever, name="metrics", daemon=True).start()
    return int(server.server_port)


def _app(live: Check, ready: Check) -> Callable[[dict[str, Any], Any], Iterable[bytes]]:
    metrics: Any = make_wsgi_app()
    checks = {"/livez": lambda: [*failed_threads(), *live()], "/readyz": ready}

    def app(environ: dict[str, Any], start_response: Any) -> Iterable[bytes]:
        path = environ.get("PATH_INFO", "")
        if path == "/metrics":
            return metrics(environ, start_response)  # type: ignore[no-any-return]
        if path not in checks:
            start_response("404 Not Found", [("Content-Type", "text/plain")])
            return [b"/metrics, /livez, /readyz\n"]
        problems = checks[path]()
        status = "503 Service Unavailable" if problems else "200 OK"
        start_response(status, [("Content-Type", "text/plain; charset=utf-8")])
        return ["".join(f"{line}\n" for line in problems or ["ok"]).encode()]

    return app
