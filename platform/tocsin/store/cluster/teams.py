"""Unresolved failures and stuck workflows of each team in a shard, for the metrics, the console and the doctor."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection
from typing import Any, NamedTuple

from psycopg import Connection

from tocsin.store.run_sql import stuck

MAX_TEAMS = 1000  # further teams are listed only while they have a problem
MAX_COUNTED_RUNS = 100_000
MAX_COUNTED_JOBS = 5_000  # with failures; each costs a read of its row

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
SELECT j.namespace, j.deleted_at IS NULL, sum(d.runs)::int8, count(*) FROM (
    SELECT partition_id, job_id, count(*) AS runs FROM (
        SELECT partition_id, job_id FROM dead_runs WHERE partition_id = ANY(%(partitions)s)
        ORDER BY 1, 2 LIMIT %(runs)s) d
    GROUP BY 1, 2 LIMIT %(jobs)s
) d, LATERAL (SELECT * FROM jobs WHERE partition_id = d.partition_id AND job_id = d.job_id OFFSET 0) j
GROUP BY 1, 2
"""


class Failures(NamedTuple):
    """Failed runs that were neither retried nor dismissed."""

    by_team: Counter[str]
    is_complete: bool


def names(conn: Connection[Any]) -> list[str]:
    """Return the teams that have a job or a workflow."""
    return [team for (team,) in conn.execute(_TEAMS.encode())]


def failures(conn: Connection[Any], partitions: Collection[int], *, is_limited: bool = True) -> Failures:
    """Count the failures, by default up to MAX_COUNTED_RUNS and MAX_COUNTED_JOBS of all teams together."""
    limits = {"runs": MAX_COUNTED_RUNS, "jobs": MAX_COUNTED_JOBS}
    arguments = {"partitions": sorted(partitions), **(limits if is_limited else dict.fromkeys(limits))}
    by_team: Counter[str] = Counter()
    counted_runs = counted_jobs = 0
    for team, is_existing, runs, jobs in conn.execute(_FAILURES, arguments):
        counted_runs += runs
        counted_jobs += jobs
        if is_existing:
            by_team[team] = runs
    is_below_limits = counted_runs < MAX_COUNTED_RUNS and counted_jobs < MAX_COUNTED_JOBS
    return Failures(by_team, is_below_limits or not is_limited)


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
