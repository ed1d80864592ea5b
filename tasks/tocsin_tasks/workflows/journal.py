"""Read and write the histories of workflows in batches, shared by all concurrent workflow tasks."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import timedelta
from operator import attrgetter
from typing import Any
from uuid import UUID

from tocsin.errors import ShardUnavailableError
from tocsin.ids import RunKey
from tocsin.model.status import LIVE, RunStatus
from tocsin.store.attempts import large_tasks, leases
from tocsin.store.attempts import results as attempt_results
from tocsin.store.attempts.records import Claimed, Lease, Result
from tocsin.store.shards import Shard, partition_locations
from tocsin.store.shards.async_connections import GENERIC_PLANS, Connection
from tocsin.store.shards.shard_connection import Batches, ShardConnection
from tocsin.store.workflows import pins, streams, workflow_tasks
from tocsin.store.workflows.workflow_tasks import HistoryPage, HistoryRequest
from tocsin.workflows.values.json_text import LARGE_BYTES

_KEY = attrgetter("key")


class Journal:
    """Histories of the workflows in one shard. Used on the executor's loop."""

    def __init__(self, shard: Shard) -> None:
        self._reads = ShardConnection(shard.dsn, shard.name, settings=GENERIC_PLANS)
        self._writes = ShardConnection(shard.dsn, shard.name, settings=GENERIC_PLANS)
        self._others = ShardConnection(shard.dsn, shard.name)  # for infrequent statements
        self._large = ShardConnection(
            shard.dsn, shard.name, settings=GENERIC_PLANS
        )  # would delay the batches
        self._read_batches: Batches[HistoryRequest, HistoryPage] = Batches(self._read, key_of=_KEY)
        self._write_batches: Batches[Result, tuple[RunStatus | None, HistoryPage]] = Batches(
            self._write, key_of=attrgetter("lease.key")
        )
        self._details_batches: Batches[tuple[Lease, Any], None] = Batches(
            self._store_details, key_of=lambda item: item[0].key
        )
        self._stream_batches: Batches[streams.Chunk, None] = Batches(self._emit, size=50, key_of=_KEY)
        self._pin_batches: Batches[pins.Assignment, None] = Batches(self._assign, key_of=_KEY)

    async def read(self, request: HistoryRequest) -> HistoryPage:
        """Return history and inbox. Raises ShardUnavailableError, also while the workflow is being moved."""
        return await self._read_batches.do(request)

    async def read_large(self, request: HistoryRequest) -> HistoryPage:
        """Return a page that was incomplete."""
        return (await self._read([request], is_shared=False))[0]

    async def with_whole_task(self, claimed: Claimed) -> Claimed:
        """Return a claim with the task in place of its outline. Raises ShardUnavailableError."""
        return await self._large.run(
            lambda conn: large_tasks.with_whole_task(conn, claimed), large_tasks.EXTRA_SECONDS
        )

    async def write(self, result: Result) -> tuple[RunStatus | None, HistoryPage]:
        """Store decisions and keep the lease; return the run's status, None if the lease is lost, and its inbox."""
        if result.workflow_task and result.workflow_task.size > LARGE_BYTES:
            return (await self._write([result], is_shared=False))[0]
        return await self._write_batches.do(result)

    async def store_details(self, lease: Lease, details: Any) -> None:
        """Store the fields of an activity's last heartbeat."""
        await self._details_batches.do((lease, details))

    async def emit(self, chunk: streams.Chunk) -> None:
        """Add items of an activity to the stream of its workflow."""
        await self._stream_batches.do(chunk)

    async def assign(self, lease: Lease, release: str | None, *, is_pinned: bool = False) -> None:
        """Store the release whose workers get a workflow."""
        await self._pin_batches.do(pins.Assignment(lease.key, lease.token, release, is_pinned))

    async def answer(self, key: RunKey, answers: dict[str, dict[str, Any]]) -> None:
        """Store the answers to queries."""
        await self._others.run(lambda conn: workflow_tasks.answer(conn, key, answers))

    async def extend(self, lease: Lease, by: timedelta) -> None:
        """Give a workflow task at least this much more time."""
        await self._others.run(lambda conn: workflow_tasks.extend(conn, lease.key, lease.token, by))

    async def delay_messages(self, lease: Lease) -> None:
        """Make senders of signals and updates wait for the end of this workflow task."""
        await self._others.run(lambda conn: workflow_tasks.delay_messages(conn, lease.key, lease.token))

    async def live_runs(self, keys: Sequence[RunKey]) -> set[RunKey]:
        """Return the runs that exist and have not ended. Raises ShardUnavailableError."""
        states = await self._others.run(lambda conn: leases.states(conn, keys))
        return {key for key, state in states.items() if state.status in LIVE}

    async def stored_children(self, key: RunKey, seqs: Sequence[int]) -> set[int]:
        """Return the numbers of those activities and children that have a stored run."""
        return await self._others.run(lambda conn: workflow_tasks.stored_children(conn, key, seqs))

    async def is_needed(self, activity: RunKey, workflow: RunKey, local_token: UUID | None) -> bool:
        """Return whether a workflow still waits for an activity. Raises ShardUnavailableError."""
        return await self._others.run(
            lambda conn: workflow_tasks.is_needed(conn, activity, workflow, local_token)
        )

    async def close(self) -> None:
        """Close the connections."""
        for connection in (self._reads, self._writes, self._others, self._large):
            await connection.close()

    async def _read(
        self, requests: Sequence[HistoryRequest], is_shared: bool = True
    ) -> Sequence[HistoryPage]:
        async def work(conn: Connection) -> list[HistoryPage]:
            pages = await workflow_tasks.read(conn, requests, is_shared=is_shared)
            empty = (
                request.key.partition
                for request, page in zip(requests, pages, strict=True)
                if not page.history
            )
            if away := await partition_locations.away_async(conn, empty):
                raise ShardUnavailableError(f"partitions {sorted(away)} are being moved")
            return pages

        if not is_shared:
            return await self._large.run(work, large_tasks.EXTRA_SECONDS)
        return await self._reads.run(work, max(request.extra_seconds for request in requests))

    async def _write(
        self, results: Sequence[Result], is_shared: bool = True
    ) -> Sequence[tuple[RunStatus | None, HistoryPage]]:
        async def work(conn: Connection) -> list[tuple[RunStatus | None, HistoryPage]]:
            plain = list[Result]()
            remaining = list[Result]()
            for result in results:
                (plain if result.workflow_task and result.workflow_task.is_plain else remaining).append(
                    result
                )
            has_new_items = await attempt_results.append(conn, plain) if plain else {}
            statuses = dict.fromkeys(has_new_items, RunStatus.RUNNING) | (
                await attempt_results.finish(conn, remaining) if remaining else {}
            )
            keys = [key for key in statuses if has_new_items.get(key, True)]
            requests = [HistoryRequest(key=key, after=-1) for key in keys]
            inboxes = dict(
                zip(
                    keys,
                    await workflow_tasks.read(conn, requests, is_shared=True) if requests else [],
                    strict=True,
                )
            )
            return [
                (statuses.get(result.lease.key), inboxes.get(result.lease.key) or HistoryPage())
                for result in results
            ]

        return await (self._writes if is_shared else self._large).run(
            work, workflow_tasks.extra_seconds(result.workflow_task for result in results)
        )

    async def _store_details(self, details: Sequence[tuple[Lease, Any]]) -> Sequence[None]:
        await self._others.run(lambda conn: leases.note_details(conn, details))
        return [None] * len(details)

    async def _assign(self, assignments: Sequence[pins.Assignment]) -> Sequence[None]:
        await self._others.run(lambda conn: pins.assign(conn, assignments))
        return [None] * len(assignments)

    async def _emit(self, chunks: Sequence[streams.Chunk]) -> Sequence[None]:
        await self._others.run(lambda conn: streams.write(conn, chunks))
        return [None] * len(chunks)
