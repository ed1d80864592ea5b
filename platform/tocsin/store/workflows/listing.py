"""List workflows across shards, newest first: top-level workflows with their newest run, and child workflows.

Live, stuck, failed and cancelled workflows are read through the index runs_workflows. It also finds the live runs of
a job that has newer ones; their ID is their run ID. Failed and cancelled children of a run that was repaired or
started over are listed only by their parent.

A statement reads only a few days, so it selects *candidates*, which `_confirmed` then compares with other days.

Weaknesses: another filter that matches few workflows of a large team reads many rows. A workflow of any day may have
started a child or been redriven a moment ago, so a list that includes ended workflows probes an index of each day.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import datetime
from typing import Any
from uuid import UUID

from sqlalchemy import (
    Boolean,
    ColumnElement,
    Connection,
    SmallInteger,
    Text,
    Uuid,
    and_,
    any_,
    bindparam,
    case,
    cast,
    exists,
    func,
    literal,
    literal_column,
    null,
    or_,
    select,
    text,
    true,
    tuple_,
    union_all,
)
from sqlalchemy.dialects.postgresql import ARRAY, JSONB

from tocsin import clock
from tocsin.clock import to_micros
from tocsin.ids import PARTITIONS, RunKey, partition_of
from tocsin.model.status import LIVE, RunStatus
from tocsin.store.runs.recent import MAX_CHUNK, read_by_index
from tocsin.store.schema.tables import (
    WORKFLOW_STATE_SQL,
    Instant,
    jobs,
    live_runs,
    runs,
    workflow_inbox,
    workflow_jobs,
)
from tocsin.store.shards import ShardMap, spares, transactions
from tocsin.store.shards.day_ranges import CHILDREN_SPAN, Days, read_in_groups, scan
from tocsin.store.shards.transactions import driver
from tocsin.store.workflows import lookup, starting, waits

FEW_JOBS = 2_000
VERY_FEW_JOBS = 100
SCANNED_JOBS = 20_000  # most workflows of a team whose IDs are searched without an index
SCAN_FACTOR = 2  # runs that a count reads for each workflow that it may count
# Values of WORKFLOW_STATE_SQL. Those of ended workflows are their statuses.
_LIVE_STATES = ("live", "troubled")
_UNSUCCESSFUL = (RunStatus.CANCELLED.value, RunStatus.FAILED.value)
_PARTITIONS: ColumnElement[Any] = literal_column(f"ARRAY(SELECT generate_series(0, {PARTITIONS - 1})::int2)")
_ORDER = (text("begun_at DESC"), text("job_id DESC"), text("scheduled_at DESC"))
# Index: runs_queued, one probe for each partition that has queued runs.
_BUSY_PARTITIONS = """WITH RECURSIVE busy (part) AS (
    SELECT -1
    UNION ALL
    SELECT (SELECT partition_id::int4 FROM live_runs r WHERE status = 'queued' AND partition_id > b.part
            ORDER BY r.partition_id LIMIT 1)
    FROM busy b WHERE b.part IS NOT NULL
) SELECT part FROM busy WHERE part >= 0"""
_NO_LABELS = text("'{}'::jsonb")
# Literals, not parameters: only with them does Postgres use the partial index `runs_children`.
_WORKFLOW: ColumnElement[str] = literal_column("'workflow'")
Position = tuple[datetime, UUID, datetime]  # begun_at, job_id, scheduled_at
_RUN = ("scheduled_at", "status", "reason", "error", "started_at", "finished_at")
_LISTED = (*_RUN, "partition_id", "job_id", "created_at", "origin", "own", "labels")
# A candidate is outdated if the job in its column `later_job` has a later run, on a day that was not read.
_NO_JOB = cast(null(), Uuid)
# Whether the workflow that has awaited a failed or cancelled child, also through other children, was repaired or
# started over. In turn: a redrive, which keeps the run; the reset of a detached child (`resets`); a newer run of the
# job after a resolved failure. That run is not searched by `rerun_of`, which has no index.
# Index: runs_pkey, dead_runs_pkey. Cost: a look-up for each ancestor, and three more. With EXISTS instead
# of the order, the planner reads the whole day if one workflow has most of its runs.
_REPAIR = """
WITH RECURSIVE line AS (
    SELECT {child}.job_id, {child}.scheduled_at, {child}.own -> 'of' AS parent
    WHERE {child}.origin = 'workflow' AND {child}.status IN ('failed', 'cancelled')
    UNION ALL
    SELECT r.* FROM line l, LATERAL (
        SELECT job_id, scheduled_at, own -> 'of' FROM runs x WHERE partition_id = {child}.partition_id
          AND job_id = (l.parent ->> 'job')::uuid AND scheduled_at = (l.parent ->> 'at')::timestamptz
          AND ON_DAYS(scheduled_at) LIMIT 1) r
)
SELECT CASE
    WHEN top.past_attempts IS NOT NULL AND {child}.created_at < coalesce(top.started_at, 'infinity') THEN true
    ELSE (
        SELECT top.own IS NULL OR own #>> '{task,workflow,runId}' = 'run_' || replace(top.job_id::text, '-', '')
            || lpad(to_hex((extract(epoch FROM top.scheduled_at) * 1000000)::int8), 14, '0')
        FROM runs x WHERE partition_id = top.partition_id AND job_id = top.later_job
          AND scheduled_at > top.scheduled_at AND ON_DAYS(scheduled_at)
        ORDER BY scheduled_at DESC LIMIT 1) END AS is_superseded, top.later_job
