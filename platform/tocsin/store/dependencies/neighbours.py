"""Jobs that a job runs after, and those that run after it."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from sqlalchemy import Connection, and_, literal, select, tuple_, union_all

from tocsin.ids import partition_of_name
from tocsin.store.jobs.listing import JobFilter, conditions
from tocsin.store.schema.tables import jobs, upstream_uses
from tocsin.store.shards import ShardMap
from tocsin.store.shards.merged_lists import MissingShard, newest_first


# Index: upstream_uses_name, jobs_pkey, jobs_name. Cost: a probe per returned job.
def neighbours(
    shards: ShardMap, namespace: str, name: str, upstream: Sequence[str], limit: int
) -> tuple[list[Any], list[MissingShard]]:
    """Return the existing jobs of `upstream`, and at most `limit` downstream jobs of each database.

    Each row has `job_id`, `name`, `paused` and `is_upstream`.
    """
    same_job = and_(
        upstream_uses.c.partition_id == jobs.c.partition_id, upstream_uses.c.job_id == jobs.c.job_id
    )
    keys = [(partition_of_name(namespace, job), job) for job in upstream]

    def read(conn: Connection, partitions: list[int] | None) -> list[Any]:
        of_team = select(jobs.c.job_id, jobs.c.name, jobs.c.paused).where(
            *conditions(JobFilter(namespace=namespace))
        )
        if partitions is not None:
            of_team = of_team.where(jobs.c.partition_id.in_(partitions))
        parts = [
            of_team.add_columns(literal(False).label("is_upstream"))
            .where(same_job, upstream_uses.c.namespace == namespace, upstream_uses.c.name == name)
            .limit(limit)
        ]
        if keys:
            named = tuple_(jobs.c.partition_id, jobs.c.name).in_(keys)
            parts.append(of_team.add_columns(literal(True)).where(named))
        return list(conn.execute(union_all(*parts)))

    return newest_first(shards, read, lambda _: 0, len(upstream) + limit * len(shards.shards))
