"""Store the results of attempts, in batches, until they are written or their leases have certainly expired.

An attempt without a result has lost its lease: it is dropped and counted, and nothing is written. A batch that the
database refuses because of its content is halved until the invalid result is isolated; that one is then stored as an
internal failure without its texts and output, so that a target's response can never block a run.

While many messages wait for their claims, successes that no other work waits for are deferred, for at most
DEFER_SECONDS, so that a burst spends its CPU on starts.

Under overload, a statement often waits for a node that fires the same jobs. The next statement then takes several
batches, and small results beyond the first batch give up their slots, so that the wait does not stop new calls.

The result of a partition that has moved is stored in its new shard (`run_store`).

Limit: one statement stores at most FINISH_BYTES of output and events, in addition to those of its last result.
"""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from math import inf

from msgspec.structs import replace

from tocsin import clock
from tocsin.errors import ShardUnavailableError
from tocsin.model.status import Reason
from tocsin.runtime import crash_points
from tocsin.store.attempts.records import Ending, Result
from tocsin.store.attempts.results import INLINE_OUTPUT
from tocsin.store.shards.day_ranges import groups
from tocsin.store.shards.partition_locations import PartitionMovedError
from tocsin.store.shards.shard_connection import STATEMENT_SECONDS
from tocsin_tasks.execution.attempts import Attempt
from tocsin_tasks.execution.context import GroupContext
from tocsin_tasks.execution.outcome import conclude, failed
from tocsin_tasks.execution.run_store import REFRESH_SECONDS, RunStore
from tocsin_tasks.execution.throttle import Throttle

logger = logging.getLogger(__name__)
FINISH_BYTES = 4_194_304
MAX_BATCHES = 10  # in one statement
FINISH_SECONDS = 0.02  # minimum time between the starts of two statements
DEFER_SECONDS = 2.0
TAIL_SECONDS = 0.3  # after a backlog, its last calls still wait for connections
_BACKLOG_CHECK_SECONDS = 0.05
_MAX_DEFERRED_MS = 2**15 - 1