FROM line l, LATERAL (
    SELECT *, CASE WHEN own IS NOT NULL THEN own_job_id(partition_id, job_id, scheduled_at)
        WHEN status IN ('failed', 'cancelled') AND NOT EXISTS (
            SELECT FROM dead_runs WHERE partition_id = x.partition_id AND job_id = x.job_id
              AND scheduled_at = x.scheduled_at OFFSET 0) THEN job_id END AS later_job
    FROM runs x WHERE partition_id = {child}.partition_id AND job_id = l.job_id AND scheduled_at = l.scheduled_at
      AND ON_DAYS(scheduled_at) LIMIT 1) top
WHERE l.parent IS NULL"""
# Index: runs_children, runs_workflows. These are much faster to plan than the statements that they may save.
_NEWEST_CHILD = """
SELECT created_at FROM runs WHERE task_kind = 'workflow' AND origin = 'workflow' AND ON_DAYS(scheduled_at)
  AND created_at <= coalesce(%(before)s::timestamptz, 'infinity') ORDER BY created_at DESC LIMIT 1
"""
_NEWEST_OF_STATES = f"""
SELECT r.created_at FROM unnest(%(states)s::text[]) AS s (state), LATERAL (
    SELECT created_at FROM runs WHERE {WORKFLOW_STATE_SQL} = s.state AND ON_DAYS(scheduled_at)
      AND created_at <= coalesce(%(before)s::timestamptz, 'infinity') ORDER BY created_at DESC LIMIT 1) r
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class WorkflowFilter:
    """Filter for workflows; all conditions must hold. `start` and `end` limit the start of the newest run."""

    namespace: str
    workflow: str | None = None  # the name of its function
    statuses: tuple[str, ...] = ()
    labels: dict[str, str] = field(default_factory=dict)
    start: datetime | None = None
    end: datetime | None = None
    parent: str | None = None  # ID of the parent workflow
    search: str | None = None  # part of the ID of the top-level workflow, in any case
    is_stuck: bool = False
    job_ids: Sequence[UUID] | None = None  # set by `_with_few_jobs`
    served: waits.ServedQueues = None  # set by `page` and `count`

    @property
    def reads_by_key(self) -> bool:
        """Whether so few jobs can match that their runs are read by the primary key."""
        return self.job_ids is not None and len(self.job_ids) <= VERY_FEW_JOBS

    @property
    def is_indexed(self) -> bool:
        """Whether runs_workflows has all runs that can match."""
        return self.is_stuck or (bool(self.statuses) and LIVE.union(_UNSUCCESSFUL).issuperset(self.statuses))

    @property
    def unsuccessful(self) -> list[str]:
        """Requested statuses of workflows that have failed or were cancelled."""
        return [] if self.is_stuck else [status for status in _UNSUCCESSFUL if status in self.statuses]


@dataclass(frozen=True, slots=True)
class ListedWorkflow:
    """Workflow in the list. The ID of a child whose parent is unknown is its run ID."""

    workflow_id: str
    parent_id: str | None
    row: Any
    is_current: bool = False  # whether the name of its job selects this run
    wait: waits.Wait | None = None  # of a live workflow

    @property
    def key(self) -> RunKey:
        """Return the key of its run."""
        return _key(self.row)

    @property
    def position(self) -> Position:
        """Return the position in the order of the list."""
        return _position(self.row)


