"""HTTP server that replays recorded responses and stores the requests it receives.

`answer(method, path, status, body)` queues a response; the last one in a queue is repeated. Other requests get a
404 problem, as from the API. The Date header is fixed, so "in 3h" is the same on every day.
"""

from __future__ import annotations

import json
import threading
from collections import defaultdict
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any, Self
from urllib.parse import unquote, urlsplit

DATE = "Sat, 28 Mar 2026 22:30:00 GMT"


@dataclass(frozen=True, slots=True)
class Request:
    """A received request, with header names in lower case."""

    method: str
    path: str
    query: str
    headers: dict[str, str]
    body: Any


@dataclass(slots=True)
class ApiStub:
    """The server; a context manager."""

    requests: list[Request] = field(default_factory=list)
    tried: list[Request] = field(default_factory=list)  # dry runs; succeed unless a response is recorded
    headers: dict[str, str] = field(default_factory=dict)  # sent with each response
    _answers: dict[tuple[str, str], list[tuple[int, Any]]] = field(default_factory=lambda: defaultdict(list))
    _server: ThreadingHTTPServer | None = None

    def answer(self, method: str, path: str, status: int, body: Any = None) -> None:
        """Queue a response for this method and path; the body "drop" closes the connection without responding."""
        self._answers[method, path].append((status, body))

    @property
    def url(self) -> str:
        assert self._server is not None
        return f"http://127.0.0.1:{self._server.server_address[1]}"

    def sent(self, method: str) -> list[Request]:
        """Return the requests with this method, in order."""
        return [request for request in self.requests if request.method == method]

    def take(self, request: Request) -> tuple[int, Any]:
        """Return the next response for a request."""
        if "dryRun=true" in request.query:
            self.tried.append(request)
            queue = self._answers.get((request.method, request.path + "?dryRun=true"))
            return queue[0] if queue else (200, {})
        self.requests.append(request)
        queue = self._answers.get((request.method, request.path))
        if queue is None and request.path == "/whoami":
            return 200, {"name": "ann", "namespace": "billing", "role": "editor", "operator": False}
        if not queue:
            return 404, problem("not_found", f"there is nothing at {request.path}")
        return queue.pop(0) if len(queue) > 1 else queue[0]

    def __enter__(self) -> Self:
        stub = self

        class Handler(_Handler):
            api = stub

        self._server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        threading.Thread(target=self._server.serve_forever, args=(0.02,), daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        assert self._server is not None
        self._server.shutdown()
        self._server.server_close()


class _Handler(BaseHTTPRequestHandler):
    api: ApiStub
    protocol_version = "HTTP/1.1"

    def _handle(self) -> None:
        length = int(self.headers.get("content-length") or 0)
        raw = self.rfile.read(length)
        parts = urlsplit(self.path)
        headers = {name.lower(): value for name, value in self.headers.items()}
        body = json.loads(raw) if raw else None
        status, answer = self.api.take(Request(self.command, unquote(parts.path), parts.query, headers, body))
        if answer == "drop":
            self.close_connection = True
            return
        self._send(status, answer)

    do_GET = do_POST = do_PUT = do_PATCH = do_DELETE = _handle

    def _send(self, status: int, answer: Any) -> None:
        text = answer if isinstance(answer, str) else json.dumps(answer)
        content = b"" if answer is None else text.encode()
        self.send_response(status)
        self.send_header("content-type", "application/json" if status < 400 else "application/problem+json")
        self.send_header("request-id", "req_0123")
        for name, value in self.api.headers.items():
            self.send_header(name, value)
        self.send_header("content-length", str(len(content)))
        self.end_headers()
        self.wfile.write(content)

    def date_time_string(self, timestamp: float | None = None) -> str:
        return DATE

    def log_message(self, *_: object) -> None:
        """Suppress the request log."""


def problem(code: str, detail: str, *errors: dict[str, str], **more: str) -> dict[str, Any]:
    """Return a problem document."""
    body: dict[str, Any] = {"type": f"https://tocsin.dev/problems/{code}", "title": detail, "code": code}
    return body | {"detail": detail} | ({"errors": list(errors)} if errors else {}) | more
