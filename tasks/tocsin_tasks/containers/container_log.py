"""Live log of a container, read from the engine.

If a container prints more than BURST bytes between two reads, reading pauses for PAUSE_SECONDS and continues with its
last lines. Neither this worker's loop nor the engine then spends time on lines that are not kept.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Sequence
from contextlib import suppress

from tocsin.ids import RunKey
from tocsin.security.masking import Mask
from tocsin.store.runs.logs import Chunk, Line
from tocsin_tasks.containers import log_stream
from tocsin_tasks.containers.ending import END_LINES, LogHead
from tocsin_tasks.execution.live_log import LEFT_OUT, LOOK_SECONDS, BoundedLog

BURST = 65_536
PAUSE_SECONDS = 2.0  # pause after a burst
TAIL_LINES = 200  # lines read after such a pause
FINISH_SECONDS = 30.0  # limit for reading the end of the log
END_UNREAD = "[… lines may be missing: the engine did not return the end of the log …]"


class ContainerLog(BoundedLog):
    """Log of one container: `follow` reads it, `take` returns the lines to store."""

    def __init__(
        self, url: str, container: str, key: RunKey, attempt: int, *, mask: Mask | None, limit: int
    ) -> None:
        super().__init__(key, attempt, limit)
        self._url = url
        self._container = container
        self._mask = mask
        self._first = ""  # time of the first line
        self._beginning = bytearray()
        self._beginning_left = limit - limit // 2  # bytes; 0 once lines were left out
        self._last = ""  # time of the last line
        self._seen: deque[tuple[str, str]] = deque(maxlen=100)  # times and streams of the last lines
        self._may_repeat = False  # lines may arrive a second time
        self._burst = 0  # bytes since the last `take`
        self._flooded = asyncio.Event()

    @property
    def beginning(self) -> LogHead | None:
        """First lines without a gap; None if there are none."""
        return LogHead(self._first, bytes(self._beginning)) if self._first else None

    def resume(self, first: Sequence[Line], lines: Sequence[Line]) -> None:
        """Continue after lines that another worker has stored; `first` are the first ones of them."""
        self._first = first[0].time
        self._beginning_left = 0
        self._beginning += "".join(f"{line.text}\n" for line in first if line.stream != "tocsin").encode()
        self._last = lines[-1].time
        self._may_repeat = True
        super().resume(first, lines)
        self._seen.extend((line.time, line.stream) for line in lines)

    async def follow(self) -> None:
        """Read until the container has ended. Cancel the coroutine to stop."""
        tail: int | None = None
        while True:
            self._flooded.clear()
            if await self._read(tail):
                return
            await asyncio.sleep(PAUSE_SECONDS if self._flooded.is_set() else LOOK_SECONDS)
            self._may_repeat = True
            tail = None
            if self._flooded.is_set():
                self._skip()
                tail = TAIL_LINES

    async def _read(self, tail: int | None) -> bool:
        """Return whether the log was read to its end; False after a burst or if the engine stops responding."""
        flooded = asyncio.ensure_future(self._flooded.wait())
        reading = asyncio.ensure_future(
            log_stream.read(self._url, self._container, self._add, follow=True, since=self._last, tail=tail)
        )
        try:
            await asyncio.wait({reading, flooded}, return_when=asyncio.FIRST_COMPLETED)
            return reading.done() and reading.result()
        finally:
            flooded.cancel()
            reading.cancel()
            await asyncio.gather(reading, flooded, return_exceptions=True)

    async def finish(self) -> None:
        """Read the last lines of the ended container; `follow` must have stopped.

        Its stream may have stopped early without an error, for example when the engine rotated the log.
        """
        lines: list[tuple[str, str, bytes]] = []
        is_complete = False
        with suppress(TimeoutError):
            async with asyncio.timeout(FINISH_SECONDS):
                is_complete = await log_stream.read(
                    self._url,
                    self._container,
                    lambda *line: lines.append(line),
                    follow=False,
                    since=self._last,
                    tail=END_LINES,
                )
        seen = set(self._seen)
        seen_count = max((number for number, line in enumerate(lines, 1) if line[:2] in seen), default=0)
        if not seen_count and (self._flooded.is_set() or (lines and seen) or len(lines) == END_LINES):
            self._skip()
        for line in lines[seen_count:]:
            self._append(*line)
        if self._last and not is_complete:
            self.keep(self._last, "tocsin", END_UNREAD)
        self.keep_end()

    def _skip(self) -> None:
        self._beginning_left = 0
        self._burst = 0
        self.keep(self._last, "tocsin", LEFT_OUT)

    def _add(self, time: str, stream: str, text: bytes) -> None:
        if self._may_repeat and (time, stream) in self._seen:
            return
        self._burst += len(text)
        if self._burst >= BURST:
            self._flooded.set()
            if self._burst >= 2 * BURST:
                self._beginning_left = 0
                return  # data that arrives after reading has stopped
        self._append(time, stream, text)

    def _append(self, time: str, stream: str, text: bytes) -> None:
        self._first = self._first or time
        if self._beginning_left > 0:
            self._beginning += text + b"\n"
            self._beginning_left -= len(text) + 1
        self._last = time
        self._seen.append((time, stream))
        line = text.decode("utf-8", "replace")
        self.keep(time, stream, self._mask.text(line) if self._mask else line)

    def take(self, seconds: float) -> tuple[list[Chunk], list[Chunk]]:
        """Return the chunks to store and to delete, and begin to measure the next burst."""
        if not self._flooded.is_set():
            self._burst = 0
        return super().take(seconds)
