"""Delivery of the hook's reports through a gateway."""

from __future__ import annotations

import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from tocsin_tasks.celery_tasks.tracking.reports import Report


@pytest.mark.parametrize("first_status", [200, 301, 302, 303, 307, 503])
def test_only_the_response_of_the_api_delivers_a_report(first_status: int) -> None:
    statuses, methods = [first_status, 204], []

    class Gateway(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            self.rfile.read(int(self.headers.get("Content-Length", 0)))
            methods.append(self.command)
            self.send_response(statuses.pop(0))
            self.send_header("Location", "/login")
            self.end_headers()

        def do_GET(self) -> None:
            self.do_POST()

        def log_message(self, *_) -> None:
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Gateway) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        report = Report(f"http://127.0.0.1:{server.server_port}/complete", "token", {"status": "succeeded"})
        try:
            assert [report.send(), report.send()] == [False, True]
        finally:
            server.shutdown()
    assert methods == ["POST", "POST"]
