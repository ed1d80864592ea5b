"""Find workflows by their ID.

| ID | Workflow |
|---|---|
| `order-7` | the newest run of the job with this name |
| `run_…` | the run with this ID |
| `payout@run_…` | this run of a job, or the newest reset of it |
| `order-7/3`, `order-7/ship` | child of `order-7`, by its number or by the ID that its parent set |
"""

from __future__ import annotations

from collections.abc import Sequence
from datetime import timedelta
from typing import Any

from sqlalchemy import Connection, select, text

from tocsin.clock import to_micros
from tocsin.errors import NotFoundError
from tocsin.ids import RunKey, own_run, parse_run_id, partition_of_name
from tocsin.store.jobs import JobRef
from tocsin.store.runs.manual import key_of, run_condition
from tocsin.store.schema.tables import jobs, runs
from tocsin.store.shards.transactions import driver
from tocsin.store.workflows import starting

# A workflow's activities and children have the microseconds after its own time.
CHILDREN_SPAN = timedelta(hours=1)
_MAX_DEPTH = 100

# Index: runs_pkey, jobs_pkey. Cost: look-ups for each child and each of its ancestors. A detached child that was
# started by a worker of an earlier release does not know its parent, and has no row here.
_NAMES = """
WITH RECURSIVE line AS (
    SELECT n, partition_id, job_id, scheduled_at, '' AS path
    FROM unnest(%s::int2[], %s::uuid[], %s::timestamptz[])
         WITH ORDINALITY AS k (partition_id, job_id, scheduled_at, n)
    UNION ALL
    SELECT l.n, l.partition_id, (r.parent ->> 'job')::uuid, (r.parent ->> 'at')::timestamptz, '/' || r.id || l.path
    FROM line l
    CROSS JOIN LATERAL (
        SELECT coalesce(r.own ->> 'id', r.own ->> 'seq') AS id, coalesce(r.own -> 'of', r.own -> 'parent') AS parent
        FROM runs r
        WHERE r.partition_id = l.partition_id AND r.job_id = l.job_id AND r.scheduled_at = l.scheduled_at
          AND r.own IS NOT NULL
        LIMIT 1
    ) r
)
SELECT l.n, l.job_id, l.scheduled_at, l.path, j.name, l.scheduled_at = j.newest
FROM line l
CROSS JOIN LATERAL (
    SELECT j.name, (SELECT max(r.scheduled_at) FROM runs r
                    WHERE r.partition_id = j.partition_id AND r.job_id = j.job_id) AS newest
    FROM jobs j
    WHERE j.partition_id = l.partition_id AND j.job_id = l.job_id AND NOT EXISTS (
        SELECT FROM workflow_jobs w
        WHERE w.partition_id = j.partition_id AND w.job_id = j.job_id AND w.sort = 'hidden')
    LIMIT 1
) j
"""
# Index: runs_pkey, workflow_events_pkey. The first event of a chapter names the run in which the workflow began.
_PREDECESSOR = text("""
SELECT r.rerun_of, r.own #>> '{task,workflow,runId}' AS continued, (
    SELECT e.data ->> 'seed' FROM workflow_events e
    WHERE e.partition_id = :part AND e.job_id = :job AND e.scheduled_at = :at AND e.number > 0
    ORDER BY e.number LIMIT 1) AS seed
FROM runs r WHERE r.partition_id = :part AND r.job_id = :job AND r.scheduled_at = :at
""")
# Index: runs_pkey. Cost: the later runs of the job. A detached child is continued by the last of its own runs; see
# `resets`.
_SUCCESSOR = text("""
SELECT job_id, scheduled_at FROM runs
WHERE partition_id = :part AND job_id = :job AND scheduled_at > :at AND rerun_of = :at AND NOT EXISTS (
    SELECT FROM workflow_jobs WHERE partition_id = :part AND job_id = :job AND sort = 'hidden')
UNION ALL
SELECT job_id, scheduled_at FROM (
    SELECT job_id, scheduled_at, own FROM runs WHERE partition_id = :part AND job_id = :own_job AND scheduled_at > :at
    ORDER BY scheduled_at DESC LIMIT 1
) r WHERE own #>> '{task,workflow,runId}' = :run
ORDER BY scheduled_at DESC LIMIT 1
""")


def partition_of(workflow_id: str, namespace: str) -> int:
    """Return the partition of the workflow, if it exists. Children are in the partition of their parent."""
    root = workflow_id.partition("/")[0]
    key = parse_run_id(root.rpartition("@")[2])
    return key.partition if key else partition_of_name(namespace, root)


