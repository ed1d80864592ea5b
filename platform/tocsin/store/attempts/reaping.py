"""Reaping: runs with an expired lease are queued again or failed; stuck runs are restarted.

Leases expire by the database's clock. The update is conditional on the lease token that was read, so a heartbeat in
between wins. Jobs with an overlap policy are locked before their runs, as in `results.finish`.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from datetime import datetime, timedelta

from psycopg import Connection

from tocsin.store.attempts import sql
from tocsin.store.run_sql.held_runs import RESUME_PARTITIONS
from tocsin.store.run_sql.overlap_queue import RELEASE_OF_PARTITIONS
from tocsin.store.shards.arrays import array
from tocsin.store.shards.connections import named_rows, session_settings
from tocsin.store.triggers.partitions import ALL_TIME, Owned, QueuedRun, fenced, queued_run

PAGE = 500  # maximum runs of one round


@dataclass(slots=True, kw_only=True)
class ReapResult:
    """Result of one round. Every run in `runs` is committed as queued and must reach the broker."""

    fired_at: datetime | None = None
    runs: list[QueuedRun] = field(default_factory=list)
    ended: list[tuple[str, str, str]] = field(default_factory=list)  # team, kind of task and status
    released: int = 0  # waiting runs that got a trigger
    fenced: list[int] = field(default_factory=list)

    @property
    def failed(self) -> int:
        return sum(status == "failed" for *_, status in self.ended)

    @property
    def cancelled(self) -> int:
        return sum(status == "cancelled" for *_, status in self.ended)


def reap(conn: Connection, owned: Owned, *, limit: int = PAGE, since: datetime = ALL_TIME) -> ReapResult:
    """Queue runs whose lease expired again, or end them when their attempts are used up.

    First checks without locks whether there are any: mostly there are none, and locks are written to the WAL.
    """
    result = ReapResult()
    with session_settings(conn):
        lost = {partition for (partition,) in conn.execute(sql.LOST, (array(list(owned)), since))}
    if not lost:
        return result
    with fenced(conn, {partition: owned[partition] for partition in lost}, result) as args:
        if args is None:
            return result
        args["limit"] = limit
        expired = named_rows(conn, sql.EXPIRED, args)
        if not expired:
            return result
        blocking = [run for run in expired if run.has_overlap_policy]
        partitions = [run.partition_id for run in blocking]
        if blocking:
            conn.execute(sql.LOCK_JOBS, (partitions, [run.job_id for run in blocking]))
        keys = {
            "partitions": [run.partition_id for run in expired],
            "jobs": [run.job_id for run in expired],
            "scheduled_times": [run.scheduled_at for run in expired],
            "tokens": [run.lease_token for run in expired],
        }
        for run in named_rows(conn, sql.REAP, {**keys, "now": args["now"]}):
            if run.status == "queued":
                result.runs.append(queued_run(run))
            else:
                result.ended.append((run.namespace, run.task_kind, run.status))
        if blocking:
            args["partitions"] = sorted(set(partitions))
            result.released = len(conn.execute(RELEASE_OF_PARTITIONS, args).fetchall())
    return result


def sweep(conn: Connection, owned: Owned, *, older_than: float, limit: int = PAGE) -> ReapResult:
    """Restart stuck runs: those unclaimed for `older_than` seconds, and those that wait for nothing."""
    result = ReapResult()
    with fenced(conn, owned, result) as args:
        if args is None:
            return result
        args |= {"limit": limit, "age": timedelta(seconds=older_than)}
        result.runs = [queued_run(row) for row in named_rows(conn, sql.UNCLAIMED, args)]
        conn.execute(RESUME_PARTITIONS.encode(), args)
        result.released = len(conn.execute(RELEASE_OF_PARTITIONS, args).fetchall())
    return result