def page(
    shards: ShardMap, conditions: WorkflowFilter, before: Position | None, limit: int
) -> list[ListedWorkflow]:
    """Return at most `limit` workflows after the position `before`. Raises NotFoundError for an unknown parent.

    Indexes: runs_workflows, or workflow_jobs_newest and runs_children, backwards. Cost: one statement a shard that
    reads `limit` rows of each, a `scan` of the older days unless only live workflows can match, and statements for
    the IDs and waits of the page. With a parent: one shard, its runs.
    """
    conditions = replace(conditions, served=waits.served_queues(shards))

    def read(conn: Connection) -> list[ListedWorkflow]:
        if conditions.parent is None:
            rows = _rows(conn, _with_few_jobs(conn, conditions), before, limit)
        else:
            parent = lookup.run_of(conn, conditions.parent, conditions.namespace)
            rows = conn.execute(_children_of(parent, conditions, before).limit(limit)).all()
        workflows = _named(conn, rows)
        live = waits.of(conn, [item.key for item in workflows if item.row.status in LIVE], conditions.served)
        return [replace(item, wait=live.get(item.key)) for item in workflows]

    if conditions.parent is not None:
        partition = lookup.partition_of(conditions.parent, conditions.namespace)
        return transactions.at(shards, partition, lambda conn, _: read(conn))
    workflows: dict[RunKey | UUID, ListedWorkflow] = {}
    for shard in spares.without_empty(shards):
        for item in transactions.run(shard, read):  # a workflow that is being moved is in two shards
            workflows[item.row.job_id if item.is_current else item.key] = item
    return sorted(workflows.values(), key=lambda item: item.position, reverse=True)[:limit]


def count(shards: ShardMap, conditions: WorkflowFilter, limit: int) -> dict[str, tuple[int, bool]]:
    """Return the numbers of running, stuck, failed and cancelled workflows up to `limit`, and whether each is all.

    Index: runs_workflows. Cost: reads at most SCAN_FACTOR times `limit` workflows of each state in each shard, and
    the runs of `_stuck_keys`. Failed and cancelled ones are searched with a `scan`.
    """
    conditions = replace(conditions, served=waits.served_queues(shards))

    def read(conn: Connection) -> list[tuple[str, int, bool]]:
        narrowed, counts, most = _with_few_jobs(conn, conditions), [], limit * SCAN_FACTOR
        running = replace(narrowed, statuses=tuple(sorted(LIVE)), is_stuck=False)
        stuck = replace(narrowed, statuses=(), is_stuck=True)
        for state, counted in (("running", running), ("stuck", stuck)):
            for part in _live_parts(counted, None, most):
                size, certain, _ = _count_part(conn, part, counted, None, limit + 1)
                counts.append((state, certain, size < most))
        counts += _count_unsuccessful(conn, replace(narrowed, is_stuck=False), limit)
        return [*counts, ("stuck", 0, _reads_all_queued_runs(conn))]

    totals = dict.fromkeys(("running", "stuck", "failed", "cancelled"), (0, True))
    for shard in spares.without_empty(shards):
        for state, number, is_complete in transactions.run(shard, read):
            total = totals[state][0] + number
            totals[state] = min(total, limit), totals[state][1] and is_complete and total <= limit
    return totals


def _count_unsuccessful(
    conn: Connection, conditions: WorkflowFilter, limit: int
) -> list[tuple[str, int, bool]]:
    """Return the numbers of failed and cancelled workflows, and whether each is all."""
    unread = dict.fromkeys(_UNSUCCESSFUL, limit * SCAN_FACTOR)  # runs that may still be read
    numbers = dict.fromkeys(_UNSUCCESSFUL, 0)
    candidates: list[Any] = []

    def read(days: Days) -> list[tuple[str, int, int, Sequence[Any]]]:
        states = [state for state, size in unread.items() if size]
        if not _is_recent(days) and _newest_creation(conn, days, states, None) is None:
            return []
        counts = []
        for state in states:
            counted = replace(conditions, statuses=(state,))
            part = _of_state(runs, state, counted, None, unread[state], days.clause(runs.c.scheduled_at))
            counts.append((state, *_count_part(conn, part, counted, days, limit + 1)))
        return counts

    for state, size, certain, rows in scan(driver(conn), read):
        unread[state] -= size
        numbers[state] += certain
        candidates += rows
        if not any(unread.values()):
            break
    for row in _confirmed(conn, conditions, candidates):
        numbers[row.status] += 1
    return [(state, numbers[state], unread[state] > 0) for state in _UNSUCCESSFUL]