def run_of(conn: Connection, workflow_id: str, namespace: str) -> RunKey:
    """Return the workflow's run. Raises NotFoundError. Index: jobs_name or jobs_pkey, runs_pkey."""
    root, *children = workflow_id.split("/", _MAX_DEPTH)
    job_name, _, run_id = root.rpartition("@")
    key = parse_run_id(run_id) or _newest(conn, root, namespace)
    key = _newest_reset(conn, key) if key and job_name else key
    for child in children:
        key = _continued_child(conn, key, child) if key is not None else None
    if key is not None:
        workflow = (
            select(runs.c.job_id)
            .join(jobs, (jobs.c.partition_id == runs.c.partition_id) & (jobs.c.job_id == runs.c.job_id))
            .where(runs.c.partition_id == key.partition, runs.c.job_id == key.job_id)
            .where(runs.c.scheduled_at == key.scheduled_at, runs.c.task_kind == "workflow")
            .where(jobs.c.namespace == namespace)
        )
        if conn.execute(workflow).first() is not None:
            return key
    raise NotFoundError(f"there is no workflow {workflow_id[:80]}")


def _newest(conn: Connection, name: str, namespace: str) -> RunKey | None:
    """Return the live run of the started workflow with this name, otherwise the job's newest run."""
    ref = JobRef(partition=partition_of_name(namespace, name), namespace=namespace, name=name)
    try:
        last = starting.latest(conn, ref)
    except NotFoundError:
        return None
    return last[0] if last else None


def _newest_reset(conn: Connection, key: RunKey) -> RunKey:
    """Return the run that continues one of a job, or that run. Index: runs_pkey. Cost: the job's later runs."""
    resets = select(runs.c.rerun_of, runs.c.scheduled_at, runs.c.stands_for).where(
        runs.c.partition_id == key.partition,
        runs.c.job_id == key.job_id,
        runs.c.scheduled_at > key.scheduled_at,
        runs.c.rerun_of.is_not(None),
        runs.c.stands_for.is_not(None),
    )
    times = {key.scheduled_at}
    for row in conn.execute(resets.order_by(runs.c.scheduled_at)):
        if row.rerun_of in times or row.stands_for == key.scheduled_at:  # runs in between may have expired
            times.add(row.scheduled_at)
    return key_of(key.job_id, max(times))


def _continued_child(conn: Connection, parent: RunKey, name: str) -> RunKey | None:
    """Return the newest run of a child, which the parent may have started before it was reset."""
    started_by: RunKey | None = parent
    while started_by is not None:
        child = _child(conn, started_by, name)
        if child is not None and conn.execute(select(runs.c.status).where(run_condition(child))).first():
            return newest_successor(conn, child)
        started_by = _predecessor(conn, started_by)
    return None


def _predecessor(conn: Connection, key: RunKey) -> RunKey | None:
    """Return the run whose history a reset has copied into this one."""
    row = conn.execute(
        _PREDECESSOR, {"part": key.partition, "job": key.job_id, "at": key.scheduled_at}
    ).first()
    if row is None or row.seed in (None, str(key)):
        return None
    return key_of(key.job_id, row.rerun_of) if row.rerun_of else parse_run_id(row.continued or "")


def newest_successor(conn: Connection, key: RunKey) -> RunKey:
    """Return the last of the runs that repeat or continue this one and each other; the run itself if none does."""
    while True:
        parameters = {"part": key.partition, "job": key.job_id, "at": key.scheduled_at, "run": str(key)}
        row = conn.execute(_SUCCESSOR, parameters | {"own_job": own_run(key, 0).job_id}).first()
        if row is None:
            return key
        key = key_of(row.job_id, row.scheduled_at)


def _child(conn: Connection, parent: RunKey, name: str) -> RunKey | None:
    """Return a child by its number, or the newest with this ID. Cost: reads the parent's runs to find an ID."""
    if name.isdecimal():
        return own_run(parent, int(name)) if len(name) < 10 else None
    statement = (
        select(runs.c.scheduled_at)
        .where(*of_parent(parent), runs.c.task_kind == "workflow", runs.c.own["id"].astext == name)
        .order_by(runs.c.scheduled_at.desc())
        .limit(1)
    )
    at = conn.execute(statement).scalar()
    return None if at is None else RunKey(own_run(parent, 0).job_id, to_micros(at))


def of_parent(parent: RunKey) -> tuple[Any, ...]:
    """Return the conditions that select the runs of a workflow's activities and children. Index: runs_pkey."""
    return (
        runs.c.partition_id == parent.partition,
        runs.c.job_id == own_run(parent, 0).job_id,
        runs.c.scheduled_at > parent.scheduled_at,
        runs.c.scheduled_at <= parent.scheduled_at + CHILDREN_SPAN,
        runs.c.own[("task", "workflow", "runId")].astext.is_distinct_from(str(parent)),
    )


def names_of_children(conn: Connection, keys: Sequence[RunKey]) -> dict[RunKey, str]:
    """Return the workflow IDs of these children, without those whose parent is unknown."""
    columns = (
        [key.partition for key in keys],
        [key.job_id for key in keys],
        [key.scheduled_at for key in keys],
    )
    return {
        keys[n - 1]: (name if is_newest else str(RunKey(job_id, to_micros(at)))) + path
        for n, job_id, at, path, name, is_newest in driver(conn).execute(_NAMES, columns)
    }
