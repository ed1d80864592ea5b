"""Parsing of raw responses in any chunking, and the state of the connection afterwards."""

from __future__ import annotations

import asyncio
import socket

import pytest

from tests.tasks.http.wire import Heard
from tocsin_tasks.http.connection import HEAD_BYTES, Connection, ResponseError

OK = b"HTTP/1.1 200 OK\r\n"


class Wire(asyncio.Transport):
    """The transport below a connection, without a network: the test is the server."""

    def __init__(self) -> None:
        super().__init__()
        self.sent = b""
        self.aborted = False

    def write(self, data: bytes | bytearray | memoryview) -> None:
        self.sent += bytes(data)

    def abort(self) -> None:
        self.aborted = True


def answered(
    wire: bytes, *, step: int = 0, close: bool = False, head: bool = False, wants: bool = True
) -> tuple[Heard, bool]:
    """Feed a response in chunks of `step` bytes, then any close; return it and whether the connection is reusable."""

    async def main() -> tuple[Heard, bool]:
        connection, below, response = Connection(), Wire(), Heard(wants)
        connection.connection_made(below)
        call = asyncio.ensure_future(connection.call(b"request", response, head_only=head))
        await asyncio.sleep(0)  # noqa: TID251  # yields to the loop
        assert below.sent == b"request"
        size = step or len(wire) or 1
        for at in range(0, len(wire), size):
            if call.done() or below.aborted:
                break
            connection.data_received(wire[at : at + size])
            await asyncio.sleep(0)  # noqa: TID251  # yields to the loop
        if close and not call.done():
            connection.eof_received()
        await asyncio.wait_for(call, 1)
        return response, not below.aborted

    return asyncio.run(main())


GOOD = [
    # answer, body, whether the connection can be used again
    (OK + b"Content-Length: 2\r\n\r\nok", b"ok", True),
    (OK + b"content-length: 0\r\n\r\n", b"", True),
    (OK + b"Content-Length: 2\r\nConnection: close\r\n\r\nok", b"ok", False),
    (b"HTTP/1.0 200 OK\r\nContent-Length: 2\r\n\r\nok", b"ok", False),
    (OK + b"Transfer-Encoding: chunked\r\n\r\n1\r\no\r\n1;x=y\r\nk\r\n0\r\n\r\n", b"ok", True),
    (OK + b"Transfer-Encoding: chunked\r\n\r\n2\r\nok\r\n0\r\nTrailer: x\r\n\r\n", b"ok", True),
    (b"HTTP/1.1 204 No Content\r\n\r\n", b"", True),
    (b"HTTP/1.1 304 Not Modified\r\nContent-Length: 9\r\n\r\n", b"", True),
    (b"HTTP/1.1 100 Continue\r\n\r\n" + OK + b"Content-Length: 2\r\n\r\nok", b"ok", True),
    (b"HTTP/1.1 103 Early Hints\r\nLink: x\r\n\r\n" * 3 + OK + b"Content-Length: 2\r\n\r\nok", b"ok", True),
    (OK + b"Transfer-Encoding: chunked\r\n\r\n2 \r\nok\r\n0  \r\n\r\n", b"ok", True),
]

TOLERATED = [
    OK + b"X: a\r\n  b\r\nContent-Length: 2\r\n\r\nok",
    OK + b"X: a b\r\nContent-Length: 2\r\nContent-Length: 2\r\n\r\nok",
    OK + b"X: a b\r\nContent-Length: 2, 2\r\n\r\nok",
    OK + b"X: a b\r\nContent-Length: 9\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nok\r\n0\r\n\r\n",
    OK + b"X: a b\r\nTransfer-Encoding: identity\r\nContent-Length: 2\r\n\r\nok",
    OK + b"X : a b\r\nno header\r\n: none\r\nContent-Length: 2\r\n\r\nok",
    OK + b"X: a\x01b\r\nContent-Length: 2\r\n\r\nok",
    b"HTTP/1.1 200 OK\nX: a b\nContent-Length: 2\n\nok",
    b"HTTP/1.0 100 Continue\r\n\r\nHTTP/1.0 200 OK\r\nX: a b\r\nContent-Length: 2\r\n\r\nok",
]


@pytest.mark.parametrize("step", [0, 1, 7])
@pytest.mark.parametrize("wire", TOLERATED)
def test_slightly_malformed_response_is_accepted(wire: bytes, step: int) -> None:
    response, usable = answered(wire, step=step)
    assert (response.status, response.headers[b"x"], response.content) == (200, b"a b", b"ok")
    assert not usable  # the following bytes would be ambiguous


