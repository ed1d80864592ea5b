"""Waiting runs: runs that are due and have not begun their attempt. `wait_state` finds the cause of each wait.

Waiting runs are read from five sources. Each has its own limit, so a backlog in one hides no run of another.
"""

from __future__ import annotations

from collections.abc import Iterable
from datetime import datetime
from typing import Any, NamedTuple
from uuid import UUID

import psycopg

from tocsin.clock import to_micros
from tocsin.ids import PARTITIONS, RunKey
from tocsin.model.status import RunStatus
from tocsin.store.concurrency import queue
from tocsin.store.run_sql.accounts import HAS_BEGUN
from tocsin.store.run_sql.live_lookup import live_run_of
from tocsin.store.run_sql.routing import MAX_RUNNING, PER_MINUTE, POOL
from tocsin.store.run_sql.targets import ADMISSION_TARGET_SQL
from tocsin.store.shards.arrays import array

MAX_COUNTED_RUNS = 10_000  # of each source, in each database

# Index: runs_queued.
_QUEUED = "SELECT *, NULL::timestamptz AS fire_at FROM live_runs WHERE status = 'queued'"
# Index: runs_limited.
_OVERLAPPING = """SELECT *, NULL::timestamptz AS fire_at FROM live_runs
WHERE limited AND status = 'waiting' AND reason IS DISTINCT FROM 'limit'"""
# Index: gate_queue_order, runs_pkey.
_WITHOUT_PERMIT = f"""SELECT r.*, NULL::timestamptz AS fire_at FROM gate_queue q, {live_run_of("q")} r
WHERE q.gate = ANY(%(limit_keys)s) AND r.status IN ('waiting', 'scheduled') AND r.reason = 'limit'"""
# Reads the whole table `upstream_waits`, which has one row for each blocked run. Index: runs_pkey.
_BLOCKED = f"""SELECT r.*, NULL::timestamptz AS fire_at FROM upstream_waits u, {live_run_of("u")} r
WHERE starts_with(u.namespace || '/', %(prefix)s) AND r.status = 'scheduled' AND r.reason = 'upstream'"""
# Index: triggers_pkey, runs_pkey. Cost: a probe for each partition, and the triggers that are due.
_UNFIRED = f"""SELECT r.*, t.fire_at FROM generate_series(0, {PARTITIONS - 1}) AS p (partition_id), LATERAL (
    SELECT * FROM triggers t WHERE t.partition_id = p.partition_id::int2 AND t.fire_at <= statement_timestamp()
      AND t.kind = 'run' OFFSET 0) t, {live_run_of("t")} r
WHERE r.status = 'scheduled'
  AND coalesce(r.reason, '') NOT IN ('upstream', 'polling', 'sleeping', 'paused', 'job_paused')"""
SOURCES = (
    _BLOCKED,
    _OVERLAPPING,
    _WITHOUT_PERMIT,
    _UNFIRED,
    _QUEUED,
)  # in the order in which a run passes them
# Index: runs_pkey.
_BY_KEY = """SELECT *, %(fire_at)s::timestamptz AS fire_at FROM live_runs
WHERE partition_id = %(partition)s AND job_id = %(job)s AND scheduled_at = %(at)s"""

_SAME_RUN = "x.partition_id = r.partition_id AND x.job_id = r.job_id AND x.scheduled_at = r.scheduled_at"
# The fields of WaitingRun for the run `r` of the job `j`.
# Index: gate_queue_pkey, workflow_inbox_pkey, overflow_pkey, partitions_pkey. Cost: three probes per run.
FIELDS = {
    "job_id": "r.job_id",
    "scheduled_at": "r.scheduled_at",
    "job_name": "j.name",
    "team": "j.namespace",
    "status": "r.status",
    "reason": "r.reason",
    "origin": "r.origin",
    "kind": "r.task_kind",
    "tier": "r.tier",
    "pool": POOL,
    "target": ADMISSION_TARGET_SQL,
    "since": f"""CASE WHEN r.status = 'queued' THEN coalesce(r.fired_at, r.created_at)
        WHEN r.fire_at IS NOT NULL THEN r.fire_at
        ELSE greatest(r.created_at, (r.account -> -1 ->> 'until')::timestamptz,
                      (SELECT due_at FROM gate_queue x WHERE {_SAME_RUN})) END""",
    "upstream_jobs": "CASE WHEN r.reason = 'upstream' THEN j.extras #>> '{after,jobs}' END",
    "limit_key": f"CASE WHEN r.reason = 'limit' THEN (SELECT gate FROM gate_queue x WHERE {_SAME_RUN}) END",
    "max_running": MAX_RUNNING,
    "per_minute": PER_MINUTE,
    "is_retry": f"{HAS_BEGUN} AND r.attempt > coalesce(r.past_attempts, 0)",
    "is_paused": f"""(r.task_kind = 'workflow' AND r.reason = 'limit'
        AND EXISTS (SELECT FROM workflow_inbox x WHERE {_SAME_RUN} AND x.kind = 'pause' OFFSET 0)) IS TRUE""",
    "awaited_target": """CASE WHEN r.status = 'queued' THEN (SELECT target FROM overflow x
        WHERE x.job_id = r.job_id AND x.scheduled_at = r.scheduled_at AND x.attempt = r.attempt) END""",
    "is_unconfirmed": """(r.status = 'queued'
        AND (SELECT watermark FROM partitions x WHERE x.partition_id = r.partition_id) < r.fired_at) IS TRUE""",
    "is_halted": "(SELECT bool_or(halted_at IS NOT NULL) FROM shard_identity) IS TRUE",
    "read_at": "statement_timestamp()",
}


