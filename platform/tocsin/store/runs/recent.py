"""Newest runs of a team, by scheduled time.

If the filter matches few jobs, the runs of each job are read by key (`runs_pkey`). Otherwise they are merged from
the partial indexes of the requested statuses. A BRIN index cannot do that: new runs fill free space all over a day's
table, and then most of its ranges contain one.

Limitation: searching for a rare reason among millions of runs per day reads much of the day.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from datetime import datetime, timedelta
from itertools import islice
from typing import Any
from uuid import UUID

from sqlalchemy import (
    ARRAY,
    Connection,
    SmallInteger,
    Uuid,
    and_,
    cast,
    func,
    literal,
    or_,
    select,
    text,
    true,
    union_all,
)

from tocsin.ids import RunKey, partition_of, partition_of_name
from tocsin.model.status import LIVE, RunStatus
from tocsin.store.jobs.listing import JobFilter, deleted_ids, search_conditions
from tocsin.store.runs import reading
from tocsin.store.runs.reading import Run, RunFilter
from tocsin.store.schema.tables import PENDING_SQL, SUCCEEDED_SQL, UNUSUAL_SQL, jobs, runs
from tocsin.store.shards import ShardMap
from tocsin.store.shards.arrays import array
from tocsin.store.shards.day_ranges import Days
from tocsin.store.shards.merged_lists import MissingShard, newest_first
from tocsin.store.shards.session import settings_sql

_MICROSECOND = timedelta(microseconds=1)
FEW_JOBS = 2_000
FEW_NAMED_JOBS = 20_000  # more, because a search by time must read the row of each job for its name
FIRST_CHUNK, MAX_CHUNK = 100, 10_000  # runs whose jobs are read in one query
# Conditions of the partial indexes runs_succeeded, runs_unusual, runs_pending, runs_queued and runs_leased.
_INDEXED: dict[str, str] = {
    RunStatus.SUCCEEDED: SUCCEEDED_SQL,
    **dict.fromkeys((RunStatus.FAILED, RunStatus.CANCELLED, RunStatus.SKIPPED), UNUSUAL_SQL),
    **dict.fromkeys((RunStatus.SCHEDULED, RunStatus.WAITING), PENDING_SQL),
    RunStatus.QUEUED: "status = 'queued'",
    RunStatus.RUNNING: "status = 'running'",
}
Columns = Callable[[Any], list[Any]]  # returns the columns to select from `runs` or a subquery of it


def newest(
    shards: ShardMap, job_filter: JobFilter, run_filter: RunFilter, after: RunKey | None, limit: int
) -> tuple[list[Run], list[MissingShard]]:
    """Return at most `limit` runs older than `after` from all databases, latest scheduled time first."""

    def columns(table: Any) -> list[Any]:
        run_columns = [table.c[column.name] for column in reading.columns()]
        return [*run_columns, jobs.c.name.label("job_name"), jobs.c.jitter_us]

    def read(conn: Connection, partitions: list[int] | None) -> list[Run]:
        return reading.assembled(
            conn, rows(conn, job_filter, run_filter, columns, limit, partitions=partitions, after=after)
        )

    return newest_first(shards, read, lambda run: (run.key.scheduled_at, run.key.job_id), limit)


def rows(
    conn: Connection,
    job_filter: JobFilter,
    run_filter: RunFilter,
    columns: Columns,
    limit: int,
    *,
    partitions: list[int] | None = None,
    after: RunKey | None = None,
) -> list[Any]:
    """Return at most `limit` runs older than `after`, latest scheduled time first.

    An exact name also finds the runs of deleted jobs; only the unfinished ones if a job has the name again.
    `partitions`: partitions of this database to read; None: all.
    """
    job_criteria = job_conditions(conn, job_filter, partitions)
    run_criteria = reading.conditions(run_filter)
    if after is not None:
        run_criteria.append(_is_before(after.scheduled_at, after.job_id))
        end = after.scheduled_at + _MICROSECOND
        run_filter = replace(run_filter, before=min(run_filter.before or end, end))
    job_keys = None
    statuses = run_filter.statuses or tuple(RunStatus)
    # Without a start, reading by job would read the whole history of each.
    if run_filter.start is not None or job_filter.name is not None or RunStatus.SUCCEEDED in statuses:
        job_keys = few_jobs(conn, job_criteria, FEW_JOBS if job_filter.name is None else FEW_NAMED_JOBS)
    read_by_index(conn)
    if job_keys is None:

        def read(days: Days) -> list[Any]:
            criteria = [*run_criteria, days.clause(runs.c.scheduled_at)]
            return _by_time(conn, job_criteria, criteria, statuses, columns, limit)

        return list(islice(reading.scan_matching(conn, run_filter, lambda _: [], read), limit))
    matches = _by_job(conn, job_keys, run_filter, run_criteria, columns, limit)
    deleted = deleted_ids(conn, job_filter)
    if deleted and (partitions is None or partition_of(deleted[0]) in partitions):
        if run_filter.is_unresolved or conn.scalar(select(jobs.c.job_id).where(*job_criteria)):
            run_criteria.append(runs.c.finished_at.is_(None))
            statuses = tuple(sorted(LIVE.intersection(statuses)))
            run_filter = replace(run_filter, statuses=statuses)
        matches += (
            _by_job(conn, _key_table(deleted), run_filter, run_criteria, columns, limit) if statuses else []
        )
        matches.sort(key=lambda row: (row.scheduled_at, row.job_id), reverse=True)
    return matches[:limit]


def _by_time(
    conn: Connection,
    job_criteria: list[Any],
    run_criteria: list[Any],
    statuses: Sequence[str],
    columns: Columns,
    limit: int,
) -> list[Any]:
    """Return the newest `limit` runs that match.

    The newest runs of all teams are selected before the join with their jobs. Joining first would read the job of
    every run in the period.
    """
    indexes = sorted({_INDEXED[status] for status in statuses})
    matches: list[Any] = []
    before: list[Any] = []
    size = max(limit, FIRST_CHUNK)
    while len(matches) < limit:
        parts = [select(runs).where(text(index), *run_criteria, *before) for index in indexes]
        merged = union_all(*(part.order_by(*_latest_first(runs)).limit(size) for part in parts)).subquery()
        candidates = select(merged).order_by(*_latest_first(merged)).limit(size).subquery()
        joined = candidates.outerjoin(jobs, job_of(candidates, job_criteria))
        statement = select(*columns(candidates), jobs.c.job_id.is_not(None).label("matches"))
        chunk = conn.execute(statement.select_from(joined).order_by(*_latest_first(candidates))).all()
        matches += [row for row in chunk if row.matches]
        if len(chunk) < size:
            break
        before = [_is_before(chunk[-1].scheduled_at, chunk[-1].job_id)]
        size = min(4 * size, MAX_CHUNK)
    return matches[:limit]


def job_of(run: Any, job_criteria: Sequence[Any]) -> Any:
    """Return the condition that joins a run with its job, if that job matches. Index: jobs_pkey.

    IS TRUE keeps the criteria from the indexes. The planner expects one job for a team that has no statistics yet,
    and would read all jobs of that team for each run.
    """
    return and_(same_key(jobs, run), and_(*job_criteria).is_(True))


def _is_before(at: datetime, job_id: UUID) -> Any:
    return and_(runs.c.scheduled_at <= at, or_(runs.c.scheduled_at < at, runs.c.job_id < job_id))


def read_by_index(conn: Connection) -> None:
    """Plan the statements of this transaction for few rows.

    The planner misjudges the number of runs per job, and would read whole tables or start parallel workers.
    """
    settings = {
        "enable_hashjoin": "off",
        "enable_mergejoin": "off",
        "max_parallel_workers_per_gather": "0",
    }
    conn.execute(text(settings_sql(settings, local=True)))


def job_conditions(conn: Connection, job_filter: JobFilter, partitions: list[int] | None) -> list[Any]:
    """Return the conditions on jobs. A name without `*` also determines the partition, which enables an index."""
    criteria = search_conditions(conn, job_filter)
    if job_filter.name is not None and "*" not in job_filter.name:
        partition = partition_of_name(job_filter.namespace, job_filter.name)
        criteria += [jobs.c.partition_id == partition, jobs.c.name == job_filter.name]
    if partitions is not None:
        criteria.append(jobs.c.partition_id.in_(partitions))
    return criteria


# Index: jobs_team, jobs_filters or jobs_search. Cost: `most` entries; for rare labels, all jobs of the team.
def few_jobs(conn: Connection, job_criteria: list[Any], most: int) -> Any | None:
    """Return the keys of the matching jobs as a table; None if there are more than `most`."""
    job_ids = conn.scalars(select(jobs.c.job_id).where(*job_criteria).limit(most + 1)).all()
    return None if len(job_ids) > most else _key_table(job_ids)


def _key_table(job_ids: Sequence[UUID]) -> Any:
    keys = func.unnest(
        cast(literal(array([partition_of(job_id) for job_id in job_ids])), ARRAY(SmallInteger)),
        cast(literal(array(job_ids)), ARRAY(Uuid)),
    )
    return keys.table_valued("partition_id", "job_id").render_derived()


def _by_job(
    conn: Connection,
    job_keys: Any,
    run_filter: RunFilter,
    run_criteria: list[Any],
    columns: Columns,
    limit: int,
) -> list[Any]:
    """Return the newest `limit` runs of these jobs that match `run_criteria`; `run_filter` selects the days."""

    def read(days: Days) -> Iterable[Any]:
        return conn.execute(_newest_of_jobs(job_keys, days, run_criteria, columns, limit))

    matches = reading.scan_matching(conn, run_filter, lambda table: [same_key(table, job_keys)], read)
    return list(islice(matches, limit))


def _newest_of_jobs(job_keys: Any, days: Days, run_criteria: list[Any], columns: Columns, limit: int) -> Any:
    on_days = select(runs).where(days.clause(runs.c.scheduled_at))
    of_job = on_days.where(same_key(runs, job_keys), *run_criteria)
    job_runs = of_job.order_by(runs.c.scheduled_at.desc()).limit(limit).lateral()
    all_runs = select(job_runs).select_from(job_keys.join(job_runs, true()))
    page = all_runs.order_by(*_latest_first(job_runs)).limit(limit).subquery()
    if limit <= FIRST_CHUNK:  # read these few again by key, so that the search needs only the index
        run = on_days.where(same_key(runs, page, "scheduled_at")).limit(1).lateral()
        page = select(run).select_from(page.join(run, true())).subquery()
    with_jobs = page.outerjoin(jobs, same_key(jobs, page))
    return select(*columns(page)).select_from(with_jobs).order_by(*_latest_first(page))


def same_key(left: Any, right: Any, *more: str) -> Any:
    """Return the condition that two rows are of the same job, and equal in the columns `more`."""
    return and_(*(left.c[name] == right.c[name] for name in ("partition_id", "job_id", *more)))


def _latest_first(table: Any) -> tuple[Any, Any]:
    return table.c.scheduled_at.desc(), table.c.job_id.desc()