def _count_part(
    conn: Connection, part: Any, conditions: WorkflowFilter, days: Days | None, limit: int
) -> tuple[int, int, Sequence[Any]]:
    """Return the number of runs in `part`, that of certain matches up to `limit`, and the other candidates."""
    listed = select(part).cte("listed").prefix_with("MATERIALIZED")
    size, matches = select(func.count()).select_from(listed), _of_runs(listed, conditions, days)
    if days is None or _is_recent(days):
        limited = matches.with_only_columns(literal_column("1")).limit(limit).subquery()
        totals = size, select(func.count()).select_from(limited)
        row = conn.execute(select(*(total.scalar_subquery() for total in totals))).one()
        return row[0], row[1], ()
    total = size.subquery()
    columns = matches.selected_columns["job_id", "scheduled_at", "status", "is_child", "later_job"]
    candidates = matches.with_only_columns(*columns).subquery()
    rows = conn.execute(select(total, candidates).select_from(total.outerjoin(candidates, true()))).all()
    return rows[0][0], 0, [row for row in rows if row.job_id is not None]


def _with_few_jobs(conn: Connection, conditions: WorkflowFilter) -> WorkflowFilter:
    """Add the jobs that can match if they are few, so that the rows of other jobs are skipped without a look-up.

    Index: jobs_filters or jobs_search; jobs_deleted_name for the hidden jobs of activities and children.
    """
    read_by_index(conn)
    of_team = select(jobs.c.job_id).where(
        jobs.c.namespace == conditions.namespace, jobs.c.task_kind == _WORKFLOW
    )
    # `paused` comes before the kind in jobs_filters: without it, the entries of all jobs of the team are read.
    undeleted = of_team.where(jobs.c.deleted_at.is_(None), jobs.c.paused.in_((False, True)))
    search = _search(conditions, jobs)
    if (
        search
        and conn.scalar(undeleted.with_only_columns(jobs.c.paused).offset(SCANNED_JOBS).limit(1)) is None
    ):
        # Reading these names is faster than jobs_search, which has those of all jobs.
        names = undeleted.add_columns(jobs.c.name).cte().prefix_with("MATERIALIZED")
        undeleted = select(names.c.job_id).where(*_search(conditions, names))
    else:
        undeleted = undeleted.where(*search)
    job_ids = conn.scalars(undeleted.limit(FEW_JOBS + 1)).all()
    if len(job_ids) > FEW_JOBS:
        return conditions
    hidden = of_team.where(*search, jobs.c.deleted_at.is_not(None), jobs.c.partition_id == any_(_PARTITIONS))
    job_ids = [*job_ids, *conn.scalars(hidden.limit(FEW_JOBS + 1))]
    return conditions if len(job_ids) > FEW_JOBS else replace(conditions, job_ids=job_ids)


def _search(conditions: WorkflowFilter, job: Any) -> list[ColumnElement[bool]]:
    if conditions.search is None:
        return []
    return [job.c.name.ilike("%" + re.sub(r"([\\%_])", r"\\\1", conditions.search) + "%")]


def _among_jobs(conditions: WorkflowFilter, table: Any) -> list[ColumnElement[bool]]:
    """Return the test for `job_ids`: very few are read by their keys, more are a filter of the scan in order."""
    if conditions.job_ids is None:
        return []
    if conditions.reads_by_key:
        return [_by_keys(conditions.job_ids, table)]
    job_ids = literal(list(conditions.job_ids), ARRAY(Uuid))
    return [(table.c.job_id == any_(job_ids)).is_(True)]  # as an index condition it would scan once a job


def _by_keys(job_ids: Sequence[UUID], table: Any) -> ColumnElement[bool]:
    partitions = literal([partition_of(job_id) for job_id in job_ids], ARRAY(SmallInteger))
    keys = func.unnest(partitions, literal(list(job_ids), ARRAY(Uuid))).table_valued("part", "job")
    return tuple_(table.c.partition_id, table.c.job_id).in_(select(keys.render_derived()))


def _key(row: Any) -> RunKey:
    return RunKey(row.job_id, to_micros(row.scheduled_at))


def _position(row: Any) -> Position:
    return row.begun_at, row.job_id, row.scheduled_at or row.begun_at


