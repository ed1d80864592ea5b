"""Jobs of a team whose scheduled times no node has fired."""

from __future__ import annotations

from datetime import datetime
from typing import Any

from sqlalchemy import Connection, func, select, true

from tocsin.ids import PARTITIONS
from tocsin.store.jobs.listing import JobFilter, conditions
from tocsin.store.schema.tables import jobs, triggers
from tocsin.store.shards import ShardMap
from tocsin.store.shards.merged_lists import newest_first

MAX_TRIGGERS = 5_000  # of all teams, in each database


def oldest(shards: ShardMap, job_filter: JobFilter, before: datetime) -> Any | None:
    """Return `job_id`, `name` and `fire_at` of the oldest trigger that was due before a time.

    Index: triggers_pkey, a probe for each partition; jobs_pkey.
    """

    def read(conn: Connection, partitions: list[int] | None) -> list[Any]:
        numbers = func.generate_series(0, PARTITIONS - 1).table_valued("number").render_derived()
        of_partition = (
            select(triggers)
            .where(triggers.c.partition_id == numbers.c.number, triggers.c.fire_at < before)
            .order_by(triggers.c.fire_at)
            .limit(MAX_TRIGGERS // 100)
            .lateral()
        )
        due = select(of_partition).select_from(numbers.join(of_partition, true()))
        if partitions is not None:
            due = due.where(numbers.c.number.in_(partitions))
        first = due.limit(MAX_TRIGGERS).subquery()
        same_job = (jobs.c.partition_id == first.c.partition_id, jobs.c.job_id == first.c.job_id)
        job = select(jobs.c.name).where(*same_job, *conditions(job_filter)).limit(1).lateral()
        statement = select(first.c.job_id, job.c.name, first.c.fire_at).select_from(first.join(job, true()))
        return list(conn.execute(statement.order_by(first.c.fire_at).limit(1)))

    rows, _ = newest_first(shards, read, lambda row: before - row.fire_at, 1)
    return rows[0] if rows else None
