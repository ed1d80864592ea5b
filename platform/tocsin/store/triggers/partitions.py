"""Partitions: epochs, owners and publish watermarks. The epoch in Postgres decides which node may write.

A node that acquires a partition raises its epoch. Every transaction of a node is `fenced`: it begins by locking the
partition rows FOR SHARE. Raising an epoch waits for such a transaction, and a later one finds its epoch stale and
changes nothing.

An epoch is the time in microseconds at which it was created, by the database's clock, and always higher than the last
one. So it is new even if the database has lost the last epochs: restored from a backup, or a standby that lagged.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any, Protocol
from uuid import UUID

from msgspec import Struct
from psycopg import Connection
from psycopg.types.json import Jsonb

from tocsin.clock import from_micros, to_micros
from tocsin.ids import RunKey
from tocsin.model import job as job_model
from tocsin.store.cluster.features import node_report
from tocsin.store.run_sql.routing import MESSAGE_COLUMNS
from tocsin.store.shards.arrays import array
from tocsin.store.shards.connections import named_rows, session_settings, transaction

Owned = Mapping[int, int]  # partition → the epoch this node holds
ALL_TIME = datetime.min.replace(tzinfo=UTC)  # lower bound of a complete scan


class QueuedRun(Struct, frozen=True, kw_only=True):
    """Run that is committed as queued, and must now reach the broker."""

    partition: int
    job_id: UUID
    scheduled_us: int
    attempt: int
    tier: str
    task_kind: str
    job_name: str
    pool: str = job_model.DEFAULT_POOL
    namespace: str = ""  # tenant that the job belongs to
    target: str = ""  # hint for the admission
    late_on_purpose: bool = (
        False  # it was not meant to start at its scheduled time, so its lag is not measured
    )
    quiet: bool = False  # uses the second queue of its tier; see `beatshard/publishing/publisher.py`
    is_stored: bool = False  # its message is in the database

    @property
    def run_id(self) -> str:
        return f"run_{self.job_id.hex}{self.scheduled_us:014x}"

    @property
    def key(self) -> RunKey:
        return RunKey(self.job_id, self.scheduled_us)


# Called in the transaction that has queued these runs. It may store their messages, and then marks them in the list.
StoreMessages = Callable[[Connection, list[QueuedRun]], None]


def store_none(conn: Connection, runs: list[QueuedRun]) -> None:
    """Leave all messages to the broker."""


@dataclass(frozen=True, slots=True, kw_only=True)
class AcquiredPartition:
    """Partition with its new epoch, and the watermark of its previous owner (None: nothing was confirmed)."""

    partition: int
    epoch: int
    watermark: datetime | None


NEXT_EPOCH = "greatest(p.epoch + 1, (extract(epoch FROM clock_timestamp()) * 1000000)::int8)"

# Index: partitions_pkey, shard_moves_pkey. Locked in order, so that two nodes that acquire overlapping sets do not
# deadlock. Partitions that are moving, or have moved, are left out.
TAKE = f"""
WITH available AS (
    SELECT p.partition_id FROM partitions p
    WHERE p.partition_id = ANY(%s) AND NOT EXISTS (
        SELECT FROM shard_moves m WHERE m.partition_id = p.partition_id
          AND (m.moved_to IS NOT NULL OR m.lease_until > clock_timestamp())
    )
    ORDER BY p.partition_id FOR UPDATE
), taken AS (
    UPDATE partitions p SET epoch = {NEXT_EPOCH}, owner = %s, owner_report = %s, taken_at = clock_timestamp()
    FROM available a WHERE p.partition_id = a.partition_id
    RETURNING p.partition_id, p.epoch, p.watermark, p.taken_at, p.owner
), recorded AS (
    INSERT INTO takeovers (partition_id, taken_at, node_id) SELECT partition_id, taken_at, owner FROM taken
    ON CONFLICT DO NOTHING
)
SELECT partition_id, epoch, NULLIF(watermark, '-infinity') FROM taken
"""

# Index: partitions_pkey; one row lock per partition.
CHECK_EPOCHS = """
SELECT p.partition_id, clock_timestamp()
FROM unnest(%s::int2[], %s::int8[]) AS o (partition_id, epoch)
JOIN partitions p ON p.partition_id = o.partition_id AND p.epoch = o.epoch
ORDER BY p.partition_id FOR SHARE OF p
"""

GIVE_UP = """
UPDATE partitions p SET owner = NULL
FROM unnest(%s::int2[], %s::int8[]) AS o (partition_id, epoch)
WHERE p.partition_id = o.partition_id AND p.epoch = o.epoch
"""

SET_WATERMARKS = """
UPDATE partitions p SET watermark = greatest(p.watermark, o.watermark)
FROM unnest(%s::int2[], %s::int8[], %s::timestamptz[]) AS o (partition_id, epoch, watermark)
WHERE p.partition_id = o.partition_id AND p.epoch = o.epoch
RETURNING p.partition_id
"""

_WATERMARK = "CASE WHEN %s THEN '-infinity' ELSE p.watermark END"
# Index: runs_queued. Cost: only the runs queued beyond the watermark.
UNPUBLISHED = f"""
SELECT r.partition_id, r.job_id, r.scheduled_at, r.attempt, r.tier, r.task_kind, r.fired_at, {MESSAGE_COLUMNS}
FROM partitions p
JOIN live_runs r ON r.partition_id = p.partition_id AND r.status = 'queued' AND r.fired_at > {_WATERMARK}
JOIN jobs j ON j.partition_id = r.partition_id AND j.job_id = r.job_id
WHERE p.partition_id = %s AND (r.fired_at, r.job_id, r.scheduled_at) > (%s, %s, %s)
ORDER BY r.fired_at, r.job_id, r.scheduled_at LIMIT %s
"""
# Index: runs_queued, one probe a partition and recent day.
BEHIND = f"""
SELECT p.partition_id FROM partitions p
WHERE p.partition_id = ANY(%s) AND EXISTS (
    SELECT FROM live_runs r
    WHERE r.partition_id = p.partition_id AND r.status = 'queued' AND r.fired_at > {_WATERMARK}
)
ORDER BY p.partition_id
"""
_START = (from_micros(0), UUID(int=0), from_micros(0))


def acquire(
    conn: Connection, partitions: Sequence[int], node_id: str, brokers: Mapping[str, Any] | None = None
) -> list[AcquiredPartition]:
    """Acquire these partitions for the node by raising their epochs; previous owners can no longer write.

    Partitions that are not in this shard, or are moving to another one, are left out. `brokers` is added to the
    node's report.
    """
    report = {**node_report(node_id), **(brokers or {})}
    with transaction(conn):
        rows = conn.execute(TAKE, (list(partitions), node_id, Jsonb(report))).fetchall()
    return [AcquiredPartition(partition=p, epoch=e, watermark=w) for p, e, w in rows]


def check_epochs(conn: Connection, owned: Owned) -> tuple[list[int], datetime | None]:
    """Lock and return the partitions still owned, with the database's time. Call inside a transaction."""
    rows = conn.execute(CHECK_EPOCHS, (array(list(owned)), array(list(owned.values())))).fetchall()
    return [partition for partition, _ in rows], rows[0][1] if rows else None


