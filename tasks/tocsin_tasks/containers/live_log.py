"""Live logs: container output that is stored while the container runs, limited in size.

For each container, half of `TOCSIN_OUTPUT_LIMIT` is kept from the beginning, line by line. The lines after it are
sampled: the newest ones, up to RATE bytes a second, so that a reader who follows the run sees its progress. When the
container ends, the other half is kept from the end. Where lines are left out, their numbers are missing, or a line of
stream `tocsin` marks the gap.

If a container prints more than BURST bytes between two reads, reading pauses for PAUSE_SECONDS and continues with its
last lines. Neither this worker's loop nor the engine then spends time on lines that are not kept.

The lines of all containers are written to each shard in one statement every LOOK_SECONDS. Beyond WAITING chunks,
unwritten ones are dropped.
"""

from __future__ import annotations

import asyncio
import logging
from collections import defaultdict, deque
from collections.abc import Sequence
from contextlib import suppress
from functools import partial

from tocsin.config.settings import Settings
from tocsin.errors import ShardUnavailableError
from tocsin.ids import RunKey
from tocsin.security.masking import Mask
from tocsin.store.runs import logs
from tocsin.store.runs.logs import Chunk, Line
from tocsin.store.shards import Shard
from tocsin.store.shards.shard_connection import ShardConnection
from tocsin_tasks.containers import log_stream
from tocsin_tasks.containers.ending import LogHead

logger = logging.getLogger(__name__)
LOOK_SECONDS = 0.5
RATE = 1024  # bytes a second, after the beginning is full
MAX_SAMPLE_BYTES = 16_384  # bytes of a sample
BURST = 65_536
PAUSE_SECONDS = 2.0  # pause after a burst
TAIL_LINES = 200  # lines read after such a pause
END_LINES = 5000
WAITING = 10_000
LEFT_OUT = "[… lines left out: the output exceeds the limit …]"


class LiveLog:
    """Log of one container: `follow` reads it, `take` returns the lines to store."""

    def __init__(
        self, url: str, container: str, key: RunKey, attempt: int, *, mask: Mask | None, limit: int
    ) -> None:
        self._url, self._container, self._mask = url, container, mask
        self.key, self.attempt = key, attempt
        self._first = ""  # time of the first line
        self._beginning = bytearray()
        self._beginning_left = limit - limit // 2  # bytes; 0 once lines were left out
        self._begin_left = limit - limit // 2
        self._end_limit = limit // 2
        self._number = 0
        self._last = ""  # time of the last line
        self._seen: deque[tuple[str, str]] = deque(maxlen=100)  # times and streams of the last lines
        self._may_repeat = False  # lines may arrive a second time
        self._pending: list[Line] = []  # not stored yet
        self._end: deque[Line] = deque()  # last lines, after the beginning is full
        self._end_size = 0
        self._allowance = float(MAX_SAMPLE_BYTES)
        self._samples: deque[Chunk] = deque()
        self._sampled = 0
        self._burst = 0  # bytes since the last `take`
        self._flooded = asyncio.Event()

    @property
    def beginning(self) -> LogHead | None:
        """First lines without a gap; None if there are none."""
        return LogHead(self._first, bytes(self._beginning)) if self._first else None

    def resume(self, first: Sequence[Line], lines: Sequence[Line]) -> None:
        """Continue after lines that another worker has stored; `first` are the first ones of them."""
        self._first, self._beginning_left = first[0].time, 0
        self._beginning += "".join(f"{line.text}\n" for line in first if line.stream != "tocsin").encode()
        self._number, self._last, self._may_repeat = lines[-1].number, lines[-1].time, True
        self._seen.extend((line.time, line.stream) for line in lines)

    async def follow(self) -> None:
        """Read until the container has ended. Cancel the coroutine to stop."""
        tail: int | None = None
        while True:
            self._flooded.clear()
            if await self._read(tail):
                return
            await asyncio.sleep(PAUSE_SECONDS if self._flooded.is_set() else LOOK_SECONDS)
            self._may_repeat, tail = True, None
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
        """Read the last lines of the ended container, if they have not been read."""
        if self._flooded.is_set():
            self._skip()
            self._may_repeat = True
            await log_stream.read(
                self._url, self._container, self._add, follow=False, since=self._last, tail=END_LINES
            )
        stored_ranges = [(chunk.lines[0].number, chunk.lines[-1].number) for chunk in self._samples]
        self._pending += [
            line for line in self._end if not any(low <= line.number <= high for low, high in stored_ranges)
        ]

    def _skip(self) -> None:
        self._beginning_left = 0
        self._burst = 0
        self._keep(self._last, "tocsin", LEFT_OUT)

    def _add(self, time: str, stream: str, text: bytes) -> None:
        if self._may_repeat and (time, stream) in self._seen:
            return
        self._burst += len(text)
        if self._burst >= BURST:
            self._flooded.set()
            if self._burst >= 2 * BURST:
                self._beginning_left = 0
                return  # data that arrives after reading has stopped
        self._first = self._first or time
        if self._beginning_left > 0:
            self._beginning += text + b"\n"
            self._beginning_left -= len(text) + 1
        self._last = time
        self._seen.append((time, stream))
        line = text.decode("utf-8", "replace")
        self._keep(time, stream, self._mask.text(line) if self._mask else line)

    def _keep(self, time: str, stream: str, text: str) -> None:
        self._number += 1
        line = Line(self._number, time, stream, text)
        size = len(text) + 50
        if self._begin_left > 0:
            self._begin_left -= size
            self._pending.append(line)
            return
        self._end.append(line)
        self._end_size += size
        while self._end_size > self._end_limit and len(self._end) > 1:
            self._end_size -= len(self._end.popleft().text) + 50

    def take(self, seconds: float) -> tuple[list[Chunk], list[Chunk]]:
        """Return the chunks to store after this number of seconds, and the stored ones to delete."""
        if not self._flooded.is_set():
            self._burst = 0
        if self._pending:
            lines, self._pending = self._pending, []
            return [self._chunk(lines)], []
        self._allowance = min(float(MAX_SAMPLE_BYTES), self._allowance + seconds * RATE)
        return self._sample()

    def _sample(self) -> tuple[list[Chunk], list[Chunk]]:
        after = self._samples[-1].lines[-1].number if self._samples else 0
        lines: list[Line] = []
        for line in reversed(self._end):
            if line.number <= after or len(line.text) + 50 > self._allowance:
                break
            self._allowance -= len(line.text) + 50
            lines.append(line)
        if not lines:
            return [], []
        chunk = self._chunk(lines[::-1])
        self._samples.append(chunk)
        self._sampled += chunk.size
        dropped = []
        while self._sampled > self._end_limit and len(self._samples) > 1:
            dropped.append(self._samples.popleft())
            self._sampled -= dropped[-1].size
        return [chunk], dropped

    def _chunk(self, lines: list[Line]) -> Chunk:
        return Chunk(key=self.key, attempt=self.attempt, lines=tuple(lines))


