"""Find workflows by their ID, in the table `workflows`.

| ID | Workflow |
|---|---|
| `order-7` | the newest run of the job with this name; the live one, if an older run was redriven |
| `run_…` | the run with this ID |
| `payout@run_…` | this run of a job, or the newest reset of it |
| `order-7/ship`, `order-7/3` | child of `order-7`, by the ID that its parent set, or else by its number |
"""

from __future__ import annotations

from typing import Any
from uuid import UUID

from sqlalchemy import Connection, select

from tocsin.errors import NotFoundError
from tocsin.ids import RunKey, own_run, parse_run_id, partition_of_name, run_id
from tocsin.model.status import RunOrigin
from tocsin.store.runs.manual import key_of, run_condition
from tocsin.store.schema.tables import jobs, runs
from tocsin.store.shards.arrays import run_arguments
from tocsin.store.shards.connections import named_rows
from tocsin.store.shards.transactions import driver

_MAX_DEPTH = 100
_MAX_NUMBER_DIGITS = 9
# Name of the workflow that links execute. Workers of earlier releases do not know it and pass the run on.
LINK = "tocsin.link"
_OF_RUN = "partition_id = %(partition)s AND job_id = %(job)s AND scheduled_at = %(at)s"
# The columns that `id_of` and `parent_id_of` need next to those of the row `w`.
# Index: workflows_pkey, jobs_pkey, workflow_links_run.
ID_COLUMNS = """EXISTS (
    SELECT FROM workflows root JOIN jobs j USING (partition_id, job_id)
    WHERE root.partition_id = w.partition_id AND root.job_id = w.root_job AND root.scheduled_at = w.root_at
      AND root.is_current AND j.deleted_at IS NULL AND j.task_kind = 'workflow' OFFSET 0) AS is_named,
    (SELECT ARRAY[parent_id, parent_run] FROM workflow_links l
     WHERE l.job_id = w.job_id AND l.scheduled_at = w.scheduled_at AND parent_run IS NOT NULL LIMIT 1) AS starter"""
_RECORD = f"SELECT w.*, {ID_COLUMNS} FROM workflows w WHERE {_OF_RUN}"
# Index: workflows_current, jobs_name.
_CURRENT = """
SELECT job_id, scheduled_at FROM workflows WHERE job_id = ({job}) AND is_current AND path = ''
ORDER BY started_at DESC, scheduled_at DESC LIMIT 1
"""
_NAMED_JOB = """SELECT job_id FROM jobs
    WHERE partition_id = %(partition)s AND namespace = %(namespace)s AND name = %(name)s AND deleted_at IS NULL"""
# Index: workflows_pkey. Cost: the later runs of the job, if this one was reset or has expired.
_NEWEST_RESET = f"""
WITH run AS (SELECT lineage, replaced_by_at FROM workflows WHERE {_OF_RUN})
SELECT job_id, scheduled_at FROM workflows
WHERE partition_id = %(partition)s AND job_id = %(job)s AND scheduled_at > %(at)s
  AND lineage = coalesce((SELECT lineage FROM run), lineage_of(%(job)s, %(at)s))
  AND NOT EXISTS (SELECT FROM run WHERE replaced_by_at IS NULL)
ORDER BY scheduled_at DESC LIMIT 1
"""
# Index: workflows_pkey, workflows_children. The parent may have started the child before it was reset. Among
# the children since the last reset, an ID takes precedence over a number.
_CHILD = f"""
SELECT w.job_id, w.scheduled_at FROM (SELECT * FROM workflows WHERE {_OF_RUN}) parent, LATERAL (
    SELECT * FROM workflows w
    WHERE w.parent_lineage = parent.lineage AND "right"(w.path, 200) = "right"(parent.path || '/' || %(name)s, 200)
      AND w.path = parent.path || '/' || %(name)s AND w.root_at <= parent.root_at OFFSET 0) w
ORDER BY w.root_at DESC, w.started_at < parent.started_at, w.scheduled_at = %(numbered_at)s IS TRUE,
         w.started_at DESC, w.scheduled_at DESC LIMIT 1
"""
# Index: workflows_pkey. Cost: the earlier runs of the job.
_BEFORE_RESET = f"""
SELECT job_id, scheduled_at FROM workflows
WHERE partition_id = %(partition)s AND job_id = %(job)s AND scheduled_at < %(at)s
  AND lineage = (SELECT nullif(lineage, lineage_of(job_id, scheduled_at)) FROM workflows WHERE {_OF_RUN})
ORDER BY scheduled_at DESC LIMIT 1
"""
# Index: workflows_pkey. Cost: a look-up for each successor.
_LAST_REPLACEMENT = """
WITH RECURSIVE line (job_id, scheduled_at) AS (
    SELECT %(job)s::uuid, %(at)s::timestamptz
    UNION ALL
    SELECT w.* FROM line l, LATERAL (
        SELECT replaced_by_job, replaced_by_at FROM workflows
        WHERE partition_id = %(partition)s AND job_id = l.job_id AND scheduled_at = l.scheduled_at
          AND replaced_by_at IS NOT NULL OFFSET 0) w
)
SELECT job_id, scheduled_at FROM line ORDER BY scheduled_at DESC LIMIT 1
"""


