"""Streaming of a container's log from the engine, on the worker's event loop without a thread.

The engine sends frames: the number of the stream, a length, and a line that starts with its time. A line longer than
16 KiB arrives in several frames, of which LINE_BYTES are kept.

Weakness: the logs of engines behind TLS (`https://`) are not streamed; their output is available when the container
has ended.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from urllib.parse import urlencode, urlsplit

from tocsin_tasks.http.connection import Connection, ResponseError

LINE_BYTES = 65_536
_HEAD = 8
_STREAMS = {1: "stdout", 2: "stderr"}
_ENGINE_ERROR = 3  # stream of the engine's own errors, which have no time
Take = Callable[[str, str, bytes], None]  # time, stream, text without its line end


def can_follow(url: str) -> bool:
    """Return whether this engine's logs can be streamed."""
    return urlsplit(url).scheme in ("unix", "tcp", "http")


class Frames:
    """Parser of the engine's frames; implements `connection.ResponseReceiver`."""

    def __init__(self, take: Take) -> None:
        self._take = take
        self._data = bytearray()
        self._open: dict[str, tuple[str, bytearray]] = {}  # incomplete lines by stream
        self.status = 0

    def head(self, status: int, headers: dict[bytes, bytes]) -> bool:
        """Accept the body of a successful response only."""
        self.status = status
        return status == 200

    def body(self, chunk: bytes) -> bool:
        """Pass on the complete frames."""
        self._data += chunk
        offset = 0
        while len(self._data) - offset >= _HEAD:
            size = int.from_bytes(self._data[offset + 4 : offset + _HEAD], "big")
            if len(self._data) - offset < _HEAD + size:
                break
            stream = _STREAMS.get(self._data[offset], "stdout")
            if self._data[offset] != _ENGINE_ERROR:
                self._line(stream, bytes(self._data[offset + _HEAD : offset + _HEAD + size]))
            offset += _HEAD + size
        del self._data[:offset]
        return True

    def _line(self, stream: str, frame: bytes) -> None:
        time, _, text = frame.partition(b" ")
        started_at, kept = self._open.pop(stream, (time.decode("latin-1"), bytearray()))
        kept += text[: LINE_BYTES - len(kept)]
        if text.endswith(b"\n"):
            self._take(started_at, stream, bytes(kept).rstrip(b"\r\n"))
        else:
            self._open[stream] = (started_at, kept)

    def end(self) -> None:
        """Pass on incomplete lines at the end of the log."""
        for stream, (started_at, kept) in self._open.items():
            self._take(started_at, stream, bytes(kept))
        self._open.clear()


async def read(
    url: str, container: str, take: Take, *, follow: bool, since: str = "", tail: int | None = None
) -> bool:
    """Read the log until it ends, or with `follow` until the container ends.

    Returns False if the engine does not return the log. `since` is the time of an earlier line, which may be sent
    again.
    """
    query = {
        "stdout": 1,
        "stderr": 1,
        "timestamps": 1,
        "follow": int(follow),
        "tail": "all" if tail is None else tail,
    }
    if since:
        query["since"] = _seconds(since)
    frames = Frames(take)
    request = f"GET /containers/{container}/logs?{urlencode(query)} HTTP/1.1\r\nHost: docker\r\n\r\n".encode()
    try:
        connection = await _connect(url)
        try:
            await connection.call(request, frames, head_only=False)
        finally:
            connection.close()
    except ResponseError, OSError:
        return False
    frames.end()
    return frames.status == 200


async def _connect(url: str) -> Connection:
    loop = asyncio.get_running_loop()
    parts = urlsplit(url)
    if parts.scheme == "unix":
        return (await loop.create_unix_connection(Connection, parts.path))[1]
    return (await loop.create_connection(Connection, parts.hostname or "", parts.port or 2375))[1]


def _seconds(time: str) -> str:
    """Convert a time to the engine's format: seconds and nanoseconds since 1970."""
    from datetime import datetime

    whole, _, fraction = time.rstrip("Z").partition(".")
    return f"{int(datetime.fromisoformat(whole + '+00:00').timestamp())}.{fraction or 0:0<9}"
