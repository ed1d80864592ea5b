"""One HTTP/1.1 connection: each request is sent in one write, and a parser in C reads the response as it arrives.

Protocol: `call` returns when the response is complete or no longer needed. `usable` returns whether
another request may follow. The parser (llhttp in strict mode) finds the message boundaries; `rewrite` changes a head
that it refused. This module decides what the parser cannot know: which responses have no body,
which end with the connection, and the limits. Cancelling a call closes the connection.

Limits: HEAD_BYTES for the head with all interim responses (1xx) before it, and for the chunk headers and trailers
after a part of the body. The caller's deadline limits the body.

Weakness: a request is kept in memory until its target has read it.

The strict parser refuses some heads that HTTP lets a client read. RFC 9112 asks clients to join folded lines (5.2),
to take equal lengths as one and to prefer Transfer-Encoding to a length (6.3), and lets them accept a bare LF (2.2).
Interim answers (1xx) are left out. `Connection: close` is added: whatever follows such an answer is never read as the
answer to another run.
"""

from __future__ import annotations

import asyncio
import re
import select
import socket
from contextlib import suppress
from typing import Protocol

from httptools import HttpParserError, HttpParserUpgrade, HttpResponseParser

HEAD_BYTES = 65_536
_NO_BODY = frozenset({204, 304})
_BLANK_LINE = re.compile(rb"\r?\n\r?\n")
_FOLD = re.compile(rb"(?:(?<![ \t])[ \t]++)?\r?\n[ \t]+")
_STATUS_LINE = re.compile(rb"HTTP/1\.\d[ \t]+(\d{3})(?:[ \t].*)?")
_NAME = re.compile(rb"[!#$%&'*+.^_`|~0-9A-Za-z-]+")
_CONTROL = re.compile(rb"[\x00-\x08\x0a-\x1f\x7f]")
_START = b"HTTP/1."
PROBE_SECONDS = 60  # between TCP keepalive probes; NAT gateways forget a connection after minutes of silence
_TCP_IDLE: int = vars(socket).get("TCP_KEEPIDLE") or vars(socket)["TCP_KEEPALIVE"]  # the name on macOS


class ResponseError(Exception):
    """Error: no complete response arrived. `received` is true if part of one did."""

    def __init__(self, message: str, *, received: bool = False) -> None:
        super().__init__(message)
        self.received = received


class MalformedResponseError(ResponseError):
    """Error: the response violates HTTP. The target did respond, and would do so again."""


class ResponseReceiver(Protocol):
    """Receiver of a response while it arrives."""

    def head(self, status: int, headers: dict[bytes, bytes]) -> bool:
        """Take status and headers (names in lower case, repeated ones joined); return whether the body is needed."""
        ...

    def body(self, chunk: bytes) -> bool:
        """Take the next bytes of the body; return whether further ones are needed."""
        ...


