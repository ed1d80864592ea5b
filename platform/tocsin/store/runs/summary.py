"""Runs of a team, grouped by cause, reason, job, status, or the hour or day of their scheduled time.

At most MAX_COUNTED_RUNS runs of each database are counted, so a group's count can be a lower bound. Only their keys
and grouping fields are read; names and errors are looked up for the few runs that represent a group. The filter
determines the index:

- Unresolved failures are in a separate table: `dead_runs_pkey` for a few jobs, otherwise `dead_runs_newest`.
- Queued and waiting runs are read from `live_runs`, by partial indexes: `runs_queued`, `runs_limited`,
  `gate_queue_order`. Blocked runs are in `upstream_waits`.
- All other filters read the newest runs through `recent`.

Weakness: for a team with many jobs and few failures, the unresolved failures of all teams are read.
"""

from __future__ import annotations

import heapq
from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass, replace
from datetime import UTC, date, datetime, tzinfo
from functools import cache, partial
from typing import Any, Literal, get_args
from uuid import UUID

from sqlalchemy import Connection, func, null, select, true, union_all

from tocsin.clock import to_micros
from tocsin.ids import RunKey
from tocsin.model.status import RunStatus
from tocsin.model.tasks.task_kinds import WORKFLOW
from tocsin.store.concurrency import queue
from tocsin.store.jobs.listing import JobFilter
from tocsin.store.runs import reading, recent
from tocsin.store.runs.causes import cause_of
from tocsin.store.runs.listed_days import day_groups, read_each
from tocsin.store.runs.reading import RunFilter
from tocsin.store.runs.recent import Columns, same_key
from tocsin.store.schema.tables import dead_runs, gate_queue, jobs, live_runs, runs, upstream_waits
from tocsin.store.shards import ShardMap
from tocsin.store.shards.arrays import key_arguments
from tocsin.store.shards.day_ranges import Days, read_in_groups
from tocsin.store.shards.merged_lists import MissingShard, newest_first
from tocsin.store.shards.transactions import driver

MAX_COUNTED_RUNS = 10_000  # runs counted per database
MAX_GROUPS = 500
MAX_NAMED_JOBS = 20  # named in each group
ERROR = 500  # characters; longer errors are truncated
_QUARTER = 900  # seconds; the offsets of all time zones are multiples of it
# Statuses of runs that are due, but wait for a worker, a permit or an earlier run.
HELD = frozenset({RunStatus.QUEUED, RunStatus.WAITING})
Part = Literal["reason", "job", "status", "hour", "day", "cause"]
# Scheduled time, job ID, and whether it is a workflow. An integer is compared much faster than a UUID.
_Run = tuple[datetime, int, bool]
# In the order of Part.
_Fields = tuple[str | None, int | None, str | None, datetime | None, date | None, str | None]

# Index: jobs_pkey, runs_pkey. Cost: two probes per key.
_NAMES_AND_ERRORS = f"""
SELECT (SELECT name FROM jobs j WHERE j.partition_id = k.partition_id AND j.job_id = k.job_id),
       (SELECT left(error, {ERROR}) FROM runs r
        WHERE r.partition_id = k.partition_id AND r.job_id = k.job_id AND r.scheduled_at = k.scheduled_at
          AND ON_DAYS(r.scheduled_at))
FROM unnest(%(partitions)s::int2[], %(jobs)s::uuid[], %(scheduled_times)s::timestamptz[]) WITH ORDINALITY
     AS k (partition_id, job_id, scheduled_at, n)
ORDER BY k.n
"""


@dataclass(slots=True, kw_only=True)
class JobRuns:
    """Runs of one job within a group."""

    count: int
    newest: RunKey
    name: str = ""


@dataclass(slots=True, kw_only=True)
class Group:
    """Runs with the same values of the grouping fields; the other fields are None."""

    reason: str | None
    status: str | None
    hour: datetime | None
    day: date | None  # in the requested time zone
    cause: str | None
    workflows: int  # among the runs
    count: int
    job_count: int
    top_jobs: list[JobRuns]  # those with the most runs
    oldest: RunKey
    newest: RunKey
    error: str | None = None  # of the newest run

    def add(self, other: Group) -> None:
        """Add the group with the same fields from another database."""
        self.count += other.count
        self.job_count += other.job_count
        self.workflows += other.workflows
        self.top_jobs = heapq.nlargest(MAX_NAMED_JOBS, self.top_jobs + other.top_jobs, key=_rank)
        if other.oldest.scheduled_us < self.oldest.scheduled_us:
            self.oldest = other.oldest
        if other.newest.scheduled_us > self.newest.scheduled_us:
            self.newest = other.newest
            self.error = other.error


@dataclass(frozen=True, slots=True, kw_only=True)
class RunGroups:
    """Largest groups of runs. `count` includes the other groups. `complete`: whether every run was counted."""

    groups: list[Group]
    count: int
    complete: bool
    missing: list[MissingShard]


