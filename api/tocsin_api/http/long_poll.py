"""Long polling for the end of a run or for a workflow's answer, with one query per shard for all waiting requests.

Polling works through a connection pooler and with workers of the previous release, and adds no load to the workers. A
NOTIFY for each finished run would serialize their commits.
"""

from __future__ import annotations

import asyncio
import threading
from collections import defaultdict

from anyio import CapacityLimiter, to_thread

from tocsin.clock import monotonic
from tocsin.store.shards import Shard, ShardMap, transactions
from tocsin.store.workflows import waiting
from tocsin.store.workflows.waiting import AwaitedEvent

MIN_POLL_INTERVAL = 0.01  # shortest pause between queries, for new requests
MAX_POLL_INTERVAL = 0.05
PAUSE_PER_WAITED_SECOND = 0.1  # pause as a share of the time that the newest request has waited
PAUSE_PER_QUERY_SECOND = 2  # minimum pause as a multiple of the query's duration
SHUTTING_DOWN = threading.Event()  # set when the process starts to shut down


class Waiters:
    """Waiting requests of one API process."""

    def __init__(self, shards: ShardMap) -> None:
        self._shards = shards
        self._by_shard: dict[Shard, _ShardWaiters] = {}
        self.closed = False  # requests no longer wait

    def close(self) -> None:
        """Wake all requests, so that they are answered with the current state."""
        self.closed = True
        for waiters in self._by_shard.values():
            waiters.release()

    async def wait(self, awaited: AwaitedEvent, seconds: float) -> bool:
        """Wait up to `seconds`, and return whether there is something new to read."""
        shard = self._shards.shard_of(awaited.key.partition)
        return await self._by_shard.setdefault(shard, _ShardWaiters(shard)).wait(awaited, seconds)


class _ShardWaiters:
    """Waiting requests of one shard, polled separately so that an unresponsive shard does not delay the others."""

    def __init__(self, shard: Shard) -> None:
        self._shard = shard
        self._events: defaultdict[AwaitedEvent, set[asyncio.Event]] = defaultdict(set)
        self._newest = 0.0  # arrival time of the newest request
        self._task: asyncio.Task[None] | None = None

    async def wait(self, awaited: AwaitedEvent, seconds: float) -> bool:
        event = asyncio.Event()
        self._events[awaited].add(event)
        self._newest = monotonic()
        if self._task is None or self._task.done():
            self._task = asyncio.create_task(self._poll())
        try:
            await asyncio.wait_for(event.wait(), seconds)
        except TimeoutError:
            return False
        finally:
            self._events[awaited].discard(event)
            if not self._events[awaited]:
                del self._events[awaited]
        return True

    def release(self) -> None:
        """Wake all requests."""
        for events in self._events.values():
            for event in events:
                event.set()

    async def _poll(self) -> None:
        """Query the shard until no request is waiting."""
        limiter = CapacityLimiter(1)  # a separate thread, since all request threads may be busy
        while self._events:
            begin = monotonic()
            for awaited in await to_thread.run_sync(self._ready, list(self._events), limiter=limiter):
                for event in self._events.get(awaited, ()):
                    event.set()
            took, age = monotonic() - begin, begin - self._newest
            pause = min(MAX_POLL_INTERVAL, max(MIN_POLL_INTERVAL, age * PAUSE_PER_WAITED_SECOND))
            await asyncio.sleep(max(pause, took * PAUSE_PER_QUERY_SECOND))

    def _ready(self, awaited: list[AwaitedEvent]) -> list[AwaitedEvent]:
        try:
            return transactions.run(self._shard, lambda conn: waiting.ready(conn, awaited))
        except Exception:
            return awaited  # wake all requests, so that each one reads again and reports the error
