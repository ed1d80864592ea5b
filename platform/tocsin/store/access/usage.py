"""Usage of the quotas of a team."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from sqlalchemy import TextClause, text

from tocsin.store.concurrency.permits import home_of
from tocsin.store.jobs import JobRef
from tocsin.store.schema.old_rows import ONE_OFF_SQL
from tocsin.store.shards import ShardMap, transactions

_OF_JOB = "o.partition_id = j.partition_id AND o.job_id = j.job_id"
_AT = "(definition #>> '{schedule,at}')::timestamptz"
# A one-off job whose time has passed and whose run has ended. Index: triggers_job, runs_pkey of that day.
_HAS_ENDED = f"""CASE WHEN {ONE_OFF_SQL} THEN {_AT} < clock_timestamp()
    AND NOT EXISTS (SELECT FROM triggers o WHERE {_OF_JOB} OFFSET 0)
    AND NOT EXISTS (SELECT FROM runs o WHERE {_OF_JOB} AND o.scheduled_at = {_AT} AND o.finished_at IS NULL OFFSET 0)
    ELSE false END"""
# Index: jobs_team, workflow_jobs_pkey. Cost: one row per job.
_JOBS = text(f"""
SELECT count(*) FROM (
    SELECT FROM jobs j WHERE namespace = :team AND deleted_at IS NULL AND NOT {_HAS_ENDED}
      AND NOT EXISTS (SELECT FROM workflow_jobs o WHERE {_OF_JOB} AND o.sort <> 'job') LIMIT :most
) counted
""")
# Index: jobs_name, jobs_pkey.
_ENDED = text(f"""
SELECT count(*) FROM jobs j WHERE partition_id = ANY(CAST(:partitions AS int2[])) AND namespace = :team
  AND deleted_at IS NULL AND (name = ANY(CAST(:names AS text[])) OR job_id = ANY(CAST(:ids AS uuid[])))
  AND {_HAS_ENDED}
""")
_SECRETS = text("SELECT count(DISTINCT name) FROM secrets WHERE namespace = :team AND name <> :excluded")
# Index: runs_queued and runs_leased of each day, jobs_pkey. Cost: the queued and running runs of all teams.
_LIVE = text("""
SELECT count(*) FROM runs r JOIN jobs j ON j.partition_id = r.partition_id AND j.job_id = r.job_id
WHERE r.status IN ('queued', 'running') AND r.task_kind <> 'workflow' AND j.namespace = :team
""")
# Index: permits_pkey.
_STARTED = text("""
SELECT count(*) FROM permits
WHERE partition_id = :home AND starts_with(gate, :gates) AND granted_at > clock_timestamp() - interval '1 minute'
""")


def jobs(shards: ShardMap, team: str, most: int = 2**31) -> int:
    """Return the number of jobs for the quota, at most `most` in each shard. Raises ShardUnavailableError."""
    return _sum(shards, _JOBS, {"team": team, "most": most})


def ended_jobs(shards: ShardMap, team: str, refs: Sequence[JobRef]) -> int:
    """Return how many of these jobs are one-off jobs that have ended. Raises ShardUnavailableError."""
    keys = {"names": [ref.name for ref in refs], "ids": [ref.job_id for ref in refs]}
    return _sum(shards, _ENDED, {"team": team, "partitions": [ref.partition for ref in refs], **keys})


def secrets(shards: ShardMap, team: str, excluded: str = "") -> int:
    """Return the number of secrets without the one named `excluded`. Raises ShardUnavailableError."""
    return _sum(shards, _SECRETS, {"team": team, "excluded": excluded})


def live_runs(shards: ShardMap, team: str) -> int:
    """Return the number of queued and running runs. Raises ShardUnavailableError."""
    return _sum(shards, _LIVE, {"team": team})


def started_runs(shards: ShardMap, team: str) -> int:
    """Return the number of runs of a limited team that started in the last minute. Raises ShardUnavailableError."""
    parameters = {"home": home_of(team), "gates": f"{team}/"}
    return transactions.at(
        shards, home_of(team), lambda conn, _: int(conn.execute(_STARTED, parameters).scalar_one())
    )


def _sum(shards: ShardMap, query: TextClause, parameters: dict[str, Any]) -> int:
    return sum(
        transactions.run(shard, lambda conn: int(conn.execute(query, parameters).scalar_one()))
        for shard in shards.shards
    )
