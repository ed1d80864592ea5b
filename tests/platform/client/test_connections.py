"""The client's HTTP connections, with and without asyncio, against a server that sends prepared bytes."""

from __future__ import annotations

import asyncio
import gzip
import inspect
import os
import re
import socket
import ssl
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import wraps
from pathlib import Path
from socketserver import StreamRequestHandler, ThreadingTCPServer
from typing import Any

import httpx
import pytest
import respx

from tests.support.certificates import Authority
from tests.support.patience import PATIENCE
from tocsin.client import AsyncClient, Client, RefusedError, UnreachableError, connections, wire

Send = Callable[..., Any]
CLOSE = b"<close>"  # at the end of a response: close the connection


def response(body: bytes = b"{}", head: bytes = b"", status: bytes = b"200 OK") -> bytes:
    return b"HTTP/1.1 %b\r\n%bContent-Length: %d\r\n\r\n%b" % (status, head, len(body), body)


class Server(ThreadingTCPServer):
    """Server that sends its `responses` in order, then `{}`, and records the requests."""

    daemon_threads = True
    request_queue_size = 128

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self.server_address[1]}"
        self.responses: list[bytes] = []
        self.requests: list[bytes] = []
        self.sockets: list[socket.socket] = []
        self.before_response: Callable[[], object] = lambda: None
        self.tls: ssl.SSLContext | None = None

    def get_request(self) -> Any:
        sock, address = super().get_request()
        self.sockets.append(self.tls.wrap_socket(sock, server_side=True) if self.tls else sock)
        return self.sockets[-1], address


class Handler(StreamRequestHandler):
    server: Server

    def handle(self) -> None:
        with suppress(OSError):
            while head := self._head():
                length = re.search(rb"(?i)content-length: (\d+)", head)
                self.server.requests.append(head + self.rfile.read(int(length[1]) if length else 0))
                self.server.before_response()
                data = self.server.responses.pop(0) if self.server.responses else response()
                self.wfile.write(data.removesuffix(CLOSE))
                if data.endswith(CLOSE):
                    return

    def _head(self) -> bytes:
        head = b""
        while not head.endswith(b"\r\n\r\n") and (line := self.rfile.readline()):
            head += line
        return head


@pytest.fixture
def server() -> Iterator[Server]:
    with Server() as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield server
        server.shutdown()


@pytest.fixture(params=[Client, AsyncClient])
def connect(request: pytest.FixtureRequest) -> Iterator[Callable[..., Send]]:
    """Return a function that creates a client, and returns its `request` as a function that threads may share."""
    loop, clients = asyncio.new_event_loop(), []
    thread = threading.Thread(target=loop.run_forever)
    thread.start()

    def finish(result: Any) -> Any:
        is_async = inspect.iscoroutine(result)
        return asyncio.run_coroutine_threadsafe(result, loop).result(PATIENCE) if is_async else result

    def connect(url: str, **options: Any) -> Send:
        clients.append(client := request.param(url, token="secret", patience=0, **options))
        return lambda *args, **kwargs: finish(client.request(*args, **kwargs))

    yield connect
    for client in clients:
        finish(client.close())
    loop.call_soon_threadsafe(loop.stop)
    thread.join()
    loop.close()


@pytest.mark.parametrize(
    "data",
    [
        b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\n[1\r\n1\r\n]\r\n0\r\n\r\n",
        b"HTTP/1.0 200 OK\r\n\r\n[1]" + CLOSE,
        b"HTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\n" + response(b"[1]"),
        response(gzip.compress(b"[1]", mtime=0), b"Content-Encoding: gzip\r\n"),
        response(b"[1" + b" " * 500_000 + b"]"),
    ],
    ids=["chunked", "until-close", "interim", "gzip", "large"],
)
def test_responses_of_gateways_are_read(server: Server, connect: Any, data: bytes) -> None:
    server.responses.append(data)
    send = connect(server.url)
    assert [send("GET", "/jobs").body, send("GET", "/jobs").body] == [[1], {}]


def test_a_connection_is_reused_until_the_server_closes_it(server: Server, connect: Any) -> None:
    send = connect(server.url)
    send("GET", "/jobs"), send("GET", "/jobs")
    (first,) = server.sockets
    first.sendall(response(status=b"408 Request Timeout"))  # as HAProxy ends idle connections
    first.shutdown(socket.SHUT_RDWR)
    assert send("GET", "/jobs").status == 200
    assert (len(server.sockets), len(server.requests)) == (2, 3)


