"""List workflows across shards, newest first: top-level workflows with their newest run, and child workflows.

Weakness: a filter that matches few workflows reads many rows, because there is only an index for the order.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any
from uuid import UUID

from sqlalchemy import (
    ColumnElement,
    Connection,
    and_,
    func,
    literal_column,
    or_,
    select,
    text,
    true,
    tuple_,
    union_all,
)

from tocsin.clock import EPOCH, to_micros
from tocsin.ids import RunKey
from tocsin.model.status import LIVE, RunStatus
from tocsin.store.schema.tables import FAILED_WORKFLOW_SQL, jobs, runs, workflow_jobs
from tocsin.store.shards import ShardMap, transactions
from tocsin.store.workflows import lookup, starting

_ORDER = (text("begun_at DESC"), text("job_id DESC"), text("scheduled_at DESC"))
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


@dataclass(frozen=True, slots=True)
class ListedWorkflow:
    """Workflow in the list. The ID of a child whose parent is unknown is its run ID."""

    workflow_id: str
    parent_id: str | None
    row: Any

    @property
    def position(self) -> Position:
        """Return the position in the order of the list."""
        return self.row.begun_at, self.row.job_id, self.row.scheduled_at


def page(
    shards: ShardMap, conditions: WorkflowFilter, before: Position | None, limit: int
) -> list[ListedWorkflow]:
    """Return at most `limit` workflows after the position `before`. Raises NotFoundError for an unknown parent.

    Indexes: workflow_jobs_newest and runs_children of each day, backwards. Cost: one statement a shard that reads
    `limit` rows of both, and one for the IDs of the children on the page. With a parent: one shard, its runs.
    """

    def read(conn: Connection) -> list[ListedWorkflow]:
        parent = (
            lookup.run_of(conn, conditions.parent, conditions.namespace)
            if conditions.parent is not None
            else None
        )
        return _named(conn, conn.execute(_statement(conditions, before, limit, parent)).all())

    if conditions.parent is not None:
        partition = lookup.partition_of(conditions.parent, conditions.namespace)
        return transactions.at(shards, partition, lambda conn, _: read(conn))
    workflows: dict[tuple[UUID, datetime | None], ListedWorkflow] = {}
    for shard in shards.shards:
        for item in transactions.run(shard, read):  # a workflow that is being moved is in two shards
            workflows[item.row.job_id, item.row.scheduled_at if item.row.is_child else None] = item
    return sorted(workflows.values(), key=lambda item: item.position, reverse=True)[:limit]


def _named(conn: Connection, rows: Sequence[Any]) -> list[ListedWorkflow]:
    """Add the workflow IDs; the ID of a workflow without a parent is the name of its job."""
    children = [RunKey(row.job_id, to_micros(row.scheduled_at)) for row in rows if row.is_child]
    names = lookup.names_of_children(conn, children) if children else {}
    return [_child(row, names) if row.is_child else ListedWorkflow(row.job_name, None, row) for row in rows]


def _child(row: Any, names: Mapping[RunKey, str]) -> ListedWorkflow:
    key = RunKey(row.job_id, to_micros(row.scheduled_at))
    name = names.get(key)
    return ListedWorkflow(name, name.rpartition("/")[0], row) if name else ListedWorkflow(str(key), None, row)


def _statement(conditions: WorkflowFilter, before: Position | None, limit: int, parent: RunKey | None) -> Any:
    if parent is not None:
        return _children(conditions, before).where(*lookup.of_parent(parent)).order_by(*_ORDER).limit(limit)
    parts = (
        _newest_runs(conditions, before).order_by(*_ORDER[:2]),
        _children(conditions, before).order_by(*_ORDER),
    )
    first = [select(part.limit(limit).subquery()) for part in parts]
    return union_all(*first).order_by(*_ORDER).limit(limit)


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
            *(column for column in newest.c if column.name != "own_labels"),
        )
        .select_from(workflow_jobs)
        .join(job, true())
        .join(newest, newest.c.scheduled_at.is_not(None))
        .where(
            workflow_jobs.c.sort != "hidden",
            or_(job.c.deleted_at.is_(None), newest.c.status.in_(sorted(LIVE))),
            job.c.task_kind == "workflow",
            *_clauses(conditions, job, name, newest.c.status, labels, newest.c.scheduled_at),
        )
    )
    if conditions.statuses == (
        RunStatus.FAILED,
    ):  # few have failed: begin with the index runs_failed_workflows
        failed = select(runs.c.partition_id, runs.c.job_id).where(
            text(FAILED_WORKFLOW_SQL), runs.c.scheduled_at >= (conditions.start or EPOCH)
        )
        statement = statement.where(tuple_(workflow_jobs.c.partition_id, workflow_jobs.c.job_id).in_(failed))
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
            *_RUN,
        )
        .select_from(runs)
        .join(job, true())
        .where(runs.c.task_kind == _WORKFLOW, runs.c.origin == _WORKFLOW)
        .where(*_clauses(conditions, job, name, runs.c.status, labels, runs.c.created_at))
    )
    if before is not None:
        position = tuple_(runs.c.created_at, runs.c.job_id, runs.c.scheduled_at)
        statement = statement.where(tuple_(*before) > position)
    return statement


def _clauses(
    conditions: WorkflowFilter, job: Any, name: Any, status: Any, labels: Any, begun_at: Any
) -> list[ColumnElement[bool]]:
    clauses: list[ColumnElement[bool]] = [job.c.namespace == conditions.namespace]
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
