"""Usage of the quotas of a team."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any, Literal

from sqlalchemy import Connection, TextClause, text

from tocsin.store.concurrency.permits import home_of, recent_runs
from tocsin.store.jobs import JobRef
from tocsin.store.schema.live_runs import QUEUED_OR_RUNNING
from tocsin.store.schema.old_rows import ONE_OFF_SQL
from tocsin.store.shards import Shard, ShardMap, spares, transactions

_OF_JOB = "o.partition_id = j.partition_id AND o.job_id = j.job_id"
_AT = "(definition #>> '{schedule,at}')::timestamptz"
# A one-off job whose time has passed and whose run has ended. Index: triggers_job, runs_pkey.
_HAS_ENDED = f"""CASE WHEN {ONE_OFF_SQL} THEN {_AT} < clock_timestamp()
    AND NOT EXISTS (SELECT FROM triggers o WHERE {_OF_JOB} OFFSET 0)
    AND NOT EXISTS (SELECT FROM live_runs o WHERE {_OF_JOB} AND o.scheduled_at = {_AT} OFFSET 0)
    ELSE false END"""
_JOBS = f"""
SELECT count(*) FROM jobs j WHERE namespace = :team AND deleted_at IS NULL AND NOT {_HAS_ENDED}
  AND NOT EXISTS (SELECT FROM workflow_jobs o WHERE {_OF_JOB} AND o.sort <> 'job')
"""
Resource = Literal["jobs", "secrets"]
# Index: jobs_team, workflow_jobs_pkey. Cost: one row per job.
_COUNTS = {"jobs": text(_JOBS), "secrets": text("SELECT count(*) FROM secrets WHERE namespace = :team")}
# Index: jobs_name, jobs_pkey.
_AMONG = text(f"""{_JOBS} AND partition_id = ANY(CAST(:partitions AS int2[]))
  AND (name = ANY(CAST(:names AS text[])) OR job_id = ANY(CAST(:ids AS uuid[])))
""")
_LOCK = text("SELECT pg_advisory_xact_lock(hashtext('tocsin quota'), hashtext(:team))")
# Index: runs_queued and runs_leased, jobs_pkey. Cost: the queued and running runs of all teams.
_LIVE = text(f"""
SELECT count(*) FROM {QUEUED_OR_RUNNING} r JOIN jobs j ON j.partition_id = r.partition_id AND j.job_id = r.job_id
WHERE r.task_kind <> 'workflow' AND j.namespace = :team
""")


def total(shards: Iterable[Shard], team: str, resource: Resource) -> int:
    """Return the number of jobs or secrets that count in these shards. Raises ShardUnavailableError."""
    return _sum(shards, _COUNTS[resource], {"team": team})


def count(conn: Connection, team: str, resource: Resource, *, lock: bool = False) -> int:
    """Return the number that counts in this shard. `lock` locks the team until the commit, before any row."""
    if lock:
        conn.execute(_LOCK, {"team": team})
    return int(conn.execute(_COUNTS[resource], {"team": team}).scalar_one())


def counted_jobs(shards: ShardMap, team: str, refs: Sequence[JobRef]) -> int:
    """Return how many of these jobs exist and count. Raises ShardUnavailableError."""
    keys = {"names": [ref.name for ref in refs], "ids": [ref.job_id for ref in refs]}
    partitions = [ref.partition for ref in refs]
    return _sum({*map(shards.shard_of, partitions)}, _AMONG, {"team": team, "partitions": partitions, **keys})


def live_runs(shards: ShardMap, team: str) -> int:
    """Return the number of queued and running runs. Raises ShardUnavailableError."""
    return _sum(spares.without_empty(shards), _LIVE, {"team": team})


def started_runs(shards: ShardMap, team: str) -> int:
    """Return the number of runs of a limited team that count for its rate. Raises ShardUnavailableError."""
    return transactions.at(
        shards, home_of(team), lambda conn, _: recent_runs(transactions.driver(conn), team)
    )


def _sum(shards: Iterable[Shard], query: TextClause, parameters: dict[str, Any]) -> int:
    return sum(
        transactions.run(shard, lambda conn: int(conn.execute(query, parameters).scalar_one()))
        for shard in shards
    )