class Connection(asyncio.Protocol):
    """Connection used on one event loop, for one call at a time."""

    _transport: asyncio.Transport
    _response: ResponseReceiver
    _parser: HttpResponseParser

    def __init__(self) -> None:
        self._waiting: asyncio.Future[None] | None = None  # done when the current call ends
        self._poll = select.poll()
        self.closed = False
        self._keep = True  # whether another request may follow the last response
        self._is_parser_ready = False  # the parser has seen the end of the last response, and is still strict
        self._in_body, self._until_close, self._bytes = False, False, 0  # it may close before its first call
        self.idle_since = self.idle_until = 0.0  # monotonic seconds; set by the pool
        self.keep_alive: bytes | None = None  # the Keep-Alive header of the last response

    async def call(self, request: bytes, response: ResponseReceiver, *, head_only: bool) -> None:
        """Send a request and pass its response to `response`. `head_only`: the request asks for no body (HEAD).

        Raises ResponseError.
        """
        if self.closed:
            raise ResponseError("the target closed the connection")
        self._response = response
        self._head_only = head_only
        if not self._is_parser_ready:
            self._parser = HttpResponseParser(self)
        self._is_parser_ready = False
        self._headers: dict[bytes, list[bytes]] = {}
        self._bytes = 0
        self._head = b""
        self._interim = self._in_body = self._wanted = self._until_close = self._complete = self._keep = False
        self._waiting = asyncio.get_running_loop().create_future()
        try:
            self._transport.write(request)
            await self._waiting
        except BaseException:
            self._keep = False
            raise
        finally:
            self._waiting = None
            if not self._keep:
                self.close()

    def usable(self) -> bool:
        """Return whether another request may follow.

        It may not if the server has closed the connection or sent unrequested data.
        """
        if self.closed or not self._keep:
            return False
        return not self._poll.poll(0)  # sees data that arrived after the event loop's last poll

    def close(self) -> None:
        """Close the connection immediately and discard pending data."""
        self.closed = True
        self._transport.abort()

    def _end(self, error: ResponseError | None = None) -> None:
        if self._waiting is not None and not self._waiting.done():
            if error is None:
                self._waiting.set_result(None)
            else:
                self._waiting.set_exception(error)

    def _parse_again(self, error: HttpParserError) -> None:
        """Parse a refused head in its tolerant form. Any other refused data ends the call."""
        self._keep = False
        if self._complete:
            return
        try:
            if self._in_body:
                raise error
            # While the head is incomplete, the parser refuses each further piece too, and this method runs again.
            rewritten = rewrite(self._head)
            if rewritten is not None:
                self._parser = HttpResponseParser(self)
                self._headers = {}
                self._interim = False
                self._parser.feed_data(rewritten)
        except HttpParserUpgrade:
            self._complete = True
        except (HttpParserError, MalformedHeadError) as fault:
            if not self._complete:
                self._end(MalformedResponseError(f"the response is not valid HTTP: {fault}", received=True))

    # Methods that the transport calls.

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Keep the transport of the open connection."""
        assert isinstance(transport, asyncio.Transport)
        self._transport = transport
        if (sock := transport.get_extra_info("socket")) is not None:
            self._poll.register(sock.fileno(), select.POLLIN)
            with suppress(OSError):  # a Unix socket, or on macOS a connection that was reset
                sock.setsockopt(socket.IPPROTO_TCP, _TCP_IDLE, PROBE_SECONDS)
                sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, PROBE_SECONDS)
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)

    def data_received(self, data: bytes) -> None:
        """Pass data to the parser, and end the call when the response is complete or over its limit."""
        if self._waiting is None or self._waiting.done():
            self.close()  # no request is in progress
            return
        self._bytes += len(data)
        if not self._in_body:
            self._head += data  # the first piece is not copied
        try:
            self._parser.feed_data(data)
        except HttpParserUpgrade:
            self._complete, self._keep = True, False  # 101: the following data is not HTTP
        except HttpParserError as error:
            self._parse_again(error)
        if self._complete or (self._in_body and not self._wanted):
            self._keep = self._keep and self._complete
            self._end()
        elif self._bytes > HEAD_BYTES:
            part = "a chunk header or trailer" if self._in_body else "the head"
            message = f"{part} of the response has more than {HEAD_BYTES} bytes"
            self._end(MalformedResponseError(message, received=True))

    def eof_received(self) -> None:
        """End the call: some responses end when the server closes its side."""
        self.connection_lost(None)

    def connection_lost(self, error: Exception | None) -> None:
        """End the call in progress, with an error unless the response ends with the connection."""
        self.closed = True
        self._keep = False
        if error is None and self._until_close:
            self._end()
        else:
            progress = "before the response was complete" if self._in_body else "without a response"
            message = f"the target closed the connection {progress}"
            self._end(ResponseError(message, received=self._bytes > 0 or self._in_body))

    # Methods that the parser calls.

    def on_message_begin(self) -> None:
        """Forbid reuse of the connection if unrequested data follows a complete response."""
        if self._complete:
            self._keep = False

    def on_header(self, name: bytes, value: bytes) -> None:
        """Keep one header; trailers are ignored."""
        if not self._in_body:
            self._headers.setdefault(name.lower(), []).append(value)

    def on_headers_complete(self) -> None:
        """Handle the head of an interim response or of the final one."""
        if self._complete:
            return
        status = self._parser.get_status_code()
        if status < 200 and status != 101:
            self._interim = True
            self._headers = {}
            return
        self._in_body = True
        self._bytes = 0
        headers = {name: b", ".join(values) for name, values in self._headers.items()}
        self.keep_alive = headers.get(b"keep-alive")
        self._wanted = self._response.head(status, headers)
        if self._head_only or status in _NO_BODY:
            self._complete, self._keep = True, self._parser.should_keep_alive()
        elif (coding := headers.get(b"transfer-encoding")) is not None:
            self._until_close = not coding.lower().endswith(b"chunked")
            self._parser.set_dangerous_leniencies(lenient_spaces_after_chunk_size=True)
        else:
            self._until_close = b"content-length" not in headers

    def on_body(self, chunk: bytes) -> None:
        """Pass a part of the body on."""
        if self._complete:
            self._keep = False
        elif self._wanted:
            self._wanted = self._response.body(chunk)
            self._bytes = 0

    def on_message_complete(self) -> None:
        """Handle the end of an interim response or of the final one."""
        if self._interim:
            self._interim = False
        elif not self._complete:
            self._complete, self._keep = True, self._parser.should_keep_alive()
            self._is_parser_ready = b"transfer-encoding" not in self._headers


class MalformedHeadError(ValueError):
    """A head that has no single meaning."""


def rewrite(data: bytes) -> bytes | None:
    """Return the answer with a strict head, or None while its head is incomplete. Raises MalformedHeadError."""
    data = data.lstrip(b"\r\n")
    while True:
        if not data.startswith(_START[: len(data)]):
            raise MalformedHeadError("it does not start with HTTP/1")
        end = _BLANK_LINE.search(data)
        if end is None:
            return None
        first, *lines = _FOLD.sub(b" ", data[: end.start()]).split(b"\n")
        status = _STATUS_LINE.fullmatch(first.rstrip(b"\r"))
        if status is None:
            raise MalformedHeadError("its first line has no status")
        if status[1] == b"101" or not status[1].startswith(b"1"):
            return b"HTTP/1.1 %b -\r\n%b\r\n%b" % (status[1], _headers(lines), data[end.end() :])
        data = data[end.end() :]


def _headers(lines: list[bytes]) -> bytes:
    """Return the header lines. Those without a valid name are left out."""
    headers = [b"Connection: close\r\n"]
    codings = []
    lengths = set()
    for line in lines:
        name, colon, value = line.partition(b":")
        name = name.strip()
        value = _CONTROL.sub(b" ", value).strip()
        if not colon or not _NAME.fullmatch(name):
            continue
        if name.lower() == b"content-length":
            lengths |= {length.strip() for length in value.split(b",")} - {b""}
        elif name.lower() == b"transfer-encoding":
            codings += [coding for coding in value.split(b",") if coding.strip().lower() != b"identity"]
        else:
            headers.append(b"%b: %b\r\n" % (name, value))
    if codings:
        headers.append(b"Transfer-Encoding: %b\r\n" % b",".join(codings))
    elif len(lengths) > 1:
        raise MalformedHeadError("it has several lengths")
    elif lengths:
        headers.append(b"Content-Length: %b\r\n" % lengths.pop())
    return b"".join(headers)
