"""Bulk reads and writes of AMQP frames. py-amqp makes three system calls for each part of a frame.

One read takes up to READ_BYTES, and every whole frame goes to py-amqp's handler. The beginning of a cut frame stays
in the transport's buffer, where py-amqp's reader looks first, so both can be used in turn: a call that waits for its
response continues where this reader stopped. `corked` joins many small frames into one write.

Weakness: it uses private parts of py-amqp's transport (`_read_buffer`, `_write`). Where these look different, and
with TLS, py-amqp does the reading and writing.
"""

from __future__ import annotations

import socket
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from amqp.exceptions import UnexpectedFrame

READ_BYTES = 65_536  # frames copy the rest of the buffer each time, so more would cost more
FRAME_END = 0xCE
_HEAD = 7  # bytes before the payload: type, channel, size
_FRAME = 8  # bytes of a frame without its payload: the head and the end


def _plain(connection: Any) -> Any:
    """Return the transport of py-amqp's connection if it has the expected private parts."""
    transport = getattr(connection, "transport", None)
    is_plain_socket = type(getattr(transport, "sock", None)) is socket.socket
    return (
        transport if is_plain_socket and isinstance(getattr(transport, "_read_buffer", None), bytes) else None
    )


def reader(connection: Any) -> Callable[[], None] | None:
    """Return the function to call when the connection's socket is readable; None if py-amqp has to read."""
    transport = _plain(connection)
    if transport is None:
        return None
    sock = transport.sock

    def read() -> None:
        try:
            data = sock.recv(READ_BYTES, socket.MSG_DONTWAIT)
        except BlockingIOError, InterruptedError:
            return
        if not data:
            transport.connected = False
            raise ConnectionResetError("the broker closed the connection")
        transport._read_buffer += data
        connection.bytes_recv += 1  # by which py-amqp knows that the broker is alive
        while (size := _whole(transport._read_buffer)) is not None:
            buffer = transport._read_buffer
            transport._read_buffer = buffer[size + _FRAME :]  # first: the handler may wait for an answer
            if buffer[size + _FRAME - 1] != FRAME_END:
                raise UnexpectedFrame("a frame does not end where it says")
            connection.on_inbound_frame(
                (buffer[0], int.from_bytes(buffer[1:3], "big"), buffer[_HEAD : _HEAD + size])
            )

    return read


@contextmanager
def corked(connection: Any) -> Iterator[None]:
    """Send what is written in this block at its end, in one write. Nothing in it may wait for an answer."""
    transport = _plain(connection)
    if transport is None:
        yield
        return
    write = transport._write
    waiting = bytearray()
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
