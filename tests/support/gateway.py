"""Reverse proxy on loopback that serves the API under a path prefix, as corporate gateways do."""

from __future__ import annotations

import ssl
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from types import TracebackType
from typing import Self

import httpx

from tests.support.patience import PATIENCE

PREFIX = "/ops/tocsin"
_TLS = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)  # otherwise each request loads all root certificates
_OF_CONNECTION = frozenset({"connection", "transfer-encoding", "content-length", "keep-alive"})


class Gateway:
    """Reverse proxy; a context manager. With `strips` it removes the prefix, otherwise it names it in a header."""

    def __init__(self, target: str, *, strips: bool) -> None:
        self._target, self._strips = target.rstrip("/"), strips
        self._server = ThreadingHTTPServer(("127.0.0.1", 0), self._handler())
        self._server.daemon_threads = True
        self.url = f"http://127.0.0.1:{self._server.server_port}{PREFIX}"

    def __enter__(self) -> Self:
        threading.Thread(target=self._server.serve_forever, daemon=True).start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._server.shutdown()
        self._server.server_close()

    def _handler(self) -> type[BaseHTTPRequestHandler]:
        gateway = self

        class Handler(BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1"
            disable_nagle_algorithm = True

            def log_message(self, format: str, *args: object) -> None:
                pass

            def do_GET(self) -> None:
                if not self.path.startswith(f"{PREFIX}/"):
                    self.send_error(404)  # paths outside the prefix belong to other services
                    return
                path = self.path.removeprefix(PREFIX) if gateway._strips else self.path
                headers = {name: value for name, value in self.headers.items() if name != "Connection"}
                if not gateway._strips:
                    headers["X-Forwarded-Prefix"] = PREFIX
                body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
                response = httpx.request(
                    self.command,
                    gateway._target + path,
                    headers=headers,
                    content=body,
                    timeout=PATIENCE,
                    verify=_TLS,
                )
                self.send_response(response.status_code)
                for name, value in response.headers.multi_items():
                    if name not in _OF_CONNECTION | {"content-encoding"}:
                        self.send_header(name, value)
                self.send_header("Content-Length", str(len(response.content)))
                self.end_headers()
                self.wfile.write(response.content)

            do_POST = do_GET

        return Handler
