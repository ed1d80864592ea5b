"""Trace collector that receives OTLP over HTTP and stores the spans."""

from __future__ import annotations

import gzip
import threading
from collections.abc import Callable
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any, Self

from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import (
    ExportTraceServiceRequest,
    ExportTraceServiceResponse,
)

from tests.support.patience import PATIENCE


@dataclass(frozen=True, slots=True, kw_only=True)
class Seen:
    """A received span, with hexadecimal IDs as in `traceparent`."""

    service: str
    name: str
    trace: str
    id: str
    parent: str
    begin: int
    end: int
    failed: bool
    follows: list[str]
    attributes: dict[str, Any]


class Collector:
    """Context manager that serves OTLP in a thread of this process."""

    def __init__(self) -> None:
        self.raw = b""  # all bodies
        self._spans: list[Seen] = []
        self._changed = threading.Condition()
        self._server = ThreadingHTTPServer(("127.0.0.1", 0), self._handler())
        self._thread = threading.Thread(target=self._server.serve_forever, name="collector", daemon=True)
        self.url = f"http://127.0.0.1:{self._server.server_port}"

    def spans(self, **fields: str) -> list[Seen]:
        """Return the spans with these field values, in order of arrival."""
        with self._changed:
            return [s for s in self._spans if all(getattr(s, name) == text for name, text in fields.items())]

    def wait_for(self, predicate: Callable[[], Any]) -> Any:
        """Wait until `predicate` returns a true value, and return it. Each export triggers a new check."""
        with self._changed:
            assert self._changed.wait_for(predicate, PATIENCE), f"not among {self._spans}"
            return predicate()

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._server.shutdown()
        self._server.server_close()

    def _take(self, body: bytes) -> None:
        request = ExportTraceServiceRequest.FromString(body)
        with self._changed:
            self.raw += body
            for resource in request.resource_spans:
                service = _values(resource.resource.attributes)["service.name"]
                self._spans += [
                    _seen(service, span) for scope in resource.scope_spans for span in scope.spans
                ]
            self._changed.notify_all()

    def _handler(self) -> type[BaseHTTPRequestHandler]:
        take = self._take

        class Handler(BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                body = self.rfile.read(int(self.headers["Content-Length"]))
                if self.path != "/v1/traces":
                    self.send_error(404)
                    return
                take(gzip.decompress(body) if self.headers["Content-Encoding"] == "gzip" else body)
                response = ExportTraceServiceResponse().SerializeToString()
                self.send_response(200)
                self.send_header("Content-Type", "application/x-protobuf")
                self.send_header("Content-Length", str(len(response)))
                self.end_headers()
                self.wfile.write(response)

            def log_message(self, *_: object) -> None:
                """Suppress the request log."""

        return Handler


def _seen(service: str, span: Any) -> Seen:
    return Seen(
        service=service,
        name=span.name,
        trace=span.trace_id.hex(),
        id=span.span_id.hex(),
        parent=span.parent_span_id.hex(),
        begin=span.start_time_unix_nano,
        end=span.end_time_unix_nano,
        failed=span.status.code == 2,
        follows=[link.trace_id.hex() for link in span.links],
        attributes=_values(span.attributes),
    )


def _values(attributes: Any) -> dict[str, Any]:
    return {item.key: getattr(item.value, item.value.WhichOneof("value")) for item in attributes}
