"""Lists of service levels and breaches for the API, merged from all shards."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import date, datetime
from typing import Any
from uuid import UUID

from sqlalchemy import Connection, Row, Select, and_, exists, func, select, tuple_

from tocsin.store.jobs import JobRef
from tocsin.store.jobs.records import matching
from tocsin.store.schema.tables import breaches, jobs, level_days, live_runs
from tocsin.store.shards import ShardMap
from tocsin.store.shards.merged_lists import MissingShard, newest_first

DayPosition = tuple[UUID, str]  # job ID and level
BreachPosition = tuple[datetime, UUID, datetime, str]  # time of the breach, job ID, scheduled time, level


@dataclass(frozen=True, slots=True, kw_only=True)
class LevelFilter:
    """Jobs of a team whose service levels are listed."""

    namespace: str
    owner: str | None = None
    job: JobRef | None = None

    def conditions(self, partitions: list[int] | None) -> list[Any]:
        """Return the conditions on `jobs`; `partitions` limits them to those that the shard holds."""
        conditions = [jobs.c.namespace == self.namespace]
        if self.owner is not None:
            conditions.append(jobs.c.owner == self.owner)
        if self.job is not None:
            conditions.append(matching(self.job))
        if partitions is not None:
            conditions.append(jobs.c.partition_id.in_(partitions))
        return conditions


def totals(
    shards: ShardMap,
    level_filter: LevelFilter,
    days: tuple[date, date],
    after: DayPosition | None,
    limit: int,
) -> tuple[list[Row[Any]], list[MissingShard]]:
    """Return the counts of each job and level on these days, both included, newest jobs first.

    Index: level_days_day, jobs_pkey. Cost: a row for each job, level and day.
    """
    columns = (jobs.c.job_id, jobs.c.name, jobs.c.owner, level_days.c.level)
    counts = [func.sum(level_days.c[name]).label(name) for name in ("checked", "breached", "excused")]
    order = (level_days.c.job_id, level_days.c.level)
    statement = (
        select(*columns, *counts)
        .join(level_days, _of_job(level_days))
        .where(level_days.c.day.between(*days))
        .group_by(*columns, level_days.c.job_id)
    )
    if after is not None:
        statement = statement.where(tuple_(*order) < tuple_(*after))
    statement = statement.order_by(*(column.desc() for column in order)).limit(limit)
    return _merged(shards, statement, level_filter, lambda row: (row.job_id, row.level), limit)


def newest_breaches(
    shards: ShardMap,
    level_filter: LevelFilter,
    span: tuple[datetime | None, datetime | None],
    before: BreachPosition | None,
    limit: int,
    *,
    is_open: bool = False,
) -> tuple[list[Row[Any]], list[MissingShard]]:
    """Return breaches of scheduled times from the start to before the end of `span`, newest first.

    Index: breaches_newest, jobs_pkey.
    """
    order = (breaches.c.created_at, breaches.c.job_id, breaches.c.scheduled_at, breaches.c.level)
    statement = select(breaches, jobs.c.name, jobs.c.owner).join(jobs, _of_job(breaches))
    if is_open:
        statement = statement.where(*_open_conditions())
    start, end = span
    if start is not None:
        statement = statement.where(breaches.c.last_at >= start)
    if end is not None:
        statement = statement.where(breaches.c.scheduled_at < end)
    if before is not None:
        statement = statement.where(tuple_(*order) < tuple_(*before))
    statement = statement.order_by(*(column.desc() for column in order)).limit(limit)
    return _merged(shards, statement, level_filter, position_of, limit)


def _open_conditions() -> list[Any]:
    """Return the conditions of a breach whose run is live: a failure is listed as such, a missed time as well."""
    run = live_runs.c
    is_live = exists().where(_of_job(live_runs), run.scheduled_at == breaches.c.scheduled_at)
    is_repair = run.scheduled_at > breaches.c.scheduled_at, run.stands_for == breaches.c.scheduled_at
    has_live_repair = (jobs.c.task_kind == "workflow") & exists().where(_of_job(live_runs), *is_repair)
    return [breaches.c.look_at.is_not(None), jobs.c.deleted_at.is_(None), is_live | has_live_repair]


def position_of(row: Row[Any]) -> BreachPosition:
    """Return the position of a breach in the list."""
    return (row.created_at, row.job_id, row.scheduled_at, row.level)


def _of_job(table: Any) -> Any:
    return and_(table.c.partition_id == jobs.c.partition_id, table.c.job_id == jobs.c.job_id)


def _merged(
    shards: ShardMap, statement: Select[Any], level_filter: LevelFilter, key: Any, limit: int
) -> tuple[list[Row[Any]], list[MissingShard]]:
    def read(conn: Connection, partitions: list[int] | None) -> list[Row[Any]]:
        return list(conn.execute(statement.where(*level_filter.conditions(partitions))))

    return newest_first(shards, read, key, limit)
