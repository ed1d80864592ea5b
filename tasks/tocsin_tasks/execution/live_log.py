"""Live logs: output of a program that is stored while it runs, limited in size.

For each attempt, half of `TOCSIN_OUTPUT_LIMIT` is kept from the beginning, line by line. The lines after it are
sampled: the newest ones, up to RATE bytes a second, so that a reader who follows the run sees its progress. When the
program ends, the other half is kept from the end. Where lines are left out, their numbers are missing, or a line of
stream `tocsin` marks the gap.

The lines of all attempts are written to each shard in one statement every LOOK_SECONDS. Beyond WAITING chunks,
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
from tocsin.store.runs import logs
from tocsin.store.runs.logs import Chunk, Line
from tocsin.store.shards import Shard
from tocsin.store.shards.shard_connection import ShardConnection

logger = logging.getLogger(__name__)
LOOK_SECONDS = 0.5
RATE = 1024  # bytes a second, after the beginning is full
MAX_SAMPLE_BYTES = 16_384  # bytes of a sample
LINE_OVERHEAD = 50  # bytes of a stored line besides its text
WAITING = 10_000
LEFT_OUT = "[… lines left out: the output exceeds the limit …]"


class BoundedLog:
    """Log of one attempt: `keep` adds a line, `take` returns the lines to store."""

    def __init__(self, key: RunKey, attempt: int, limit: int) -> None:
        self.key = key
        self.attempt = attempt
        self.end_limit = limit // 2
        self._begin_left = limit - limit // 2
        self._number = 0
        self._pending: list[Line] = []  # not stored yet
        self._end: deque[Line] = deque()  # last lines, after the beginning is full
        self._end_size = 0
        self._allowance = float(MAX_SAMPLE_BYTES)
        self._samples: deque[Chunk] = deque()
        self._sampled = 0

    @property
    def is_beginning_full(self) -> bool:
        """Whether further lines are only sampled."""
        return self._begin_left <= 0

    def resume(self, first: Sequence[Line], lines: Sequence[Line]) -> None:
        """Continue after the `lines` that another worker has stored last; `first` are the first ones of the log."""
        self._number = lines[-1].number

    def keep(self, time: str, stream: str, text: str) -> None:
        """Add the next line."""
        self._number += 1
        line = Line(self._number, time, stream, text)
        size = len(text) + LINE_OVERHEAD
        if self._begin_left > 0:
            self._begin_left -= size
            self._pending.append(line)
            return
        self._end.append(line)
        self._end_size += size
        while self._end_size > self.end_limit and len(self._end) > 1:
            self._end_size -= len(self._end.popleft().text) + LINE_OVERHEAD

    def skip_lines(self, count: int) -> None:
        """Leave out the numbers of lines that are not kept."""
        self._number += count

    def keep_end(self) -> None:
        """Store the last lines of an ended log that are in no sample."""
        stored_ranges = [(chunk.lines[0].number, chunk.lines[-1].number) for chunk in self._samples]
        self._pending += [
            line for line in self._end if not any(low <= line.number <= high for low, high in stored_ranges)
        ]
        self._end.clear()

    def take(self, seconds: float) -> tuple[list[Chunk], list[Chunk]]:
        """Return the chunks to store after this number of seconds, and the stored ones to delete."""
        if self._pending:
            lines = self._pending
            self._pending = []
            return [self._chunk(lines)], []
        self._allowance = min(float(MAX_SAMPLE_BYTES), self._allowance + seconds * RATE)
        return self._sample()

    def _sample(self) -> tuple[list[Chunk], list[Chunk]]:
        after = self._samples[-1].lines[-1].number if self._samples else 0
        lines: list[Line] = []
        for line in reversed(self._end):
            if line.number <= after or len(line.text) + LINE_OVERHEAD > self._allowance:
                break
            self._allowance -= len(line.text) + LINE_OVERHEAD
            lines.append(line)
        if not lines:
            return [], []
        chunk = self._chunk(lines[::-1])
        self._samples.append(chunk)
        self._sampled += chunk.size
        dropped = []
        while self._sampled > self.end_limit and len(self._samples) > 1:
            dropped.append(self._samples.popleft())
            self._sampled -= dropped[-1].size
        return [chunk], dropped

    def _chunk(self, lines: list[Line]) -> Chunk:
        return Chunk(key=self.key, attempt=self.attempt, lines=tuple(lines))


class LiveLogs:
    """Logs of all programs of a worker, and the loop that stores them."""

    def __init__(self, settings: Settings) -> None:
        self._shards = settings.shards
        self._logs: set[BoundedLog] = set()
        self._waiting: deque[tuple[list[Chunk], list[Chunk]]] = deque(maxlen=WAITING)
        self._connections: dict[Shard, ShardConnection] = {}
        self._writing = asyncio.Lock()  # after `write`, chunks taken by an earlier call are stored too

    def add(self, log: BoundedLog) -> None:
        """Store this log from now on."""
        self._logs.add(log)

    async def resume(self, log: BoundedLog) -> None:
        """Continue the log of another worker, as far as possible if the shard is unreachable."""
        connection = self._connection(self._shards.shard_of(log.key.partition))
        with suppress(ShardUnavailableError):
            first = await connection.run(lambda conn: logs.first(conn, log.key, log.attempt))
            lines = await connection.run(lambda conn: logs.last(conn, log.key, log.attempt))
            if first and lines:
                log.resume(first, lines)

    def remove(self, log: BoundedLog) -> None:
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
        batches = self._waiting
        self._waiting = deque(maxlen=WAITING)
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