@pytest.mark.slow
@pytest.mark.parametrize("data", [CLOSE, response(b"[1, 2]")[:-2] + CLOSE, b"SSH-2.0\r\n\r\n"])
def test_a_broken_response_is_retried_once_with_the_same_key(
    server: Server, connect: Any, data: bytes
) -> None:
    server.responses += [data] * 3
    send = connect(server.url)
    with pytest.raises(UnreachableError) as raised:
        send("POST", "/jobs", {})
    assert raised.value.code == "unreachable"
    assert send("POST", "/jobs", {}).status == 200
    assert server.requests[0] == server.requests[1] != server.requests[2] == server.requests[3]


def test_a_late_response_is_not_taken_for_the_next_one(server: Server, connect: Any) -> None:
    send = connect(server.url, timeout=0.05)
    send("GET", "/jobs", waits=PATIENCE)  # opens the connection, for which the timeout may be too short
    is_late = threading.Event()
    server.before_response = lambda: is_late.wait(PATIENCE)
    with pytest.raises(UnreachableError) as raised:
        send("GET", "/jobs")
    is_late.set()
    assert raised.value.code == "timeout"
    assert send("GET", "/jobs", waits=PATIENCE).body == {}
    assert len(server.sockets) == 2


def test_concurrent_callers_share_a_limited_number_of_connections(
    server: Server, connect: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(connections, "MAX_CONNECTIONS", 4)
    server.before_response = threading.Barrier(4, timeout=PATIENCE).wait
    send = connect(server.url)
    with ThreadPoolExecutor(12) as pool:
        assert list(pool.map(lambda _: send("GET", "/jobs").status, range(12))) == [200] * 12
    assert len(server.sockets) == 4


@pytest.mark.slow
@pytest.mark.parametrize("head", [b"", b"Set-Cookie: node=2\r\n"], ids=["plain", "cookie"])
def test_waiting_calls_do_not_block_the_others(server: Server, connect: Any, head: bytes) -> None:
    server.responses.append(response(head=head))
    send, waits = connect(server.url, timeout=PATIENCE), [9] * (connections.MAX_CONNECTIONS + 1) + [0]
    send("GET", "/jobs")
    server.before_response = threading.Barrier(len(waits), timeout=PATIENCE).wait
    with ThreadPoolExecutor(len(waits)) as pool:
        assert set(pool.map(lambda seconds: send("GET", "/runs/1", waits=seconds).status, waits)) == {200}


@pytest.mark.slow
def test_streams_do_not_block_each_other(server: Server) -> None:
    count = connections.MAX_CONNECTIONS + 1
    server.responses += [response(b"{}\n")] * count
    server.before_response = threading.Barrier(count, timeout=PATIENCE).wait
    with Client(server.url, timeout=PATIENCE) as client, ThreadPoolExecutor(count) as pool:
        streams = pool.map(lambda _: list(client.stream("/events", silent=PATIENCE)), range(count))
        assert list(streams) == [[{}]] * count


def test_errors_of_timeouts_have_a_text(
    server: Server, connect: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    server.before_response = (released := threading.Event()).wait
    with pytest.raises(UnreachableError, match=r"timed out|within the timeout"):
        connect(server.url, timeout=0.01)("GET", "/jobs")
    released.set()
    monkeypatch.setattr(connections, "MAX_CONNECTIONS", 0)
    with pytest.raises(UnreachableError, match="already has 0 requests in progress"):
        connect(server.url, timeout=0.01)("GET", "/jobs")


@pytest.mark.slow
@pytest.mark.parametrize("user", ["", "ann:pw@"], ids=["token", "password"])
def test_forked_child_leaves_the_connection_to_its_parent(server: Server, user: str) -> None:
    program = """if True:
        import os, sys
        from tocsin.client import Client, connections
        connections.MAX_IDLE_SECONDS = 3600
        with Client(sys.argv[1]) as client:
            client.request("GET", "/jobs")
            if os.fork():
                os.wait()
            client.request("GET", "/jobs")
    """
    subprocess.run([sys.executable, "-c", program, server.url.replace("//", f"//{user}")], check=True)
    assert (len(server.requests), len(server.sockets)) == (3, 2)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("no_proxy", "is_direct"),
    [("fd00::/8,[::1],::1/128", False), ("fe80::/10,127.0.0.0/8", True), ("http://127.0.0.1", True)],
)
def test_no_proxy_may_have_address_ranges(
    server: Server, connect: Any, monkeypatch: pytest.MonkeyPatch, no_proxy: str, is_direct: bool
) -> None:
    monkeypatch.setenv("http_proxy", server.url)
    monkeypatch.setenv("no_proxy", no_proxy)
    monkeypatch.setattr(wire, "_LOOPBACK", ())
    connect(server.url)("GET", "/jobs")
    assert server.requests[0].startswith(b"GET /jobs ") == is_direct


def test_a_mock_of_the_request_method_is_called(server: Server, monkeypatch: pytest.MonkeyPatch) -> None:
    with Client(server.url) as client:
        client.request("GET", "/jobs")
        monkeypatch.setattr(httpx.Client, "request", lambda *_args, **_options: httpx.Response(200, json=[1]))
        assert client.request("GET", "/jobs").body == [1]


def test_redirects_cookies_and_passwords_are_handled(server: Server, connect: Any) -> None:
    server.responses.append(response(b"", b"Location: /login\r\nSet-Cookie: node=2\r\n", b"302 Found"))
    send = connect(server.url)
    with pytest.raises(RefusedError, match=f"redirects to {server.url}"):
        send("GET", "/jobs")
    send("GET", "/jobs")
    connect(server.url.replace("//", "//ann:pw@"))("GET", "/jobs")
    assert b"Cookie: node=2" in server.requests[1]
    assert b"Authorization: Basic YW5uOnB3" in server.requests[2]


def test_cookie_reaches_the_requests_of_all_connections(server: Server, connect: Any) -> None:
    server.responses.append(response(head=b"Set-Cookie: node=2\r\n"))
    send = connect(server.url)
    send("GET", "/jobs")
    server.before_response = threading.Barrier(3, timeout=PATIENCE).wait
    with ThreadPoolExecutor(3) as pool:
        list(pool.map(lambda _: send("GET", "/jobs"), range(3)))
    assert [b"Cookie: node=2" in request for request in server.requests] == [False, True, True, True]


def test_a_line_break_cannot_add_a_header(server: Server, connect: Any) -> None:
    with pytest.raises(ValueError, match="the header if-match is not valid"):
        connect(server.url)("GET", "/jobs", headers={"if-match": "1\r\ntocsin-team: other"})
    assert server.requests == []


def test_the_proxy_of_the_environment_is_used(
    server: Server, connect: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("http_proxy", server.url)
    monkeypatch.setenv("no_proxy", "")
    monkeypatch.setattr(wire, "_LOOPBACK", ())
    connect(server.url)("GET", "/jobs")
    assert server.requests[0].startswith(f"GET {server.url}/jobs ".encode())


def test_instrumentation_of_httpx_sees_the_requests(server: Server, monkeypatch: pytest.MonkeyPatch) -> None:
    handle = httpx.HTTPTransport.handle_request

    @wraps(handle)
    def traced(transport: httpx.HTTPTransport, request: httpx.Request) -> httpx.Response:
        request.headers["traceparent"] = "00"
        return handle(transport, request)

    monkeypatch.setattr(httpx.HTTPTransport, "handle_request", traced)
    with Client(server.url) as client:
        client.request("GET", "/jobs")
    assert b"traceparent: 00" in server.requests[0]


@pytest.mark.parametrize("layer", ["httpcore", "httpx"])
def test_a_mock_that_starts_after_the_client_receives_its_requests(
    server: Server, connect: Any, layer: str
) -> None:
    send = connect(server.url)
    with respx.mock(using=layer) as mock:
        mock.get(f"{server.url}/jobs").respond(json=["mocked"])
        assert send("GET", "/jobs").body == ["mocked"]
    assert send("GET", "/jobs").body == {}
    assert len(server.requests) == 1


def test_certificates_are_verified(
    server: Server, connect: Any, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    authority = Authority()
    (tmp_path / "server.pem").write_text("".join(authority.issue("server")))
    server.tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    server.tls.load_cert_chain(tmp_path / "server.pem")
    monkeypatch.setattr(wire, "_LOOPBACK", ())  # SSL_CERT_FILE applies only to other machines
    monkeypatch.setenv("no_proxy", "*")
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "authority.pem"))
    by_address = server.url.replace("http", "https")
    by_name = by_address.replace("127.0.0.1", "localhost")
    for pem, url in ((Authority().pem, by_name), (authority.pem, by_address)):
        (tmp_path / "authority.pem").write_text(pem)
        with pytest.raises(UnreachableError, match="CERTIFICATE_VERIFY_FAILED"):
            connect(url)("GET", "/jobs")
    send = connect(by_name)
    assert send("GET", "/jobs").status == send("GET", "/jobs").status == 200
    assert len(server.sockets) == 1
    server.before_response = lambda: os.write(server.sockets[-1].fileno(), b"not a TLS record")
    with pytest.raises(UnreachableError, match="SSL"):
        send("GET", "/jobs")
