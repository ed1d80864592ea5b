"""List workflows across shards, newest first: top-level workflows with their newest run, and child workflows.

Live, stuck, failed and cancelled workflows are read through the index runs_workflows. It also finds the live runs of
a job that has newer ones; their ID is their run ID. Failed and cancelled children of a run that was repaired or
started over are listed only by their parent.

Weakness: another filter that matches few workflows of a large team reads many rows.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import datetime
from typing import Any
from uuid import UUID

from sqlalchemy import (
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
    false,
    func,
    literal,
    literal_column,
    or_,
    select,
    text,
    true,
    tuple_,
    union_all,
)
from sqlalchemy.dialects.postgresql import ARRAY, JSONB

from tocsin.clock import to_micros
from tocsin.ids import PARTITIONS, RunKey, partition_of
from tocsin.model.status import LIVE, RunStatus
from tocsin.store.runs.recent import read_by_index
from tocsin.store.schema.tables import WORKFLOW_STATE_SQL, Instant, jobs, runs, workflow_inbox, workflow_jobs
from tocsin.store.shards import ShardMap, transactions
from tocsin.store.workflows import lookup, starting, waits

FEW_JOBS = 2_000
VERY_FEW_JOBS = 100
SCANNED_JOBS = 20_000  # most workflows of a team whose IDs are searched without an index
SCAN_FACTOR = 2  # runs that a count reads for each workflow that it may count
# Values of WORKFLOW_STATE_SQL by status.
_STATES: dict[str, tuple[str, ...]] = {
    **dict.fromkeys(LIVE, ("live", "troubled")),
    RunStatus.FAILED: ("failed",),
    RunStatus.CANCELLED: ("cancelled",),
}
_COUNTED: dict[str, tuple[str, ...]] = {
    "running": tuple(sorted(LIVE)),
    "stuck": (),
    "failed": (RunStatus.FAILED,),
    "cancelled": (RunStatus.CANCELLED,),
}
_PARTITIONS: ColumnElement[Any] = literal_column(f"ARRAY(SELECT generate_series(0, {PARTITIONS - 1})::int2)")
_ORDER = (text("begun_at DESC"), text("job_id DESC"), text("scheduled_at DESC"))
# Index: runs_queued, one probe for each partition that has queued runs.
_BUSY_PARTITIONS = """WITH RECURSIVE busy (part) AS (
    SELECT -1
    UNION ALL
    SELECT (SELECT partition_id::int4 FROM runs WHERE status = 'queued' AND partition_id > b.part
            ORDER BY runs.partition_id LIMIT 1)
    FROM busy b WHERE b.part IS NOT NULL
) SELECT part FROM busy WHERE part >= 0"""
_NO_LABELS = text("'{}'::jsonb")
# Literals, not parameters: only with them does Postgres use the partial index `runs_children`.
_WORKFLOW: ColumnElement[str] = literal_column("'workflow'")
Position = tuple[datetime, UUID, datetime]  # begun_at, job_id, scheduled_at
_RUN = (
    runs.c.scheduled_at,
    runs.c.status,
    runs.c.reason,
    runs.c.error,
    runs.c.started_at,
    runs.c.finished_at,
)
_LISTED = (*_RUN, *runs.c["partition_id", "job_id", "created_at", "origin", "own", "labels"])
# Whether the workflow that has awaited `child`, also through other children, was repaired or started over. In turn: a
# redrive, which keeps the run; the reset of a detached child (`resets`); a newer run of the job after a resolved
# failure. That run is not searched by `rerun_of`, which has no index.
# Index: runs_pkey, dead_runs_pkey. Cost: a look-up for each ancestor, and three more. With EXISTS instead
# of the order, the planner reads the whole day if one workflow has most of its runs.
_IS_SUPERSEDED = text("""(
WITH RECURSIVE line AS (
    SELECT child.job_id, child.scheduled_at, child.own -> 'of' AS parent
    UNION ALL
    SELECT r.* FROM line l, LATERAL (
        SELECT job_id, scheduled_at, own -> 'of' FROM runs WHERE partition_id = child.partition_id
          AND job_id = (l.parent ->> 'job')::uuid AND scheduled_at = (l.parent ->> 'at')::timestamptz LIMIT 1) r
)
SELECT CASE
    WHEN top.past_attempts IS NOT NULL AND child.created_at < coalesce(top.started_at, 'infinity') THEN true
    WHEN top.own IS NOT NULL THEN (
        SELECT own #>> '{task,workflow,runId}' FROM runs WHERE partition_id = top.partition_id
          AND job_id = own_job_id(top.partition_id, top.job_id, top.scheduled_at) AND scheduled_at > top.scheduled_at
        ORDER BY scheduled_at DESC LIMIT 1
    ) = 'run_' || replace(top.job_id::text, '-', '')
        || lpad(to_hex((extract(epoch FROM top.scheduled_at) * 1000000)::int8), 14, '0')
    ELSE top.status IN ('failed', 'cancelled') AND NOT EXISTS (
        SELECT FROM dead_runs WHERE partition_id = top.partition_id AND job_id = top.job_id
          AND scheduled_at = top.scheduled_at OFFSET 0
    ) AND (
        SELECT true FROM runs WHERE partition_id = top.partition_id AND job_id = top.job_id
          AND scheduled_at > top.scheduled_at ORDER BY scheduled_at LIMIT 1) END
FROM line l, LATERAL (
    SELECT * FROM runs WHERE partition_id = child.partition_id AND job_id = l.job_id AND scheduled_at = l.scheduled_at
    LIMIT 1) top
WHERE l.parent IS NULL)""")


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


@dataclass(frozen=True, slots=True)
class ListedWorkflow:
    """Workflow in the list. The ID of a child whose parent is unknown is its run ID."""

    workflow_id: str
    parent_id: str | None
    row: Any
    wait: waits.Wait | None = None  # of a live workflow

    @property
    def key(self) -> RunKey:
        """Return the key of its run."""
        return RunKey(self.row.job_id, to_micros(self.row.scheduled_at))

    @property
    def position(self) -> Position:
        """Return the position in the order of the list."""
        return self.row.begun_at, self.row.job_id, self.row.scheduled_at


def page(
    shards: ShardMap, conditions: WorkflowFilter, before: Position | None, limit: int
) -> list[ListedWorkflow]:
    """Return at most `limit` workflows after the position `before`. Raises NotFoundError for an unknown parent.

    Indexes: runs_workflows, or workflow_jobs_newest and runs_children, backwards. Cost: one statement a shard that
    reads `limit` rows of each, and others for the IDs and waits of the page. With a parent: one shard, its runs.
    """
    conditions = replace(conditions, served=waits.served_queues(shards))

    def read(conn: Connection) -> list[ListedWorkflow]:
        parent = (
            lookup.run_of(conn, conditions.parent, conditions.namespace)
            if conditions.parent is not None
            else None
        )
        narrowed = conditions if parent else _with_few_jobs(conn, conditions)
        workflows = _named(conn, _rows(conn, narrowed, _statement(narrowed, before, limit, parent)))
        live = waits.of(conn, [item.key for item in workflows if item.row.status in LIVE], conditions.served)
        return [replace(item, wait=live.get(item.key)) for item in workflows]

    if conditions.parent is not None:
        partition = lookup.partition_of(conditions.parent, conditions.namespace)
        return transactions.at(shards, partition, lambda conn, _: read(conn))
    workflows: dict[RunKey | UUID, ListedWorkflow] = {}
    for shard in shards.shards:
        for item in transactions.run(shard, read):  # a workflow that is being moved is in two shards
            workflows[item.row.job_id if item.row.is_current else item.key] = item
    return sorted(workflows.values(), key=lambda item: item.position, reverse=True)[:limit]


def count(shards: ShardMap, conditions: WorkflowFilter, limit: int) -> dict[str, tuple[int, bool]]:
    """Return the numbers of running, stuck, failed and cancelled workflows up to `limit`, and whether each is all.

    Index: runs_workflows. Cost: reads at most SCAN_FACTOR times `limit` workflows of each state in each shard, and
    the runs of `_stuck_keys`.
    """
    conditions = replace(conditions, served=waits.served_queues(shards))

    def read(conn: Connection) -> list[tuple[str, int, bool]]:
        narrowed, counts = _with_few_jobs(conn, conditions), []
        for state, statuses in _COUNTED.items():
            counted = replace(narrowed, statuses=statuses, is_stuck=state == "stuck")
            for part in _indexed_runs(counted, None, limit * SCAN_FACTOR):
                candidates = select(part).cte().prefix_with("MATERIALIZED")
                matches = (
                    _of_runs(candidates, counted).with_only_columns(literal_column("1")).limit(limit + 1)
                )
                totals = (select(func.count()).select_from(rows) for rows in (matches.subquery(), candidates))
                row = conn.execute(select(*(total.scalar_subquery() for total in totals))).one()
                counts.append((state, row[0], row[1] < limit * SCAN_FACTOR))
        return [*counts, ("stuck", 0, _reads_all_queued_runs(conn))]

    totals = dict.fromkeys(_COUNTED, (0, True))
    for shard in shards.shards:
        for state, number, is_complete in transactions.run(shard, read):
            total = totals[state][0] + number
            totals[state] = min(total, limit), totals[state][1] and is_complete and total <= limit
    return totals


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
    job_ids = literal(list(conditions.job_ids), ARRAY(Uuid))
    if not conditions.reads_by_key:
        return [(table.c.job_id == any_(job_ids)).is_(True)]  # as an index condition it would scan once a job
    partitions = literal([partition_of(job_id) for job_id in conditions.job_ids], ARRAY(SmallInteger))
    keys = func.unnest(partitions, job_ids).table_valued("part", "job").render_derived()
    return [tuple_(table.c.partition_id, table.c.job_id).in_(select(keys))]


def _rows(conn: Connection, conditions: WorkflowFilter, statement: Any) -> Sequence[Any]:
    """Execute the statement of a page. The planner has no statistics of runs_workflows, and would sort all runs."""
    if (
        conditions.reads_by_key
        or conditions.parent is not None
        or conditions.is_stuck
        or not conditions.statuses
    ):
        return conn.execute(statement).all()
    conn.execute(text("SET LOCAL enable_sort = off"))
    rows = conn.execute(statement).all()
    conn.execute(text("SET LOCAL enable_sort = on"))
    return rows


def _named(conn: Connection, rows: Sequence[Any]) -> list[ListedWorkflow]:
    """Add the workflow IDs; the ID of a workflow without a parent is the name of its job."""
    children = [RunKey(row.job_id, to_micros(row.scheduled_at)) for row in rows if row.is_child]
    names = lookup.names_of_children(conn, children) if children else {}
    return [ListedWorkflow(row.job_name, None, row) if row.is_current else _child(row, names) for row in rows]


def _child(row: Any, names: Mapping[RunKey, str]) -> ListedWorkflow:
    key = RunKey(row.job_id, to_micros(row.scheduled_at))
    name = names.get(key)
    return ListedWorkflow(name, name.rpartition("/")[0], row) if name else ListedWorkflow(str(key), None, row)


def _statement(conditions: WorkflowFilter, before: Position | None, limit: int, parent: RunKey | None) -> Any:
    if parent is not None:
        children = _children(conditions, before).where(*lookup.of_parent(parent))
        if conditions.is_stuck:
            key = tuple_(runs.c.partition_id, runs.c.job_id, runs.c.scheduled_at)
            children = children.where(key.in_(_stuck_keys(conditions)))
        return children.order_by(*_ORDER).limit(limit)
    parts = [_of_runs(part, conditions).order_by(*_ORDER) for part in _indexed_runs(conditions, before)] or [
        _newest_runs(conditions, before).order_by(*_ORDER[:2]),
        _children(conditions, before).where(*_not_superseded(conditions, runs)).order_by(*_ORDER),
    ]
    first = [select(part.limit(limit).subquery()) for part in parts]
    return union_all(*first).order_by(*_ORDER).limit(limit)


def _indexed_runs(conditions: WorkflowFilter, before: Position | None, limit: int | None = None) -> list[Any]:
    """Return subqueries of the newest `limit` runs that may match; none if runs_workflows does not have them all."""
    if conditions.is_stuck:
        return [_stuck_runs(conditions, before, limit)]
    position = (runs.c.created_at, runs.c.job_id, runs.c.scheduled_at)
    later = [] if before is None else [tuple_(*before) > tuple_(*position)]
    if not conditions.statuses or not _STATES.keys() >= set(conditions.statuses):
        return []
    parts = []
    for state in sorted({state for status in conditions.statuses for state in _STATES[status]}):
        # `IS TRUE` hides the index, which would be scanned once for each job.
        has_state = text(f"({WORKFLOW_STATE_SQL} = '{state}'){' IS TRUE' if conditions.reads_by_key else ''}")
        part = select(*_LISTED).where(has_state, *later, *_among_jobs(conditions, runs))
        if state == "troubled":
            part = part.where(runs.c.task_kind == _WORKFLOW)
        if limit is not None:
            part = part.order_by(*(column.desc() for column in position)).limit(limit)
        parts.append(part.subquery())
    return parts


def _stuck_runs(conditions: WorkflowFilter, before: Position | None, limit: int | None) -> Any:
    """Return a subquery of stuck workflows. Their keys give the order, so only the runs of a page are read."""
    stuck = _stuck_keys(conditions).subquery()
    later = [] if before is None else [tuple_(*before[:2]) > tuple_(stuck.c.at, stuck.c.job)]
    keys = select(stuck).where(*later).order_by(stuck.c.at.desc(), stuck.c.job.desc()).limit(limit).subquery()
    same = (runs.c.partition_id == keys.c.part, runs.c.job_id == keys.c.job, runs.c.scheduled_at == keys.c.at)
    run = select(*_LISTED).where(*same, runs.c.finished_at.is_(None)).limit(1).lateral()
    position = {"created_at": keys.c.at, "job_id": keys.c.job, "scheduled_at": keys.c.at}
    columns = (position.get(column.name, column).label(column.name) for column in run.c)
    return select(*columns).select_from(keys.join(run, true())).subquery()


def _stuck_keys(conditions: WorkflowFilter) -> Any:
    """Select the keys of the workflows that are not paused, and are stuck or have a stuck activity.

    Index: runs_workflows, runs_queued. Cost: reads all troubled runs of the shard, and its oldest queued runs.
    """
    troubled = _workflow_keys(runs).where(text(waits.IS_STUCK_SQL), *_among_jobs(conditions, runs))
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


def _of_runs(listed: Any, conditions: WorkflowFilter) -> Any:
    """Select the workflows among these runs: children, live runs, and the newest run of a job."""
    job, is_child = _job_of(listed), listed.c.origin == _WORKFLOW
    labels = job.c.labels.op("||")(func.coalesce(listed.c.labels, _NO_LABELS))
    name = func.coalesce(listed.c.own, job.c.definition, type_=JSONB)["task"]["workflow"]["name"].astext
    is_live, marks = listed.c.finished_at.is_(None), workflow_jobs.c
    is_newest = ~exists().where(
        runs.c.partition_id == listed.c.partition_id,
        runs.c.job_id == listed.c.job_id,
        runs.c.scheduled_at > listed.c.scheduled_at,
    ).correlate(listed)
    is_started = (
        exists()
        .where(
            marks.partition_id == listed.c.partition_id,
            marks.job_id == listed.c.job_id,
            marks.sort == "started",
        )
        .correlate(listed)
    )
    is_current = case((is_child, false()), (is_live, or_(is_started, is_newest)), else_=true())
    begun_at = case((is_child, listed.c.created_at), else_=listed.c.scheduled_at)
    return (
        select(
            listed.c.job_id,
            listed.c.created_at.label("begun_at"),
            job.c.name.label("job_name"),
            labels.label("labels"),
            name.label("workflow"),
            is_child.label("is_child"),
            is_current.label("is_current"),
            *(listed.c[column.name] for column in _RUN),
        )
        .select_from(listed)
        .join(job, true())
        .where(
            or_(is_child, listed.c.own.is_(None)),  # not the runs that answer queries
            or_(is_child, is_live, and_(job.c.deleted_at.is_(None), is_newest)),
            job.c.task_kind == _WORKFLOW,
            *_clauses(conditions, job, name, listed.c.status, labels, begun_at),
            *_not_superseded(conditions, listed),
        )
    )


def _not_superseded(conditions: WorkflowFilter, table: Any) -> list[ColumnElement[bool]]:
    """Return the test that omits the failed and cancelled children of a run that was repaired or started over."""
    unsuccessful = (RunStatus.FAILED, RunStatus.CANCELLED)
    if conditions.is_stuck or (conditions.statuses and set(conditions.statuses).isdisjoint(unsuccessful)):
        return []
    columns = table.c["partition_id", "job_id", "scheduled_at", "created_at", "own"]
    child = select(*columns).correlate(table).subquery("child")
    is_superseded = exists().select_from(child).where(_IS_SUPERSEDED)
    is_candidate = and_(table.c.origin == _WORKFLOW, table.c.status.in_(unsuccessful))
    return [case((is_candidate, ~is_superseded), else_=true())]


def _newest_runs(conditions: WorkflowFilter, before: Position | None) -> Any:
    """Select workflows without a parent, each with its newest run."""
    job = _job_of(workflow_jobs)
    newest = (
        select(
            *_RUN,
            runs.c.labels.label("own_labels"),
        )
        .where(*starting.current_run_conditions(workflow_jobs.c.partition_id, workflow_jobs.c.job_id))
        .order_by(runs.c.scheduled_at.desc())
        .limit(1)
        .lateral("newest")
    )
    labels = job.c.labels.op("||")(func.coalesce(newest.c.own_labels, _NO_LABELS))
    name = job.c.definition["task"]["workflow"]["name"].astext
    statement = (
        select(
            workflow_jobs.c.job_id,
            workflow_jobs.c.created_at.label("begun_at"),
            job.c.name.label("job_name"),
            labels.label("labels"),
            name.label("workflow"),
            literal_column("false").label("is_child"),
            literal_column("true").label("is_current"),
            *(column for column in newest.c if column.name != "own_labels"),
        )
        .select_from(workflow_jobs)
        .join(job, true())
        .join(newest, newest.c.scheduled_at.is_not(None))
        .where(
            workflow_jobs.c.sort != "hidden",
            *_among_jobs(conditions, workflow_jobs),
            or_(job.c.deleted_at.is_(None), newest.c.status.in_(sorted(LIVE))),
            job.c.task_kind == "workflow",
            *_clauses(conditions, job, name, newest.c.status, labels, newest.c.scheduled_at),
        )
    )
    if before is not None:
        statement = statement.where(
            tuple_(*before[:2]) > tuple_(workflow_jobs.c.created_at, workflow_jobs.c.job_id)
        )
    return statement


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
            job.c.name.label("job_name"),
            labels.label("labels"),
            name.label("workflow"),
            literal_column("true").label("is_child"),
            literal_column("false").label("is_current"),
            *_RUN,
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
    clauses: list[ColumnElement[bool]] = [job.c.namespace == conditions.namespace, *_search(conditions, job)]
    if conditions.workflow is not None:
        clauses.append(name == conditions.workflow)
    if conditions.statuses:
        clauses.append(status.in_(conditions.statuses))
    if conditions.labels:
        clauses.append(labels.contains(conditions.labels))
    if conditions.start is not None:
        clauses.append(begun_at >= conditions.start)
    if conditions.end is not None:
        clauses.append(begun_at < conditions.end)
    return clauses
