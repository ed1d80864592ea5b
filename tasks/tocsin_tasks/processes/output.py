"""Output of a process, read from its pipes into the run's output and its live log.

Once the beginning of the log is full, text is only counted as it arrives, and split into lines when the log is
stored. A flood therefore costs the worker little more than reading it.
"""

from __future__ import annotations

import asyncio
import os
from collections import deque

from tocsin import clock
from tocsin.security.masking import Mask
from tocsin.store.attempts.records import Claimed
from tocsin.store.runs.logs import Chunk
from tocsin.store.runs.output import HeadTail, Output
from tocsin_tasks.execution.live_log import LINE_OVERHEAD, BoundedLog
from tocsin_tasks.execution.programs import CONTENT_TYPE

READ_BYTES = 65_536
LINE_BYTES = 16_384  # a longer line is stored in parts
_ERROR_CHARS = 200


class ProcessLog(BoundedLog):
    """Log and output of one process."""

    def __init__(self, claimed: Claimed, mask: Mask | None, limit: int) -> None:
        super().__init__(claimed.lease.key, claimed.lease.attempt, limit)
        self.mask = mask
        self.last_error = ""  # last line of stderr
        self._output = HeadTail(claimed.output_limit(limit))
        self._unsplit: deque[tuple[str, str, bytes]] = deque()  # time, stream and complete lines
        self._unsplit_size = 0

    def add(self, stream: str, text: bytes) -> None:
        """Add masked lines; only a stream's last one may lack its line end."""
        self._output.add(text)
        if stream == "stderr" and (last_line := text.rstrip().rpartition(b"\n")[2]):
            self.last_error = _decoded(last_line).strip()[:_ERROR_CHARS]
        time = f"{clock.now():%Y-%m-%dT%H:%M:%S.%fZ}"
        self._unsplit.append((time, stream, text.removesuffix(b"\n")))
        self._unsplit_size += _cost(self._unsplit[-1][2])
        if not self.is_beginning_full:
            self._split()
        while self._unsplit and self._unsplit_size - _cost(self._unsplit[0][2]) > self.end_limit:
            dropped = self._unsplit.popleft()[2]
            self._unsplit_size -= _cost(dropped)
            self.skip_lines(dropped.count(b"\n") + 1)

    def take(self, seconds: float) -> tuple[list[Chunk], list[Chunk]]:
        """Return the chunks to store and to delete, with the lines that have arrived since the last call."""
        self._split()
        return super().take(seconds)

    def output(self) -> Output | None:
        """End the log, and return the beginning and the end of both streams."""
        self._split()
        self.keep_end()
        return self._output.output(CONTENT_TYPE)

    def _split(self) -> None:
        while self._unsplit:
            time, stream, text = self._unsplit.popleft()
            for line in _decoded(text).split("\n"):
                self.keep(time, stream, line.removesuffix("\r"))
        self._unsplit_size = 0


def _cost(text: bytes) -> int:
    return len(text) + LINE_OVERHEAD * (text.count(b"\n") + 1)


def _decoded(text: bytes) -> str:
    return text.decode("utf-8", "replace").replace("\0", "\ufffd")  # PostgreSQL stores no NUL


class Pipe:
    """Pipe for one stream. After `detach` it discards what background processes write, until they close it."""

    def __init__(self, stream: str, log: ProcessLog) -> None:
        self._stream = stream
        self._log: ProcessLog | None = log
        self._masked = log.mask.stream() if log.mask else None
        self._partial_line = b""
        self.closed = asyncio.Event()
        self._read_end, self.write_end = os.pipe()
        os.set_blocking(self._read_end, False)
        asyncio.get_running_loop().add_reader(self._read_end, self._read)

    def detach(self) -> None:
        """Pass the remaining text to the log, and nothing afterwards."""
        if self._log and (text := self._partial_line + (self._masked.end() if self._masked else b"")):
            self._log.add(self._stream, text)
        self._log = None

    def _read(self) -> None:
        try:
            data = os.read(self._read_end, READ_BYTES)
        except BlockingIOError:
            return
        if not data:
            asyncio.get_running_loop().remove_reader(self._read_end)
            os.close(self._read_end)
            self.closed.set()
        elif self._log:
            text = self._partial_line + (self._masked.feed(data) if self._masked else data)
            end = text.rfind(b"\n") + 1
            if len(text) - end > LINE_BYTES:
                end = len(text)
            if end:
                self._log.add(self._stream, text[:end])
            self._partial_line = text[end:]