def _is_recent(days: Days) -> bool:
    """Return whether these are the first days of a `scan`, after which no run exists."""
    return days.union(Days.between(clock.now(), None)) == days


def _rows(conn: Connection, conditions: WorkflowFilter, before: Position | None, limit: int) -> Sequence[Any]:
    """Return the rows of a page."""
    rows: list[Any] = []
    size = limit
    while True:
        candidates = _candidates(conn, conditions, before, size)
        rows += _confirmed(conn, conditions, candidates)
        if len(rows) >= limit or len(candidates) < size:
            return rows[:limit]
        before, size = _position(candidates[-1]), min(4 * size, MAX_CHUNK)


def _candidates(
    conn: Connection, conditions: WorkflowFilter, before: Position | None, limit: int
) -> list[Any]:
    """Return the first `limit` candidates of all days, in the order of the list."""
    live = [_of_runs(part, conditions, None).order_by(*_ORDER) for part in _live_parts(conditions, before)]
    if conditions.is_indexed and not conditions.unsuccessful:
        return _first_of(conn, conditions, live, limit)
    rows: list[Any] = []

    def read(days: Days) -> list[list[Any]]:
        states = conditions.unsuccessful if conditions.is_indexed else []
        if not _is_recent(days):
            newest = _newest_creation(conn, days, states, before)
            if newest is None or (len(rows) == limit and newest < rows[-1].begun_at):
                return []
        on_days = days.clause(runs.c.scheduled_at)
        parts = [
            _of_runs(_of_state(runs, state, conditions, before, None, on_days), conditions, days)
            for state in states
        ] or [_not_superseded(_children(conditions, before).where(on_days), conditions, runs, days)]
        parts = [part.order_by(*_ORDER) for part in parts]
        if _is_recent(days):
            parts += live if states else [_newest_runs(conditions, before, days).order_by(*_ORDER[:2])]
        return [_first_of(conn, conditions, parts, limit)]

    for batch in scan(driver(conn), read):
        rows = sorted(rows + batch, key=_position, reverse=True)[:limit]
    return rows


def _newest_creation(
    conn: Connection, days: Days, states: list[str], before: Position | None
) -> datetime | None:
    """Return when the newest workflow of these days and states was created; without states, the newest child."""
    statement = days.bind(_NEWEST_OF_STATES if states else _NEWEST_CHILD)
    rows = driver(conn).execute(statement.encode(), {"states": states, "before": before and before[0]})
    return max((created_at for (created_at,) in rows), default=None)


def _first_of(conn: Connection, conditions: WorkflowFilter, parts: Sequence[Any], limit: int) -> list[Any]:
    """Merge ordered statements. The planner has no statistics of runs_workflows, and would sort all runs."""
    first = [select(part.limit(limit).subquery()) for part in parts]
    statement = union_all(*first).order_by(*_ORDER).limit(limit)
    if conditions.reads_by_key or conditions.is_stuck or not conditions.statuses:
        return list(conn.execute(statement))
    conn.execute(text("SET LOCAL enable_sort = off"))
    rows = list(conn.execute(statement))
    conn.execute(text("SET LOCAL enable_sort = on"))
    return rows


def _confirmed(conn: Connection, conditions: WorkflowFilter, candidates: Sequence[Any]) -> list[Any]:
    """Omit the ended candidates that are outdated, and replace jobs without a recent run by their matching run."""
    outdated = _outdated(conn, [row for row in candidates if row.status not in LIVE])
    job_ids = [row.job_id for row in candidates if row.scheduled_at is None]
    keys = [
        RunKey(job_id, to_micros(at))
        for job_id, at in lookup.newest_times(conn, job_ids, conditions.start).items()
    ]

    def read(group: Sequence[RunKey]) -> Any:
        statement = _newest_runs(replace(conditions, job_ids=None), None, Days.of_keys(group))
        return conn.execute(statement.where(_by_keys([key.job_id for key in group], workflow_jobs)))

    older = {row.job_id: row for row in read_in_groups(driver(conn), keys, lambda key: key, read)}
    rows = (row if row.scheduled_at else older.get(row.job_id, row) for row in candidates)
    return [row for row in rows if row.scheduled_at and _key(row) not in outdated]


def _outdated(conn: Connection, candidates: Sequence[Any]) -> set[RunKey]:
    """Return the candidates whose `later_job` has a later run; for a child, one after all its siblings."""
    rows = [row for row in candidates if row.later_job is not None]
    newest = lookup.newest_times(conn, {row.later_job for row in rows})
    return {
        _key(row)
        for row in rows
        if newest.get(row.later_job, row.scheduled_at) > row.scheduled_at + CHILDREN_SPAN * row.is_child
    }


