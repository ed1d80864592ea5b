"""HTTP target that executes the script in a request, and reports its end by response, callback or poll."""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread
from typing import Any
from uuid import uuid4

import httpx

from shell_scripts import execute
from tests.support.patience import PATIENCE

_POLL_RESPONSES: dict[str, tuple[int, Any]] = {}


class _Handler(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        arguments = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        location = f"/{uuid4()}"
        if self.path != "/answer":
            self._respond(202, None, location)
        try:
            value, error = execute(*arguments), None
        except RuntimeError as failure:
            value, error = None, str(failure)
        if self.path == "/answer":
            self._respond(500 if error else 200, error or value)
        elif self.path == "/poll":
            _POLL_RESPONSES[location] = (409 if error else 200, error or value)
        else:
            report = {"status": "failed" if error else "succeeded", "error": error}
            report["output"] = json.dumps(value, ensure_ascii=False) if isinstance(value, str) else value
            url, token = self.headers["Tocsin-Callback-Url"], self.headers["Tocsin-Callback-Token"]
            httpx.post(
                url, json=report, headers={"Tocsin-Callback-Token": token}, timeout=PATIENCE, verify=False
            )

    def do_GET(self) -> None:
        self._respond(*_POLL_RESPONSES.get(self.path, (202, None)))

    def _respond(self, status: int, value: Any, location: str = "") -> None:
        body = json.dumps(value, ensure_ascii=False).encode()
        self.send_response_only(status)
        self.send_header("Location", location)
        self.send_header("Content-Length", str(len(body)))
        with suppress(ConnectionError):  # the run was cancelled
            self.end_headers()
            self.wfile.write(body)


@contextmanager
def http_target() -> Iterator[str]:
    """Serve in threads of this process; yield the URL."""
    with ThreadingHTTPServer(("127.0.0.1", 0), _Handler) as server:
        server.socket.listen(100)
        Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()