def grouped(
    shards: ShardMap,
    job_filter: JobFilter,
    run_filter: RunFilter,
    by: Collection[Part],
    zone: tzinfo,
    *,
    most: int,
) -> RunGroups:
    """Group and count the runs that match both filters, at most `most` in each database."""

    def read(conn: Connection, partitions: list[int] | None) -> list[tuple[int, dict[_Fields, Group]]]:
        recent.read_by_index(conn)
        columns = partial(_columns, by_cause="cause" in by)
        rows = _select_rows(conn, job_filter, run_filter, columns, most + 1, partitions)
        members = list(_by_fields(rows[:most], by, zone).items())
        if "job" in by:  # other databases cannot add to these groups
            members = heapq.nlargest(MAX_GROUPS, members, key=lambda item: (len(item[1]), max(item[1])))
        groups = {fields: _group(fields, group_runs) for fields, group_runs in members}
        _add_names_and_errors(conn, groups.values())
        return [(len(rows), groups)]

    pages, missing = newest_first(shards, read, lambda _: 0, len(shards.shards))
    groups: dict[_Fields, Group] = {}
    for _, page in pages:
        for fields, group in page.items():
            if fields in groups:
                groups[fields].add(group)
            else:
                groups[fields] = group
    return RunGroups(
        groups=heapq.nlargest(MAX_GROUPS, groups.values(), key=_rank),
        count=sum(min(count, most) for count, _ in pages),
        complete=all(count <= most for count, _ in pages),
        missing=missing,
    )


def _rank(group: Group | JobRuns) -> tuple[int, int, UUID]:
    return group.count, group.newest.scheduled_us, group.newest.job_id


