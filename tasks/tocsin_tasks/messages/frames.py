"""Bulk reads and writes of AMQP frames. py-amqp makes three system calls for each part of a frame.

One read takes up to READ_BYTES. Whole messages are offered to `take` (`strategy.frame_handler`), and every other
whole frame goes to py-amqp's own handler. The beginning of a cut frame stays in the transport's buffer, where
py-amqp's reader looks first, so both can be used in turn: a call that waits for its answer continues where this
reader stopped. `corked` joins many small frames into one write.

Weakness: it uses private parts of py-amqp's transport (`_read_buffer`, `_write`). Where these look different, and
with TLS, py-amqp does the reading and writing.
"""

from __future__ import annotations

import socket
import struct
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from amqp.exceptions import UnexpectedFrame

READ_BYTES = 65_536  # frames for py-amqp copy the rest of the buffer each time, so more would cost there
FRAME_END = 0xCE
_HEAD = 7  # bytes before the payload: type, channel, size
_FRAME = 8  # bytes of a frame without its payload: the head and the end
_DELIVER = b"\x00\x3c\x00\x3c"  # basic.deliver
_BASIC, _ACK, _REJECT = 60, 80, 90
_SIZE = struct.Struct(">3xI")  # of a frame's payload
_HEADER = struct.Struct(">BB2xI4xQ")  # end of the previous frame; type, size, and size of the content
_BODY = struct.Struct(">BB2xI")  # end of the previous frame; type and size
Take = Callable[[int, bytes, bytes, bytes], bool]  # channel, arguments of basic.deliver, content header, body


class DirectMessage:
    """Message with the part of kombu's interface that the worker uses."""

    __slots__ = ("_tag", "body", "channel", "delivery_info")
    content_type = "application/json"

    def __init__(self, channel: Any, tag: int, delivery_info: dict[str, str], body: bytes = b"") -> None:
        self.channel, self._tag, self.delivery_info = channel, tag, delivery_info
        self.body = body

    def ack(self, multiple: bool = False) -> None:
        """Send basic.ack."""
        self._answer(_ACK, multiple)

    def reject(self, requeue: bool = False) -> None:
        """Send basic.reject."""
        self._answer(_REJECT, requeue)

    def _answer(self, method: int, flag: bool) -> None:
        payload = struct.pack(">HHQ?", _BASIC, method, self._tag, flag)
        frame = struct.pack(">BHI", 1, self.channel.channel_id, len(payload)) + payload + bytes((FRAME_END,))
        self.channel.connection.transport.write(frame)


def _plain(connection: Any) -> Any:
    """Return the transport of py-amqp's connection if it has the expected private parts."""
    transport = getattr(connection, "transport", None)
    is_plain_socket = type(getattr(transport, "sock", None)) is socket.socket
    return (
        transport if is_plain_socket and isinstance(getattr(transport, "_read_buffer", None), bytes) else None
    )


def reader(connection: Any, take: Take | None = None) -> Callable[[], None] | None:
    """Return the function to call when the connection's socket is readable; None if py-amqp has to read.

    `take` is offered each message that is complete; what it declines goes to py-amqp.
    """
    transport = _plain(connection)
    if transport is None:
        return None
    sock = transport.sock

    def read() -> None:
        try:
            data = sock.recv(READ_BYTES, socket.MSG_DONTWAIT)
        except (BlockingIOError, InterruptedError):
            return
        if not data:
            transport.connected = False
            raise ConnectionResetError("the broker closed the connection")
        transport._read_buffer += data
        connection.bytes_recv += 1  # by which py-amqp knows that the broker is alive
        while True:
            if take is not None:
                _take_messages(transport, take)
            if (size := _whole(transport._read_buffer)) is None:
                break
            buffer = transport._read_buffer
            transport._read_buffer = buffer[size + _FRAME :]  # first: the handler may wait for an answer
            if buffer[size + _FRAME - 1] != FRAME_END:
                raise UnexpectedFrame("a frame does not end where it says")
            connection.on_inbound_frame((buffer[0], int.from_bytes(buffer[1:3], "big"), buffer[7 : 7 + size]))

    return read


def _take_messages(transport: Any, take: Take) -> None:
    """Offer the messages at the start of the buffer until one is declined or cut."""
    buffer, at = transport._read_buffer, 0
    while (end := _message_at(buffer, at)) is not None:
        header, body, after = end
        channel = int.from_bytes(buffer[at + 1 : at + 3], "big")
        arguments = buffer[at + _HEAD + len(_DELIVER) : header - 1]
        if not take(channel, arguments, buffer[header + _HEAD : body - 1], buffer[body + _HEAD : after - 1]):
            break
        at = after
    if at:
        transport._read_buffer = buffer[at:]


def _message_at(buffer: bytes, at: int) -> tuple[int, int, int] | None:
    """Return where header frame, body frame and message end begin, if a message of three whole frames starts here."""
    if buffer[at : at + 1] != b"\x01" or buffer[at + _HEAD : at + _HEAD + len(_DELIVER)] != _DELIVER:
        return None
    try:
        header = at + _FRAME + _SIZE.unpack_from(buffer, at)[0]
        first_end, header_type, header_size, content_size = _HEADER.unpack_from(buffer, header - 1)
        body = header + _FRAME + header_size
        second_end, body_type, body_size = _BODY.unpack_from(buffer, body - 1)
        after = body + _FRAME + body_size
        is_intact = first_end == second_end == buffer[after - 1] == FRAME_END
    except (struct.error, IndexError):  # the message is cut
        return None
    return (
        (header, body, after)
        if is_intact and (header_type, body_type, body_size) == (2, 3, content_size)
        else None
    )


@contextmanager
def corked(connection: Any) -> Iterator[None]:
    """Send what is written in this block at its end, in one write. Nothing in it may wait for an answer."""
    transport = _plain(connection)
    if transport is None:
        yield
        return
    write, waiting = transport._write, bytearray()
    transport._write = waiting.extend
    try:
        yield
    finally:
        transport._write = write
        if waiting:
            transport.write(waiting)


def _whole(buffer: bytes) -> int | None:
    """Return the size of the first frame's payload if the frame is complete."""
    if len(buffer) < _FRAME:
        return None
    size = int.from_bytes(buffer[3:7], "big")
    return size if len(buffer) >= size + _FRAME else None