class Finisher:
    """Loop that stores the results of one shard in batches."""

    def __init__(self, group: GroupContext, store: RunStore, has_backlog: Callable[[], bool]) -> None:
        self._group = group
        self._store = store
        self._has_backlog = has_backlog
        self._observer = group.worker.observer
        self._attempts, self._counters = group.attempts, self._observer.counters
        self._batch = group.settings.claim_batch
        self._ended: deque[Attempt] = deque()
        self._deferred: deque[Attempt] = deque()
        self._busy_until = -inf  # monotonic seconds
        self._added = asyncio.Event()
        self._throttle = Throttle(FINISH_SECONDS)

    def add(self, attempt: Attempt) -> None:
        """Add an attempt that has ended."""
        if attempt.result is None:
            self._drop(attempt)
        elif self._is_busy() and _can_be_deferred(attempt) and self._attempts.lend(attempt):
            if not self._deferred:
                asyncio.get_running_loop().call_later(_BACKLOG_CHECK_SECONDS, self._end_deferrals)
            self._deferred.append(attempt)
        else:
            is_behind = len(self._ended) >= self._batch
            # Storing a workflow task takes longer than executing it, so held slots would keep batches small.
            if attempt.result.workflow_task is not None or (is_behind and _is_small(attempt.result)):
                self._attempts.lend(attempt)
            self._ended.append(attempt)
            self._added.set()

    def _is_busy(self) -> bool:
        now = clock.monotonic()
        if self._has_backlog():
            self._busy_until = now + TAIL_SECONDS
        return now < self._busy_until

    def _end_deferrals(self) -> None:
        """Pass on all results as one batch, when the first has waited long enough or the backlog has ended."""
        if self._is_busy() and clock.monotonic() - (self._deferred[0].ended_at or 0.0) < DEFER_SECONDS:
            asyncio.get_running_loop().call_later(_BACKLOG_CHECK_SECONDS, self._end_deferrals)
            return
        self._ended.extend(map(_with_deferral, self._deferred))
        self._deferred.clear()
        self._added.set()

    async def finish_forever(self) -> None:
        """Store results until cancelled."""
        while True:
            await self._added.wait()
            self._added.clear()
            while self._ended:
                first = self._ended[0]
                # A runner that waits for the storing has gathered its results itself.
                is_full = len(self._ended) >= (self._batch if first.on_removed is None else 2)
                # Without other attempts in progress there is nothing to gather.
                oldest = first.ended_at if len(self._attempts) > len(self._ended) else None
                await self._throttle.wait(full=is_full, awaited=first.claimed.lease.on_request, oldest=oldest)
                if await self._store.refresh_if_moving(a.key.partition for a in self._ended):
                    self._reroute()
                batch = self._take()
                self._throttle.batch_size = len(batch)
                for group in groups(batch, lambda attempt: attempt.key):
                    await self._finish(group)
                if not batch and self._ended:  # the partitions of all remaining results are being moved
                    with suppress(TimeoutError):
                        async with asyncio.timeout(REFRESH_SECONDS):
                            await self._added.wait()
                    self._added.clear()

    def _reroute(self) -> None:
        """Pass attempts to the finishers of the shards that have their partitions now."""
        ended = list(self._ended)
        self._ended.clear()
        for attempt in ended:
            self._group.finish(attempt)

    def _take(self) -> list[Attempt]:
        batch: list[Attempt] = []
        waiting: list[Attempt] = []
        size = 0
        now = clock.monotonic()
        while self._ended and len(batch) < MAX_BATCHES * self._batch and size < FINISH_BYTES:
            attempt = self._ended.popleft()
            if now > attempt.lease_end + STATEMENT_SECONDS:
                logger.warning("result_discarded run_id=%s: it could not be stored in time", attempt.key)
                self._drop(attempt)
                continue
            if self._store.is_moving(attempt.key.partition):
                waiting.append(attempt)
                continue
            batch.append(attempt)
            if (result := attempt.result) is not None:
                size += len(result.output.content) if result.output else 0
                size += result.workflow_task.size if result.workflow_task else 0
        self._ended.extendleft(reversed(waiting))
        return batch

    async def _finish(self, batch: Sequence[Attempt]) -> None:
        results = [attempt.result for attempt in batch if attempt.result is not None]
        try:
            written, moved_partitions = await self._store.finish(results)
        except PartitionMovedError:
            await self._put_back(batch)
        except ShardUnavailableError:
            self._counters.store_errors += 1
            self._ended.extendleft(reversed(batch))
            self._reroute()  # its partitions may have moved
            await self._store.pause()
        except Exception as error:
            await self._refused(batch, error)
        else:
            crash_points.point("attempt-written")
            moved = [a for a in batch if a.key not in written and a.key.partition in moved_partitions]
            for attempt in batch:
                if attempt.on_stored and attempt.key in written and not attempt.is_result_refused:
                    attempt.on_stored()
                if attempt not in moved:
                    self._observer.ended(attempt, written.get(attempt.key))
                    self._attempts.remove(attempt)
            if moved:
                await self._put_back(moved)

    async def _put_back(self, batch: Sequence[Attempt]) -> None:
        """Store results in the new shards of their partitions, after the old one has refused them."""
        self._ended.extendleft(reversed(batch))
        self._added.set()
        await self._store.refresh_locations()
        self._reroute()

    async def _refused(self, batch: Sequence[Attempt], error: Exception) -> None:
        self._counters.store_errors += 1
        if len(batch) > 1:
            await self._finish(batch[: len(batch) // 2])
            await self._finish(batch[len(batch) // 2 :])
            return
        (attempt,) = batch
        logger.error("result_refused run_id=%s: the database does not accept it", attempt.key, exc_info=error)
        replacement = conclude(attempt.claimed, failed(Reason.INTERNAL, "the result could not be stored"))
        if attempt.result is None or attempt.is_result_refused:
            self._drop(attempt)  # the lease expires, and the reaper decides
        else:
            attempt.result = replacement
            attempt.is_result_refused = True
            await self._finish(batch)

    def _drop(self, attempt: Attempt) -> None:
        self._observer.dropped(attempt)
        self._attempts.remove(attempt)


def _is_small(result: Result) -> bool:
    return result.output is None or len(result.output.content) <= INLINE_OUTPUT


def _can_be_deferred(attempt: Attempt) -> bool:
    """Return whether the result is a small success for which no caller, workflow or other run waits."""
    claimed = attempt.claimed
    result = attempt.result
    # The margin covers the claim and the statement that stores the result.
    is_stored_in_time = clock.monotonic() + 5 * DEFER_SECONDS < attempt.claimed_at + claimed.next_run_in
    return (
        result is not None
        and result.ending is Ending.SUCCEEDED
        and _is_small(result)
        and attempt.on_removed is None
        and not (claimed.lease.on_request or claimed.lease.of or claimed.lease.is_workflow)
        and (is_stored_in_time or not claimed.blocks_others)
    )


def _with_deferral(attempt: Attempt) -> Attempt:
    """Add to a result how long it was deferred, which does not count for the duration of the run."""
    if (result := attempt.result) is not None and attempt.ended_at is not None:
        milliseconds = round((clock.monotonic() - attempt.ended_at) * 1000)
        attempt.result = replace(result, deferred_ms=min(milliseconds, _MAX_DEFERRED_MS))
    return attempt