def _by_fields(rows: Iterable[Any], by: Collection[Part], zone: tzinfo) -> dict[_Fields, list[_Run]]:
    """Sort rows with the columns of `_columns` into groups. A page groups thousands, so this loop must be fast."""
    by_reason, by_job, by_status, by_hour, by_day, _ = (part in by for part in get_args(Part))

    @cache
    def period(quarter: float) -> tuple[datetime | None, date | None]:
        local = datetime.fromtimestamp(quarter * _QUARTER, zone)
        return local.replace(minute=0).astimezone(UTC) if by_hour else None, local.date() if by_day else None

    members: dict[_Fields, list[_Run]] = defaultdict(list)
    for job_id, at, status, reason, kind, cause, *_ in rows:
        hour, day = period(at.timestamp() // _QUARTER) if by_hour or by_day else (None, None)
        job = job_id.int
        fields = (
            reason if by_reason else None,
            job if by_job else None,
            status if by_status else None,
            hour,
            day,
            cause,
        )
        members[fields].append((at, job, kind == WORKFLOW))
    return members


def _group(fields: _Fields, members: Sequence[_Run]) -> Group:
    reason, _, status, hour, day, cause = fields
    in_order = sorted(members)
    latest = {job: at for at, job, _ in in_order}
    counts = Counter([job for _, job, _ in reversed(in_order)])  # of equal counts, the first one ranks higher
    return Group(
        reason=reason,
        status=status,
        hour=hour,
        day=day,
        cause=cause,
        workflows=sum(is_workflow for *_, is_workflow in members),
        count=len(members),
        job_count=len(counts),
        top_jobs=[
            JobRuns(count=count, newest=_key(latest[job], job))
            for job, count in counts.most_common(MAX_NAMED_JOBS)
        ],
        oldest=_key(*in_order[0][:2]),
        newest=_key(*in_order[-1][:2]),
    )


def _key(at: datetime, job: int) -> RunKey:
    return RunKey(UUID(int=job), to_micros(at))


def _add_names_and_errors(conn: Connection, groups: Collection[Group]) -> None:
    top_jobs = [job for group in groups for job in group.top_jobs]
    keys = list({group.newest for group in groups} | {job.newest for job in top_jobs})

    def read(part: Sequence[RunKey]) -> Iterable[tuple[RunKey, Any]]:
        statement = Days.of_keys(part).bind(_NAMES_AND_ERRORS)
        return zip(part, driver(conn).execute(statement, key_arguments(part)).fetchall(), strict=True)

    rows = dict(read_in_groups(driver(conn), keys, lambda key: key, read))
    for group in groups:
        _, group.error = rows[group.newest]
    for job in top_jobs:
        job.name, _ = rows[job.newest]


def _select_rows(
    conn: Connection,
    job_filter: JobFilter,
    run_filter: RunFilter,
    columns: Columns,
    limit: int,
    partitions: list[int] | None,
) -> Sequence[Any]:
    if run_filter.is_unresolved:
        job_criteria = recent.job_conditions(conn, job_filter, partitions)
        run_criteria = reading.conditions(replace(run_filter, is_unresolved=False))
        few_jobs = recent.few_jobs(conn, job_criteria, recent.FEW_JOBS)
        of_jobs = [] if few_jobs is None else [same_key(dead_runs, few_jobs)]
        in_span = Days.between(run_filter.start, run_filter.before).clause(dead_runs.c.scheduled_at)

        def read(days: Days) -> Iterable[Any]:
            return conn.execute(_unresolved(days, job_criteria, run_criteria, few_jobs, columns).limit(limit))

        failures = read_each(conn, day_groups(conn, dead_runs, in_span, *of_jobs), read)
        return sorted(failures, key=lambda row: row.failed_at, reverse=True)[:limit]
    if run_filter.is_held or (run_filter.statuses and HELD.issuperset(run_filter.statuses)):
        job_criteria = recent.job_conditions(conn, job_filter, partitions)
        criteria = [*job_criteria, *reading.conditions(run_filter, live_runs)]
        return conn.execute(select_held(conn, job_filter.namespace, criteria, columns, limit)).all()
    return recent.rows(conn, job_filter, run_filter, columns, limit, partitions=partitions)


def _unresolved(
    days: Days, job_criteria: list[Any], run_criteria: list[Any], few_jobs: Any | None, columns: Columns
) -> Any:
    """Return the query for failed runs that were neither redriven nor discarded, latest failure first.

    Each run is read by its whole key. With a plain join, the planner reads all runs of each job.
    """
    if few_jobs is None:
        job = (
            select(jobs.c.job_id).where(jobs.c.job_id == dead_runs.c.job_id, *job_criteria).limit(1).lateral()
        )
        failures = select(dead_runs).join(job, true())
    else:
        failures = select(dead_runs).join(few_jobs, same_key(dead_runs, few_jobs))
    on_days = failures.where(days.clause(dead_runs.c.scheduled_at))
    latest = on_days.order_by(dead_runs.c.failed_at.desc()).subquery()
    same_run = (same_key(latest, runs, "scheduled_at"), days.clause(runs.c.scheduled_at))
    run = select(runs).where(*same_run, *run_criteria).limit(1).lateral("run")
    return select(*columns(run), latest.c.failed_at).select_from(latest.join(run, true()))


def delayed_by_team(conn: Connection, partitions: list[int] | None, before: datetime) -> Counter[str]:
    """Count the runs that were due before a time and still wait, at most MAX_COUNTED_RUNS of all teams together."""
    recent.read_by_index(conn)
    run = live_runs.c
    # A retry, an activity or a woken workflow has an old scheduled time, and a node of 0.6.0 renews `fired_at`.
    is_unbegun = run.started_at.is_(None) & (run.task_kind != WORKFLOW) & (run.created_at < before)
    criteria = [
        jobs.c.deleted_at.is_(None),
        true() if partitions is None else run.partition_id.in_(partitions),
        (run.status != RunStatus.QUEUED) | (run.fired_at < before) | is_unbegun,
        *reading.conditions(RunFilter(before=before, is_held=True), live_runs),
    ]
    held = select_held(conn, None, criteria, lambda _: [jobs.c.namespace], MAX_COUNTED_RUNS).subquery()
    counts = conn.execute(select(held.c.namespace, func.count().label("runs")).group_by(held.c.namespace))
    return Counter({row.namespace: row.runs for row in counts})


def select_held(
    conn: Connection, namespace: str | None, criteria: list[Any], columns: Columns, limit: int
) -> Any:
    """Return the query for runs that wait for a worker, an earlier run of their job, a limit or an upstream job."""
    prefix = f"{namespace}/" if namespace else ""
    limit_keys = [key for key in queue.limit_keys(driver(conn)) if key.startswith(prefix)]
    of_team = [upstream_waits.c.namespace == namespace] if namespace else []

    def listed_in(table: Any) -> Any:
        return table.join(live_runs, same_key(table, live_runs, "scheduled_at"))

    status = live_runs.c.status
    reason = live_runs.c.reason
    sources = (
        (live_runs, [status == "queued"]),
        (live_runs, [live_runs.c.limited, status == "waiting", reason.is_distinct_from("limit")]),
        (listed_in(gate_queue), [gate_queue.c.gate.in_(limit_keys)]),
        (listed_in(upstream_waits), [*of_team, reason == "upstream"]),
    )
    parts = (
        select(*columns(live_runs))
        .select_from(source.join(jobs, same_key(live_runs, jobs)))
        .where(*held, *criteria)
        for source, held in sources
    )
    return union_all(*(select(part.limit(limit).subquery()) for part in parts)).limit(limit)


def _columns(table: Any, *, by_cause: bool) -> list[Any]:
    cause = (cause_of(table) if by_cause else null()).label("cause")
    return [table.c.job_id, table.c.scheduled_at, table.c.status, table.c.reason, table.c.task_kind, cause]