def _named(conn: Connection, rows: Sequence[Any]) -> list[ListedWorkflow]:
    """Add the workflow IDs; the ID of a workflow without a parent is the name of its job."""
    names = lookup.names_of_children(conn, [_key(row) for row in rows if row.is_child])
    outdated = _outdated(conn, [row for row in rows if row.status in LIVE])
    return [
        _child(row, names)
        if row.is_child or row.job_name is None or _key(row) in outdated
        else ListedWorkflow(row.job_name, None, row, is_current=True)
        for row in rows
    ]


def _child(row: Any, names: Mapping[RunKey, str]) -> ListedWorkflow:
    name = names.get(key := _key(row))
    return ListedWorkflow(name, name.rpartition("/")[0], row) if name else ListedWorkflow(str(key), None, row)


def _children_of(parent: RunKey, conditions: WorkflowFilter, before: Position | None) -> Any:
    children = _children(conditions, before).add_columns(_NO_JOB.label("later_job"))
    if conditions.is_stuck:
        key = tuple_(runs.c.partition_id, runs.c.job_id, runs.c.scheduled_at)
        children = children.where(key.in_(_stuck_keys(conditions)))
    return children.where(*lookup.of_parent(parent)).order_by(*_ORDER)


def _live_parts(conditions: WorkflowFilter, before: Position | None, limit: int | None = None) -> list[Any]:
    """Return subqueries of the newest `limit` live runs that may match; none if the filter is not indexed."""
    if conditions.is_stuck:
        return [_stuck_runs(conditions, before, limit)]
    if not conditions.is_indexed or LIVE.isdisjoint(conditions.statuses):
        return []
    return [_of_state(live_runs, state, conditions, before, limit) for state in _LIVE_STATES]


def _of_state(
    table: Any,
    state: str,
    conditions: WorkflowFilter,
    before: Position | None,
    limit: int | None,
    *clauses: Any,
) -> Any:
    """Return a subquery of the newest `limit` runs with a value of WORKFLOW_STATE_SQL."""
    position = table.c["created_at", "job_id", "scheduled_at"]
    later = [] if before is None else [tuple_(*before) > tuple_(*position)]
    # `IS TRUE` hides the index, which would be scanned once for each job.
    has_state = text(f"({WORKFLOW_STATE_SQL} = '{state}'){' IS TRUE' if conditions.reads_by_key else ''}")
    part = select(*table.c[_LISTED]).where(has_state, *later, *_among_jobs(conditions, table), *clauses)
    if state == "troubled":
        part = part.where(table.c.task_kind == _WORKFLOW)
    if limit is not None:
        part = part.order_by(*(column.desc() for column in position)).limit(limit)
    return part.subquery("of_state")


def _stuck_runs(conditions: WorkflowFilter, before: Position | None, limit: int | None) -> Any:
    """Return a subquery of stuck workflows. Their keys give the order, so only the runs of a page are read."""
    stuck, live = _stuck_keys(conditions).subquery(), live_runs.c
    later = [] if before is None else [tuple_(*before[:2]) > tuple_(stuck.c.at, stuck.c.job)]
    keys = select(stuck).where(*later).order_by(stuck.c.at.desc(), stuck.c.job.desc()).limit(limit).subquery()
    same = (live.partition_id == keys.c.part, live.job_id == keys.c.job, live.scheduled_at == keys.c.at)
    run = select(*live[_LISTED]).where(*same).limit(1).lateral()
    position = {"created_at": keys.c.at, "job_id": keys.c.job, "scheduled_at": keys.c.at}
    columns = (position.get(column.name, column).label(column.name) for column in run.c)
    return select(*columns).select_from(keys.join(run, true())).subquery()


def _stuck_keys(conditions: WorkflowFilter) -> Any:
    """Select the keys of the workflows that are not paused, and are stuck or have a stuck activity.

    Index: runs_workflows, runs_queued. Cost: reads all troubled runs of the shard, and its oldest queued runs.
    """
    troubled = _workflow_keys(live_runs).where(text(waits.IS_STUCK_SQL), *_among_jobs(conditions, live_runs))
    queued = _queued_runs()
    is_unserved = text(waits.is_unserved_sql(":served")).bindparams(
        bindparam("served", conditions.served, ARRAY(Text))
    )
    unserved = _workflow_keys(queued).where(is_unserved, *_among_jobs(conditions, queued))
    stuck, inbox = union_all(troubled, unserved).subquery(), workflow_inbox.c
    is_paused = exists().where(
        inbox.partition_id == stuck.c.part,
        inbox.job_id == stuck.c.job,
        inbox.scheduled_at == stuck.c.at,
        inbox.kind == "pause",
    )
    return select(stuck).where(~is_paused).distinct()