class LiveLogs:
    """Logs of all containers of a worker, and the loop that stores them."""

    def __init__(self, settings: Settings) -> None:
        self._shards = settings.shards
        self._logs: set[LiveLog] = set()
        self._waiting: deque[tuple[list[Chunk], list[Chunk]]] = deque(maxlen=WAITING)
        self._connections: dict[Shard, ShardConnection] = {}
        self._writing = asyncio.Lock()  # after `write`, chunks taken by an earlier call are stored too

    def add(self, log: LiveLog) -> None:
        """Store this log from now on."""
        self._logs.add(log)

    async def resume(self, log: LiveLog) -> None:
        """Continue the log of another worker, as far as possible if the shard is unreachable."""
        connection = self._connection(self._shards.shard_of(log.key.partition))
        with suppress(ShardUnavailableError):
            first = await connection.run(lambda conn: logs.first(conn, log.key, log.attempt))
            lines = await connection.run(lambda conn: logs.last(conn, log.key, log.attempt))
            if first and lines:
                log.resume(first, lines)

    def remove(self, log: LiveLog) -> None:
        """Store the remaining lines of an ended log."""
        if log in self._logs:
            self._logs.remove(log)
            self._waiting.append(log.take(0.0))

    async def write_forever(self) -> None:
        """Store collected lines at intervals, until cancelled."""
        try:
            while True:
                await asyncio.sleep(LOOK_SECONDS)
                self._waiting.extend(log.take(LOOK_SECONDS) for log in list(self._logs))
                await self.write()
        finally:
            await self.write()
            for connection in self._connections.values():
                await connection.close()

    async def write(self) -> None:
        """Store the collected chunks, one statement per shard. Failed chunks are kept for the next call."""
        async with self._writing:
            await self._write()

    async def _write(self) -> None:
        batches, self._waiting = self._waiting, deque(maxlen=WAITING)
        by_shard: dict[Shard, tuple[list[Chunk], list[Chunk]]] = defaultdict(lambda: ([], []))
        for new, old in batches:
            for chunk in new:
                by_shard[self._shards.shard_of(chunk.key.partition)][0].append(chunk)
            for chunk in old:
                by_shard[self._shards.shard_of(chunk.key.partition)][1].append(chunk)
        for shard, (new, old) in by_shard.items():
            try:
                await self._connection(shard).run(partial(logs.put, chunks=new, forget=old))
            except ShardUnavailableError:
                self._waiting.append((new, old))
            except Exception as error:
                logger.warning("log_lines_lost containers=%d error=%r", len(new), error)

    def _connection(self, shard: Shard) -> ShardConnection:
        if shard not in self._connections:
            self._connections[shard] = ShardConnection(shard.dsn, shard.name)
        return self._connections[shard]