class WaitingRun(NamedTuple):
    """Waiting run, with all that its own database knows about the wait."""

    job_id: UUID
    scheduled_at: datetime
    job_name: str
    team: str
    status: str
    reason: str | None
    origin: str
    kind: str
    tier: str
    pool: str
    target: str
    since: datetime  # start of the present wait
    upstream_jobs: str | None  # as JSON
    limit_key: str | None  # of the permit that it waits for: the team, a slash, and the key
    max_running: int | None
    per_minute: int | None
    is_retry: bool  # a retry keeps its permit, and waits only for the rate
    is_paused: bool  # a paused workflow gets no permit
    awaited_target: str | None  # see `wait_causes.awaited_target`
    is_unconfirmed: bool  # the broker has not confirmed its message
    is_halted: bool  # by maintenance
    read_at: datetime

    @property
    def key(self) -> RunKey:
        """Key of the run."""
        return RunKey(self.job_id, to_micros(self.scheduled_at))

    @property
    def line(self) -> tuple[str | None, ...]:
        """Value that is equal for runs that wait for the same queue, limit or jobs."""
        if self.status == RunStatus.QUEUED:
            return self.tier, self.pool, self.kind, self.awaited_target or ""
        own_job = self.job_name if self.status == RunStatus.WAITING else None
        return (self.limit_key or self.upstream_jobs or own_job,)


_COLUMNS = ", ".join(FIELDS[name] for name in WaitingRun._fields)
_JOB = (
    "LATERAL (SELECT * FROM jobs j WHERE j.partition_id = r.partition_id AND j.job_id = r.job_id LIMIT 1) j"
)


def of_shard(conn: psycopg.Connection[Any], partitions: Iterable[int]) -> list[WaitingRun]:
    """Return the waiting runs of all teams in these partitions, at most MAX_COUNTED_RUNS of each source."""
    arguments = source_arguments(conn, None) | {"partitions": array(sorted(partitions))}

    def read(source: str) -> Iterable[WaitingRun]:
        statement = f"""SELECT {_COLUMNS} FROM ({source}) r, {_JOB}
            WHERE r.partition_id = ANY(%(partitions)s::int2[]) AND j.deleted_at IS NULL LIMIT {MAX_COUNTED_RUNS}"""
        return map(WaitingRun._make, conn.execute(statement.encode(), arguments))

    return distinct(map(read, SOURCES))


def of_run(conn: psycopg.Connection[Any], key: RunKey, fire_at: datetime | None) -> WaitingRun | None:
    """Return the wait of a run whose trigger, if it has one, is due at `fire_at`; None if the run has ended."""
    arguments = {"fire_at": fire_at, "partition": key.partition, "job": key.job_id, "at": key.scheduled_at}
    row = conn.execute(f"SELECT {_COLUMNS} FROM ({_BY_KEY}) r, {_JOB}".encode(), arguments).fetchone()
    return None if row is None else WaitingRun._make(row)


def source_arguments(conn: psycopg.Connection[Any], team: str | None) -> dict[str, Any]:
    """Return the arguments of SOURCES for one team, or for all."""
    prefix = f"{team}/" if team else ""
    return {"prefix": prefix, "limit_keys": [key for key in queue.limit_keys(conn) if key.startswith(prefix)]}


def distinct(parts: Iterable[Iterable[WaitingRun]]) -> list[WaitingRun]:
    """Return each run once: a run can move to a later source while the sources are read."""
    return list({(run.job_id, run.scheduled_at): run for part in parts for run in part}.values())