class LinkedError(Exception):
    """ID of a link, whose workflow may be in another shard."""

    def __init__(self, workflow: RunKey) -> None:
        self.workflow = workflow


def partition_of(workflow_id: str, namespace: str) -> int:
    """Return the partition of the workflow, if it exists. Children are in the partition of their parent."""
    root = workflow_id.partition("/")[0]
    key = parse_run_id(root.rpartition("@")[2])
    return key.partition if key else partition_of_name(namespace, root)


def run_of(conn: Connection, workflow_id: str, namespace: str, *, follows_links: bool = False) -> RunKey:
    """Return the workflow's run. Cost: a few look-ups for each part of the ID.

    Raises NotFoundError, and with `follows_links` LinkedError.
    """
    root, *children = workflow_id.split("/", _MAX_DEPTH)
    key = _root(conn, root, namespace)
    for child in children:
        key = key and _child(conn, key, child)
    if key is not None:
        workflow = (
            select(runs.c.origin)
            .join(jobs, (jobs.c.partition_id == runs.c.partition_id) & (jobs.c.job_id == runs.c.job_id))
            .where(run_condition(key), runs.c.task_kind == "workflow", jobs.c.namespace == namespace)
        )
        if (origin := conn.scalar(workflow)) is not None:
            if (
                follows_links
                and origin == RunOrigin.WORKFLOW
                and (linked := linked_run(record_of(conn, key)))
            ):
                raise LinkedError(linked)
            return key
    raise NotFoundError(f"there is no workflow {workflow_id[:80]}")


def _root(conn: Connection, name: str, namespace: str) -> RunKey | None:
    job_name, _, suffix = name.rpartition("@")
    if key := parse_run_id(suffix):
        return (job_name and _key(conn, _NEWEST_RESET, run_arguments(key))) or key
    return named_run(conn, name, namespace)


def named_run(conn: Connection, name: str, namespace: str) -> RunKey | None:
    """Return the run that the name of a job or a started workflow selects."""
    arguments = {"partition": partition_of_name(namespace, name), "namespace": namespace, "name": name}
    return _key(conn, _CURRENT.format(job=_NAMED_JOB), arguments)


def _child(conn: Connection, parent: RunKey, name: str) -> RunKey | None:
    """Return the newest child with this ID, or else the one with this number."""
    is_number = name.isascii() and name.isdecimal() and len(name) <= _MAX_NUMBER_DIGITS
    numbered = own_run(parent, int(name)) if is_number else None
    arguments = run_arguments(parent) | {"name": name, "numbered_at": numbered and numbered.scheduled_at}
    return _key(conn, _CHILD, arguments) or (numbered and _numbered_child(conn, parent, int(name)))


def _numbered_child(conn: Connection, parent: RunKey, number: int) -> RunKey | None:
    """Return the newest run of a child that has an ID as well. The parent may have started it before a reset."""
    started_by: RunKey | None = parent
    while started_by is not None:
        if record_of(conn, child := own_run(started_by, number)):
            return newest_successor(conn, child)
        started_by = _key(conn, _BEFORE_RESET, run_arguments(started_by))
    return None


def _key(conn: Connection, statement: str, arguments: dict[str, Any]) -> RunKey | None:
    row = conn.exec_driver_sql(statement, arguments).first()
    return None if row is None else key_of(row.job_id, row.scheduled_at)


def current_run(conn: Connection, job_id: UUID) -> RunKey | None:
    """Return the run that the name of this job selects."""
    return _key(conn, _CURRENT.format(job="%(job)s"), {"job": job_id})


def newest_successor(conn: Connection, key: RunKey) -> RunKey:
    """Return the last of the runs that repeat or continue this one and each other; the run itself if none does."""
    return _key(conn, _LAST_REPLACEMENT, run_arguments(key)) or key


def record_of(conn: Connection, key: RunKey) -> Any:
    """Return the row of a run in `workflows`, with ID_COLUMNS; None if it has none."""
    return next(iter(named_rows(driver(conn), _RECORD, run_arguments(key))), None)


def id_of(record: Any) -> str:
    """Return the ID that selects a workflow now. It begins with a run ID if the name selects another run."""
    return str(record.name if record.is_named else run_id(record.root_job, record.root_at)) + str(record.path)


def parent_id_of(record: Any) -> str | None:
    """Return the ID of a workflow's parent."""
    return id_of(record).rpartition("/")[0] if record.path else record.starter and record.starter[0]


def starter_of(record: Any) -> RunKey | None:
    """Return the parent of a workflow that has an ID of the team."""
    return parse_run_id(record.starter[1]) if record and record.starter else None


def linked_run(record: Any) -> RunKey | None:
    """Return the workflow that a link stands for; None for other workflows, and until the link has started it."""
    return key_of(record.linked_job, record.linked_at) if record and record.linked_job else None