class FencedResult(Protocol):
    """Result that starts with the outcome of the epoch check."""

    fenced: list[int]  # partitions that another node has acquired
    fired_at: datetime | None


@contextmanager
def fenced(conn: Connection, owned: Owned, result: FencedResult) -> Iterator[dict[str, Any] | None]:
    """Open a transaction on the partitions still owned.

    Yields the arguments for its statements, or None when no partition is left.
    """
    with transaction(conn):
        partitions, result.fired_at = check_epochs(conn, owned)
        result.fenced = sorted(set(owned) - set(partitions))
        yield {"partitions": partitions, "now": result.fired_at} if result.fired_at else None


def give_up(conn: Connection, owned: Owned) -> None:
    """Remove the owner of these partitions; those acquired by another node meanwhile stay unchanged."""
    conn.execute(GIVE_UP, (list(owned), list(owned.values())))


def set_watermarks(conn: Connection, marks: Mapping[int, tuple[int, datetime]]) -> set[int]:
    """Store (epoch, time) up to which everything is confirmed; return the partitions no longer owned."""
    if not marks:
        return set()
    epochs = [epoch for epoch, _ in marks.values()]
    instants = [instant for _, instant in marks.values()]
    rows = conn.execute(SET_WATERMARKS, (array(list(marks)), array(epochs), array(instants))).fetchall()
    return set(marks) - {partition for (partition,) in rows}


@dataclass(frozen=True, slots=True, kw_only=True)
class Page:
    """Queued runs of one partition in the order of `fired_at`; `after` is the cursor of the next page."""

    runs: list[QueuedRun]
    fired_at: datetime | None
    after: tuple[datetime, UUID, datetime] | None


def unpublished(
    conn: Connection,
    partition: int,
    after: tuple[datetime, UUID, datetime] | None = None,
    limit: int = 1000,
    *,
    with_confirmed: bool = False,
) -> Page:
    """Return queued runs of the partition beyond its watermark, for the node that has just acquired it."""
    with session_settings(conn):
        rows = named_rows(conn, UNPUBLISHED, (with_confirmed, partition, *(after or _START), limit))
    if not rows:
        return Page(runs=[], fired_at=None, after=None)
    last = rows[-1]
    cursor = (last.fired_at, last.job_id, last.scheduled_at) if len(rows) == limit else None
    return Page(runs=[queued_run(row) for row in rows], fired_at=last.fired_at, after=cursor)


def behind(conn: Connection, partitions: Sequence[int], *, with_confirmed: bool = False) -> list[int]:
    """Return the partitions that have queued runs beyond their watermark, or any with `with_confirmed`."""
    with session_settings(conn):
        return [partition for (partition,) in conn.execute(BEHIND, (list(partitions), with_confirmed))]


def queued_run(row: Any, job: Any = None) -> QueuedRun:
    """Convert a row of any statement that queues runs. The MESSAGE_COLUMNS come from `job`, or from the row."""
    job = job or row
    return QueuedRun(
        partition=row.partition_id,
        job_id=row.job_id,
        scheduled_us=to_micros(row.scheduled_at),
        attempt=row.attempt,
        tier=row.tier,
        task_kind=row.task_kind,
        job_name=job.name,
        namespace=job.namespace,
        pool=job.pool,
        target=job.target,
    )