def _queued_runs() -> Any:
    """Return the oldest queued runs of the shard as a subquery with the name of their table."""
    columns = runs.c["partition_id", "job_id", "scheduled_at", "task_kind", "own"]
    return (
        text(waits.queued_runs_sql(_BUSY_PARTITIONS))
        .columns(**{c.name: c.type for c in columns})
        .subquery("runs")
    )


def _reads_all_queued_runs(conn: Connection) -> bool:
    """Return whether `_queued_runs` stays below its limits."""
    queued = _queued_runs()
    sizes = conn.scalars(select(func.count()).select_from(queued).group_by(queued.c.partition_id)).all()
    return sum(sizes) < waits.MAX_QUEUED_RUNS and max(sizes, default=0) < waits.MAX_QUEUED_RUNS_OF_PARTITION


def _workflow_keys(table: Any) -> Any:
    """Select the key of each run that is a workflow, and for an activity the key of its workflow."""
    is_workflow, workflow = table.c.task_kind == _WORKFLOW, table.c.own["of"]
    return select(
        table.c.partition_id.label("part"),
        case((is_workflow, table.c.job_id), else_=cast(workflow["job"].astext, Uuid)).label("job"),
        case((is_workflow, table.c.scheduled_at), else_=cast(workflow["at"].astext, Instant)).label("at"),
    )


def _of_runs(listed: Any, conditions: WorkflowFilter, days: Days | None) -> Any:
    """Select the workflows among live runs or, with their `days`, among ended ones: children and newest runs."""
    job, is_child = _job_of(listed), listed.c.origin == _WORKFLOW
    labels = job.c.labels.op("||")(func.coalesce(listed.c.labels, _NO_LABELS))
    name = func.coalesce(listed.c.own, job.c.definition, type_=JSONB)["task"]["workflow"]["name"].astext
    begun_at = case((is_child, listed.c.created_at), else_=listed.c.scheduled_at)
    statement = (
        select(
            listed.c.job_id,
            listed.c.created_at.label("begun_at"),
            _job_name(job),
            labels.label("labels"),
            name.label("workflow"),
            is_child.label("is_child"),
            *listed.c[_RUN],
        )
        .select_from(listed)
        .join(job, true())
        .where(
            or_(is_child, listed.c.own.is_(None)),  # not the runs that answer queries
            job.c.task_kind == _WORKFLOW,
            *_clauses(conditions, job, name, listed.c.status, labels, begun_at),
        )
    )
    if days is None:
        marks = workflow_jobs.c
        is_started = exists().where(
            marks.partition_id == listed.c.partition_id,
            marks.job_id == listed.c.job_id,
            marks.sort == "started",
        )
        later_job = case((or_(is_child, is_started.correlate(listed)), _NO_JOB), else_=listed.c.job_id)
        return statement.add_columns(later_job.label("later_job"))
    is_newest = ~exists().where(
        runs.c.partition_id == listed.c.partition_id,
        runs.c.job_id == listed.c.job_id,
        runs.c.scheduled_at > listed.c.scheduled_at,
        days.clause(runs.c.scheduled_at),
    ).correlate(listed)
    statement = statement.where(or_(is_child, and_(job.c.deleted_at.is_(None), is_newest)))
    return _not_superseded(statement, conditions, listed, days)


def _not_superseded(statement: Any, conditions: WorkflowFilter, table: Any, days: Days) -> Any:
    """Omit the failed and cancelled children of a run that was repaired or started over, and add `later_job`."""
    if conditions.statuses and not conditions.unsuccessful:
        return statement.add_columns(_NO_JOB.label("later_job"))
    query = text(days.widened().bind(_REPAIR).replace("{child}", table.name))
    repair = query.columns(is_superseded=Boolean, later_job=Uuid).lateral("repair")
    later_job = case((table.c.origin == _WORKFLOW, repair.c.later_job), else_=table.c.job_id)
    return (
        statement.outerjoin(repair, true())
        .where(repair.c.is_superseded.is_not(True))
        .add_columns((_NO_JOB if _is_recent(days) else later_job).label("later_job"))
    )