def test_empty_length_means_a_body_until_the_end() -> None:
    response, _ = answered(OK + b"Content-Length:\r\n\r\nok", close=True)
    assert response.content == b"ok"


@pytest.mark.parametrize("step", [0, 1, 7])
@pytest.mark.parametrize(("wire", "body", "again"), GOOD)
def test_response_is_parsed_in_any_chunking(wire: bytes, body: bytes, again: bool, step: int) -> None:
    response, usable = answered(wire, step=step)
    assert (response.content, usable) == (body, again)
    assert response.status in (200, 204, 304)
    assert b"link" not in response.headers


@pytest.mark.parametrize("step", [0, 1])
def test_body_without_a_length_ends_with_the_connection(step: int) -> None:
    response, usable = answered(OK + b"\r\nto the end", step=step, close=True)
    assert (response.content, usable) == (b"to the end", False)


@pytest.mark.parametrize("headers", [b"Content-Length: 500\r\n", b"Transfer-Encoding: chunked\r\n", b""])
def test_response_to_head_has_no_body(headers: bytes) -> None:
    response, _ = answered(OK + headers + b"\r\n", head=True)
    assert (response.status, response.content) == (200, b"")


def test_body_that_is_not_wanted_is_not_waited_for() -> None:
    response, usable = answered(b"HTTP/1.1 302 Found\r\nContent-Length: 9\r\n\r\nhalf", wants=False)
    assert (response.status, response.content, usable) == (302, b"", False)
    whole, usable = answered(b"HTTP/1.1 302 Found\r\nContent-Length: 4\r\n\r\nbody", wants=False)
    assert (whole.content, usable) == (b"", True)


def test_repeated_headers_are_joined() -> None:
    response, _ = answered(OK + b"X: a\r\nx: b\r\nContent-Length: 0\r\n\r\n")
    assert response.headers[b"x"] == b"a, b"


@pytest.mark.parametrize(
    "more", [b"HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\nevil", b"garbage", b"HTTP/1.1 2"]
)
def test_trailing_data_is_never_read_as_the_next_response(more: bytes) -> None:
    """A server that answers twice must not answer the next run's request with it."""
    response, usable = answered(OK + b"Content-Length: 2\r\n\r\nok" + more)
    assert (response.content, usable) == (b"ok", False)


@pytest.mark.parametrize(
    ("wire", "close"),
    [
        (b"SSH-2.0-OpenSSH_9.2\r\n", False),
        (b"\x15\x03\x01\x00\x02\x02\x46", False),
        (OK + b"Content-Length: 2\r\nContent-Length: 3\r\n\r\nok", False),
        (OK + b"Content-Length: 2\r\nTransfer-Encoding: chunked\r\n\r\nok", False),
        (OK + b"Content-Length: -2\r\n\r\nok", False),
        (OK + b"Transfer-Encoding: chunked\r\n\r\nxyz\r\n", False),
        (OK + b"Content-Length: 9\r\n\r\nhalf", True),
        (OK + b"Transfer-Encoding: chunked\r\n\r\n5\r\nhal", True),
        (b"HTTP/1.1 200", True),
        (b"", True),
    ],
)
def test_incomplete_response_is_an_error(wire: bytes, close: bool) -> None:
    with pytest.raises(ResponseError):
        answered(wire, close=close)


def test_endless_heads_are_cut_off() -> None:
    for wire in (OK + b"X: " + b"y" * 9 * HEAD_BYTES, b"HTTP/1.1 100 Continue\r\n\r\n" * HEAD_BYTES):
        with pytest.raises(ResponseError, match="has more than"):
            answered(wire, step=HEAD_BYTES // 4)


def test_trailers_are_limited_but_the_body_is_not() -> None:
    head = OK + b"Transfer-Encoding: chunked\r\n\r\n"
    response, usable = answered(head + b"1\r\nx\r\n" * HEAD_BYTES + b"0\r\n\r\n", step=1000)
    assert (len(response.content), usable) == (HEAD_BYTES, True)
    with pytest.raises(ResponseError, match="trailer of the response has more than"):
        answered(head + b"0\r\n" + b"X: y\r\n" * HEAD_BYTES, step=1000)


@pytest.mark.linux
def test_connection_has_tcp_keepalive() -> None:
    with socket.socket() as sock:
        Connection().connection_made(asyncio.Transport({"socket": sock}))
        assert sock.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
        assert sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE) == 60
