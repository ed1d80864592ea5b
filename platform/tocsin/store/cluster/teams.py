"""Unresolved failures and stuck workflows of each team in a shard, for the metrics, the console and the doctor."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection
from typing import Any

from psycopg import Connection

from tocsin.store.run_sql import stuck

MAX_TEAMS = 1000  # further teams are listed only while they have a problem
MAX_COUNTED_RUNS = 100_000

# Index: jobs_team, one probe for each team.
_TEAMS = f"""
WITH RECURSIVE teams AS (
    SELECT min(namespace) AS namespace FROM jobs WHERE deleted_at IS NULL
    UNION ALL
    SELECT (SELECT min(namespace) FROM jobs j WHERE j.namespace > t.namespace AND deleted_at IS NULL)
    FROM teams t WHERE t.namespace IS NOT NULL
)
SELECT namespace FROM teams WHERE namespace IS NOT NULL LIMIT {MAX_TEAMS}
"""
# Index: dead_runs_pkey, jobs_pkey. Cost: one index entry per run, and one row per job.
_FAILURES = """
SELECT j.namespace, sum(d.runs)::int8 FROM (
    SELECT partition_id, job_id, count(*) AS runs FROM (
        SELECT partition_id, job_id FROM dead_runs WHERE partition_id = ANY(%(partitions)s) LIMIT %(limit)s) d
    GROUP BY 1, 2
) d, LATERAL (SELECT * FROM jobs WHERE partition_id = d.partition_id AND job_id = d.job_id OFFSET 0) j
WHERE j.deleted_at IS NULL GROUP BY 1
"""


def names(conn: Connection[Any]) -> list[str]:
    """Return the teams that have a job or a workflow."""
    return [team for (team,) in conn.execute(_TEAMS.encode())]


def failures(
    conn: Connection[Any], partitions: Collection[int], limit: int | None = MAX_COUNTED_RUNS
) -> Counter[str]:
    """Count the failed runs that were neither retried nor dismissed, at most `limit` of all teams together."""
    arguments = {"partitions": sorted(partitions), "limit": limit}
    return Counter(dict(conn.execute(_FAILURES, arguments).fetchall()))


def stuck_workflows(
    conn: Connection[Any], partitions: Collection[int], served: stuck.ServedQueues
) -> Counter[str]:
    """Count the stuck workflows, among at most MAX_COUNTED_RUNS stuck runs of all teams together."""
    statement = f"""
SELECT namespace, count(*) FROM ({stuck.workflows_sql(str(MAX_COUNTED_RUNS))}) w
WHERE partition_id = ANY(%(partitions)s) AND linked_job IS NULL GROUP BY 1
"""
    arguments = {"partitions": sorted(partitions), "served": served}
    return Counter(dict(conn.execute(statement.encode(), arguments, prepare=False).fetchall()))
