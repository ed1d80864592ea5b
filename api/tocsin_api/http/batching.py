"""Statements that concurrent requests share, on the event loop: a connection for writes and one for reads per shard.

Every method returns None when it has no result. The handler then uses a transaction in a thread, which has the
shard's circuit breaker and finds partitions that have moved. So a shard that fails or stalls is not used here.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from operator import attrgetter
from typing import Any

import psycopg

from tocsin.clock import monotonic
from tocsin.errors import ShardUnavailableError
from tocsin.ids import RunKey
from tocsin.model.delivery import Progress, Verdict
from tocsin.store.attempts import callbacks, task_reports
from tocsin.store.group_commit import writes
from tocsin.store.jobs.idempotency import Key, StoredResponse, stored_responses
from tocsin.store.runs import reading
from tocsin.store.shards import Shard
from tocsin.store.shards.async_connections import GENERIC_PLANS, Connection, session_settings
from tocsin.store.shards.day_ranges import groups
from tocsin.store.shards.faults import classify
from tocsin.store.shards.shard_connection import STATEMENT_SECONDS, Batches, ShardConnection
from tocsin.store.workflows import messages, streams, waiting
from tocsin.store.workflows.waiting import AwaitedEvent

logger = logging.getLogger(__name__)
_Query = Callable[[Connection, Any], Awaitable[Sequence[Any]]]
BATCH = 100  # requests; each write holds two advisory locks
MAX_WAITING = 2000  # requests of one type
READ_SECONDS = 2.0
REST_SECONDS = 1.0  # after a failure
STALL_SECONDS = 1.0  # of a statement, after which further requests do not wait for it
# The run of an item, for the statements that read tables with days.
_RUN_OF: dict[object, Callable[[Any], RunKey]] = {
    writes.Message: lambda message: message.run,
    reading.get_all: lambda key: key,
    messages.complete_replies: lambda item: item[0].key,
    streams.read_all: lambda position: position.key,
}


class ShardBatches:
    """Batches of one shard."""

    def __init__(self, shard: Shard) -> None:
        self._name = shard.name
        self._writer = ShardConnection(shard.dsn, shard.name, settings=writes.SETTINGS, role="api")
        self._reader = ShardConnection(shard.dsn, shard.name, settings=GENERIC_PLANS, role="api")
        self._batches: dict[object, Batches[Any, Any]] = {
            kind: Batches(self._commit, BATCH, _RUN_OF.get(kind))
            for kind in (writes.Creation, writes.Binding, writes.Message)
        }
        for read in (reading.get_all, messages.complete_replies, streams.read_all, stored_responses):
            self._batches[read] = Batches(partial(self._read_all, read), BATCH, _RUN_OF.get(read))
        # Outcomes lock their workflows, and must not delay the tasks that ask to start.
        self._states, self._outcomes = (
            ShardConnection(shard.dsn, shard.name, settings=settings, role="api")
            for settings in (GENERIC_PLANS, None)
        )
        store_reports = partial(task_reports.store, self._states, self._outcomes)
        self._reports = {
            kind: Batches(store_reports, BATCH, attrgetter("key")) for kind in (Progress, callbacks.Report)
        }
        self._rests_until = 0.0
        self._began: list[float] = []  # of the statements in progress

    async def write(self, write: writes.Write) -> StoredResponse | None:
        """Commit a change. Raises ShardUnavailableError if its outcome is unknown."""
        return await self._submit(type(write), write)  # type: ignore[no-any-return]

    async def store_report(self, report: task_reports.TaskReport) -> Verdict:
        """Store the report of a Celery worker, which repeats the report if that fails."""
        try:
            return await self._reports[type(report.content)].do(report)
        except (ShardUnavailableError, psycopg.Error) as error:
            if isinstance(error, psycopg.Error) and classify(error) is None:
                logger.exception("task_report_failed run_id=%s", report.key)
            return Verdict.UNAVAILABLE

    async def read_run(self, key: RunKey, namespace: str) -> reading.Run | None:
        """Return a run of this team."""
        run: reading.Run | None = await self._submit(reading.get_all, key)
        return run if run is not None and run.row.namespace == namespace else None

    async def read_answer(self, awaited: AwaitedEvent, namespace: str) -> messages.Reply | None:
        """Return the answer of a workflow of this team."""
        return await self._submit(messages.complete_replies, (awaited, namespace))  # type: ignore[no-any-return]

    async def read_stream(self, position: streams.Position) -> streams.Page | None:
        """Return the next items of a workflow's stream."""
        return await self._submit(streams.read_all, position)  # type: ignore[no-any-return]

    async def read_response(self, partition: int, key: Key) -> StoredResponse | None:
        """Return the stored response of a repeated request."""
        return await self._submit(stored_responses, (partition, key))  # type: ignore[no-any-return]

    async def poll(self, awaited: Sequence[AwaitedEvent]) -> Sequence[AwaitedEvent] | None:
        """Return those of the events that have happened."""
        ready: list[AwaitedEvent] = []
        for group in groups(awaited, lambda event: event.key):
            if (events := await self._query(waiting.ready, group)) is None:
                return None
            ready += events
        return ready

    async def close(self) -> None:
        """Close the connections."""
        for connection in (self._writer, self._reader, self._states, self._outcomes):
            await connection.close()

    async def _submit(self, kind: object, item: object) -> Any:
        batches = self._batches[kind]
        is_stalled = bool(self._began) and monotonic() - self._began[0] > STALL_SECONDS
        return None if is_stalled or len(batches) >= MAX_WAITING else await batches.do(item)

    async def _commit(self, batch: Sequence[writes.Write]) -> Sequence[StoredResponse | None]:
        now = await self._read(self._writer, writes.read_clock)
        if now is None:
            return [None] * len(batch)
        try:
            return await self._run(self._writer, lambda conn: writes.commit(conn, batch, now))
        except ShardUnavailableError as error:
            raise ShardUnavailableError(f"shard {self._name} cannot be reached") from error

    async def _read_all(self, read: _Query, batch: Sequence[Any]) -> Sequence[Any]:
        return await self._query(read, batch) or [None] * len(batch)

    async def _query(self, read: _Query, items: Sequence[Any]) -> Sequence[Any] | None:
        async def statement(conn: Connection) -> Sequence[Any]:
            async with session_settings(conn):
                return await read(conn, items)

        return await self._read(self._reader, statement)

    async def _read[T](
        self, connection: ShardConnection, statement: Callable[[Connection], Awaitable[T]]
    ) -> T | None:
        if monotonic() < self._rests_until:
            return None
        try:
            return await self._run(connection, statement, READ_SECONDS)
        except ShardUnavailableError, psycopg.Error:
            self._rests_until = monotonic() + REST_SECONDS
            return None

    async def _run[T](
        self,
        connection: ShardConnection,
        statement: Callable[[Connection], Awaitable[T]],
        seconds: float = STATEMENT_SECONDS,
    ) -> T:
        self._began.append(began := monotonic())
        try:
            return await connection.run(statement, seconds - STATEMENT_SECONDS)
        finally:
            self._began.remove(began)
