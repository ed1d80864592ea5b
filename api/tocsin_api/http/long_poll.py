"""Long polling for the end of a run, or for a workflow's answer or next item.

Workers announce answers, and the ends of runs that were started on request. Everything else is found by one query
per shard for all waiting requests: scheduled runs, runs that a node or another request has ended, and all events
while notifications do not arrive, as behind a pooler.
"""

from __future__ import annotations

import asyncio
import threading
from collections import OrderedDict
from collections.abc import Mapping
from itertools import chain
from typing import NamedTuple

from tocsin.clock import monotonic
from tocsin.runtime.cancellation import cancel_tasks
from tocsin.store.shards import Shard, ShardMap
from tocsin.store.shards.listener import Listener
from tocsin.store.shards.wakeups import END_CHANNEL
from tocsin.store.workflows.waiting import AwaitedEvent
from tocsin_api.http.batching import ShardBatches

MIN_POLL_INTERVAL = 0.01  # shortest pause between queries, for new requests
MAX_POLL_INTERVAL = 0.05
ANNOUNCED_POLL_INTERVAL = 0.1  # while notifications arrive; younger requests are not polled at all
MAX_RECENT = 10_000  # announced events without a waiter, which may be about to arrive
PAUSE_PER_WAITED_SECOND = 0.1  # pause as a share of the time that the newest request has waited
PAUSE_PER_QUERY_SECOND = 2  # minimum pause as a multiple of the query's duration
SHUTTING_DOWN = threading.Event()  # set when the process starts to shut down


class Waiters:
    """Waiting requests of one API process."""

    def __init__(self, shards: ShardMap, batches: Mapping[Shard, ShardBatches]) -> None:
        self._shards = shards
        self._batches = batches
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
        if shard not in self._by_shard:
            self._by_shard[shard] = _ShardWaiters(shard, self._batches[shard])
        return await self._by_shard[shard].wait(awaited, seconds)

    async def stop(self) -> None:
        """Stop listening and polling."""
        for waiters in self._by_shard.values():
            await waiters.stop()


class _Waiter(NamedTuple):
    awaited: AwaitedEvent
    since: float
    future: asyncio.Future[bool]

    def wake(self, has_news: bool) -> None:
        if not self.future.done():
            self.future.set_result(has_news)


class _ShardWaiters:
    """Waiting requests of one shard, polled separately so that an unresponsive shard does not delay the others."""

    def __init__(self, shard: Shard, batches: ShardBatches) -> None:
        self._batches = batches
        self._waiters: dict[str, list[_Waiter]] = {}  # by the word that announces their event
        self._recent: OrderedDict[str, None] = OrderedDict()
        self._listener = Listener(shard, {END_CHANNEL: self._announced}, role="api")
        self._listening = asyncio.create_task(self._listener.run())
        self._polling: asyncio.Task[None] | None = None

    async def wait(self, awaited: AwaitedEvent, seconds: float) -> bool:
        word = str(awaited)
        loop = asyncio.get_running_loop()
        if word in self._recent:  # it happened after the caller had read the state
            del self._recent[word]
            return True
        waiter = _Waiter(awaited, monotonic(), loop.create_future())
        self._waiters.setdefault(word, []).append(waiter)
        if self._polling is None or self._polling.done():
            self._polling = asyncio.create_task(self._poll())
        timer = loop.call_later(seconds, waiter.wake, False)
        try:
            return await waiter.future
        finally:
            timer.cancel()
            self._waiters[word].remove(waiter)
            if not self._waiters[word]:
                del self._waiters[word]

    def release(self) -> None:
        """Wake all requests."""
        for word in self._waiters:
            self._wake(word)

    async def stop(self) -> None:
        await cancel_tasks([task for task in (self._listening, self._polling) if task is not None])

    def _wake(self, word: str) -> None:
        for waiter in self._waiters.get(word, ()):
            waiter.wake(True)

    def _announced(self, payload: str) -> None:
        for word in payload.split():
            if word in self._waiters:
                self._wake(word)
            else:
                self._recent[word] = None
                if len(self._recent) > MAX_RECENT:
                    self._recent.popitem(last=False)

    async def _poll(self) -> None:
        """Query the shard until no request is waiting."""
        while self._waiters:
            begin = monotonic()
            patience = ANNOUNCED_POLL_INTERVAL if self._listener.is_listening else 0.0
            newest = max(last.since for *_, last in self._waiters.values())
            waiters = chain.from_iterable(self._waiters.values())
            if due := list({waiter.awaited for waiter in waiters if begin - waiter.since >= patience}):
                ready = await self._batches.poll(due)
                # After a failure each request reads again, and reports the error.
                for awaited in due if ready is None else ready:
                    self._wake(str(awaited))
            pause = min(MAX_POLL_INTERVAL, max(MIN_POLL_INTERVAL, (begin - newest) * PAUSE_PER_WAITED_SECOND))
            await asyncio.sleep(max(patience, pause, (monotonic() - begin) * PAUSE_PER_QUERY_SECOND))
