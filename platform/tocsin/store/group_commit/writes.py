"""Changes that can share a commit, and the execution of a batch of them."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any, ClassVar, NamedTuple

import psycopg

from tocsin.errors import TocsinError
from tocsin.ids import RunKey
from tocsin.model.job import JobDocument
from tocsin.runtime import crash_points
from tocsin.store.access import audit
from tocsin.store.group_commit import sql
from tocsin.store.jobs import Job
from tocsin.store.jobs.creation import is_due_soon, new_job
from tocsin.store.jobs.idempotency import Key, StoredResponse
from tocsin.store.runs.manual import key_of
from tocsin.store.shards import wakeups
from tocsin.store.shards.arrays import json_text
from tocsin.store.shards.async_connections import GENERIC_PLANS, Connection, execute_long, session_settings
from tocsin.store.shards.day_ranges import Days
from tocsin.store.shards.faults import NEEDS_NEW_CONNECTION, classify
from tocsin.store.workflows.starting import direct_queue
from tocsin.workflows.values.exact_json import with_text

# A batch that meets a lock gives up soon, so that only the request that needs the lock waits for it.
SETTINGS = {**GENERIC_PLANS, "lock_timeout": "200ms", "statement_timeout": "8s"}
_BOUND = StoredResponse(status=0, headers={}, body=b"")


class Prepared(NamedTuple):
    """Row of a change, its response, and the processes to wake."""

    row: dict[str, Any]
    response: StoredResponse
    wakes_nodes: bool = False
    start: tuple[str, RunKey] | None = None  # queue and run that a worker may claim


@dataclass(frozen=True, slots=True, kw_only=True)
class Creation:
    """New job. With `starts`, it is a workflow whose run starts `delay` after the job's `created_at`."""

    statement: ClassVar[str] = sql.CREATE
    key: Key | None
    binds_key: bool  # False: the key is bound in another shard
    change: audit.Change
    doc: JobDocument
    starts: bool
    respond: Callable[[Job], StoredResponse]
    delay: timedelta = timedelta(0)
    start_key: str | None = None

    def prepare(self, now: datetime) -> Prepared:
        job, row = new_job(self.doc, self.change.namespace, now, "started" if self.starts else "job")
        row |= audit.row_of(row["partition_id"], self.change, now)
        if self.key is not None and self.binds_key:
            row["key_partition"] = self.key.partition
        if self.start_key:
            row["start_key"] = self.start_key
        if self.delay:
            row["delayed_to"] = now + self.delay
        elif self.starts and (queue := direct_queue(self.doc)):
            return Prepared(row, self.respond(job), start=(queue, key_of(job.job_id, now)))
        return Prepared(row, self.respond(job), wakes_nodes=is_due_soon(row) or self.starts)


@dataclass(frozen=True, slots=True, kw_only=True)
class Binding:
    """Binding of a key to its fingerprint; see `jobs/idempotency`."""

    statement: ClassVar[str] = sql.BIND
    key: Key

    def prepare(self, now: datetime) -> Prepared:
        return Prepared({"key_partition": self.key.partition}, _BOUND)


@dataclass(frozen=True, slots=True, kw_only=True)
class Message:
    """Signal, query or update for a live workflow; see `workflows/messages`."""

    statement: ClassVar[str] = sql.SEND
    key: Key | None
    change: audit.Change
    run: RunKey
    kind: str
    item: str
    data: dict[str, Any]
    respond: Callable[[datetime], StoredResponse]

    def prepare(self, now: datetime) -> Prepared:
        row = {"job_id": self.run.job_id, "scheduled_at": self.run.scheduled_at, "kind": self.kind}
        row |= {"item": self.item, "data": with_text(self.data)}
        return Prepared(row | audit.row_of(self.run.partition, self.change, now), self.respond(now))


Write = Creation | Binding | Message


async def read_clock(conn: Connection) -> datetime:
    """Return the shard's time."""
    ((now,),) = await (await conn.execute(sql.NOW)).fetchall()
    return now  # type: ignore[no-any-return]


async def commit(conn: Connection, writes: Sequence[Write], now: datetime) -> list[StoredResponse | None]:
    """Write changes of one type; return the response of each, or None if it was certainly not written.

    Raises psycopg.Error if the outcome is unknown.
    """
    prepared: dict[int, Prepared] = {}
    scopes: set[str] = set()
    for n, write in enumerate(writes):
        key = write.key
        if key is not None and key.scope in scopes:
            continue
        try:
            prepared[n] = item = write.prepare(now + timedelta(microseconds=n))  # keeps the order of arrival
        except TocsinError:
            continue
        item.row["n"] = n
        if key is not None:
            scopes.add(key.scope)
            item.row.update(
                key=key.scope,
                former_key=key.former,
                key_lock=key.lock,
                fingerprint=key.fingerprint.hex(),
                status=item.response.status,
                headers=item.response.headers,
                body=item.response.body.decode(),
            )
    days = Days.of_keys([write.run for write in writes if isinstance(write, Message)])
    crash_points.point("batch-prepared")
    try:
        async with session_settings(conn):
            rows = json_text([item.row for item in prepared.values()])
            cursor = await execute_long(conn, days.bind(writes[0].statement), {"rows": rows})
    except psycopg.Error as error:
        if error.sqlstate is None or conn.closed:
            raise
        if classify(error) in NEEDS_NEW_CONNECTION:
            await conn.close()
        return [None] * len(writes)
    crash_points.point("batch-committed")
    written = {n: prepared[n] for (n,) in await cursor.fetchall()}
    await wakeups.announce(conn, _notifications([written[n] for n in sorted(written)]))
    return [written[n].response if n in written else None for n in range(len(writes))]


def _notifications(written: Sequence[Prepared]) -> list[wakeups.Notification]:
    starts: dict[str, list[str]] = defaultdict(list)
    for item in written:
        if item.start is not None:
            starts[item.start[0]].append(str(item.start[1]))
    pending = [
        notification
        for queue, runs in starts.items()
        for notification in wakeups.notifications(wakeups.START_CHANNEL, runs, prefix=f"{queue} ")
    ]
    if any(item.wakes_nodes for item in written):
        pending.append((wakeups.NODES_CHANNEL, ""))
    elif starts:
        pending.append((wakeups.NODES_CHANNEL, wakeups.WORKERS_FIRST))
    return pending