def _newest_runs(conditions: WorkflowFilter, before: Position | None, days: Days) -> Any:
    """Select workflows without a parent, each with its newest run; without a run if these days have none."""
    job, marks = _job_of(workflow_jobs), workflow_jobs.c
    newest = starting.current_run(marks.partition_id, marks.job_id, days, (*_RUN, "labels")).lateral("newest")
    labels = job.c.labels.op("||")(func.coalesce(newest.c.labels, _NO_LABELS))
    name = job.c.definition["task"]["workflow"]["name"].astext
    is_match = and_(
        or_(job.c.deleted_at.is_(None), newest.c.status.in_(sorted(LIVE))),
        *_run_clauses(conditions, newest.c.status, labels, newest.c.scheduled_at),
    )
    statement: Any = (
        select(
            marks.job_id,
            marks.created_at.label("begun_at"),
            _job_name(job),
            labels.label("labels"),
            name.label("workflow"),
            literal_column("false").label("is_child"),
            *newest.c[_RUN],
            _NO_JOB.label("later_job"),
        )
        .select_from(workflow_jobs)
        .join(job, true())
        .outerjoin(newest, true())
        .where(
            marks.sort != "hidden",
            *_among_jobs(conditions, workflow_jobs),
            job.c.task_kind == "workflow",
            *_job_clauses(conditions, job, name),
            or_(newest.c.scheduled_at.is_(None), is_match),
        )
    )
    if before is not None:
        statement = statement.where(
            tuple_(*before[:2]) > tuple_(workflow_jobs.c.created_at, workflow_jobs.c.job_id)
        )
    return statement


def _job_name(job: Any) -> Any:
    """Return the job's name; NULL for a deleted job, whose name may select another workflow."""
    return case((job.c.deleted_at.is_(None), job.c.name)).label("job_name")


def _job_of(table: Any) -> Any:
    """Return the job of each row. With the limit the planner expects one job, and reads the rows in order."""
    same = and_(jobs.c.partition_id == table.c.partition_id, jobs.c.job_id == table.c.job_id)
    return select(jobs).where(same).limit(1).lateral()


def _children(conditions: WorkflowFilter, before: Position | None) -> Any:
    """Select child workflows."""
    job = _job_of(runs)
    labels = job.c.labels.op("||")(func.coalesce(runs.c.labels, _NO_LABELS))
    name = runs.c.own["task"]["workflow"]["name"].astext
    statement: Any = (
        select(
            runs.c.job_id,
            runs.c.created_at.label("begun_at"),
            _job_name(job),
            labels.label("labels"),
            name.label("workflow"),
            literal_column("true").label("is_child"),
            *runs.c[_RUN],
        )
        .select_from(runs)
        .join(job, true())
        .where(runs.c.task_kind == _WORKFLOW, runs.c.origin == _WORKFLOW, *_among_jobs(conditions, runs))
        .where(*_clauses(conditions, job, name, runs.c.status, labels, runs.c.created_at))
    )
    if before is not None:
        position = tuple_(runs.c.created_at, runs.c.job_id, runs.c.scheduled_at)
        statement = statement.where(tuple_(*before) > position)
    return statement


def _clauses(
    conditions: WorkflowFilter, job: Any, name: Any, status: Any, labels: Any, begun_at: Any
) -> list[ColumnElement[bool]]:
    return [*_job_clauses(conditions, job, name), *_run_clauses(conditions, status, labels, begun_at)]


def _job_clauses(conditions: WorkflowFilter, job: Any, name: Any) -> list[ColumnElement[bool]]:
    clauses: list[ColumnElement[bool]] = [job.c.namespace == conditions.namespace, *_search(conditions, job)]
    if conditions.workflow is not None:
        clauses.append(name == conditions.workflow)
    return clauses


def _run_clauses(
    conditions: WorkflowFilter, status: Any, labels: Any, begun_at: Any
) -> list[ColumnElement[bool]]:
    clauses: list[ColumnElement[bool]] = []
    if conditions.statuses:
        clauses.append(status.in_(conditions.statuses))
    if conditions.labels:
        clauses.append(labels.contains(conditions.labels))
    if conditions.start is not None:
        clauses.append(begun_at >= conditions.start)
    if conditions.end is not None:
        clauses.append(begun_at < conditions.end)
    return clauses
