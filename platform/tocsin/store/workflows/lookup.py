"""Find workflows by their ID.

| ID | Workflow |
|---|---|
| `order-7` | the newest run of the job with this name |
| `run_…` | the run with this ID |
| `payout@run_…` | this run of a job, or the newest reset of it |
| `order-7/3`, `order-7/ship` | child of `order-7`, by its number or by the ID that its parent set |
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from datetime import datetime, timedelta
from typing import Any
from uuid import UUID

from sqlalchemy import Connection, select, text

from tocsin import ids
from tocsin.clock import to_micros
from tocsin.errors import NotFoundError
from tocsin.ids import RunKey, own_run, parse_run_id, partition_of_name
from tocsin.store.jobs import JobRef
from tocsin.store.runs.manual import key_of, run_condition
from tocsin.store.schema.tables import jobs, runs
from tocsin.store.shards.arrays import array, key_arguments
from tocsin.store.shards.connections import named_rows
from tocsin.store.shards.day_ranges import CHILDREN_SPAN, Days, read_in_groups, scan
from tocsin.store.shards.transactions import driver
from tocsin.store.workflows import starting

_MAX_DEPTH = 100
_LONGEST_RESET = timedelta(days=1)  # a reset inserts the new run before it ends the old one

# Index: runs_pkey, jobs_pkey, workflow_jobs_pkey. Returns the parent of a child, and the name of any other workflow.
# A detached child that was started by a worker of an earlier release has neither. A started workflow that has never
# ended cannot have a later run.
_PARENTS = """
SELECT k.n, coalesce(r.own ->> 'id', r.own ->> 'seq') AS id,
       (r.parent ->> 'job')::uuid AS parent_job, (r.parent ->> 'at')::timestamptz AS parent_at,
       CASE WHEN j.sort IS DISTINCT FROM 'hidden' THEN j.name END AS name, j.deleted_at,
       j.sort = 'started' AND r.has_never_ended AS is_newest
FROM unnest(%(partitions)s::int2[], %(jobs)s::uuid[], %(scheduled_times)s::timestamptz[])
     WITH ORDINALITY AS k (part, job, at, n)
LEFT JOIN LATERAL (
    SELECT own, coalesce(own -> 'of', own -> 'parent') AS parent,
           finished_at IS NULL AND past_attempts IS NULL AS has_never_ended
    FROM runs WHERE partition_id = k.part AND job_id = k.job AND scheduled_at = k.at AND ON_DAYS(scheduled_at) LIMIT 1
) r ON true
LEFT JOIN LATERAL (
    SELECT name, deleted_at, (SELECT sort FROM workflow_jobs WHERE partition_id = k.part AND job_id = k.job)
    FROM jobs WHERE partition_id = k.part AND job_id = k.job LIMIT 1
) j ON true
"""
# Index: runs_pkey. Cost: a look-up for each job and day.
_NEWEST_TIMES = """
SELECT k.job, (
    SELECT scheduled_at FROM runs WHERE partition_id = k.part AND job_id = k.job AND ON_DAYS(scheduled_at)
    ORDER BY scheduled_at DESC LIMIT 1)
FROM unnest(%s::int2[], %s::uuid[]) AS k (part, job)
"""
# Index: runs_pkey, workflow_events_pkey. The first event of a chapter names the run in which the workflow began.
_PREDECESSOR = text("""
SELECT r.rerun_of, r.own #>> '{task,workflow,runId}' AS continued, (
    SELECT e.data ->> 'seed' FROM workflow_events e
    WHERE e.partition_id = :part AND e.job_id = :job AND e.scheduled_at = :at AND e.number > 0
    ORDER BY e.number LIMIT 1) AS seed
FROM runs r WHERE r.partition_id = :part AND r.job_id = :job AND r.scheduled_at = :at
""")
# Index: runs_pkey. Cost: the later runs of the job on these days. A detached child is continued by the last of its
# own runs; see `resets`.
_SUCCESSOR = """
SELECT job_id, scheduled_at FROM runs
WHERE partition_id = %(part)s AND job_id = %(job)s AND scheduled_at > %(at)s AND ON_DAYS(scheduled_at)
  AND rerun_of = %(at)s
  AND NOT EXISTS (SELECT FROM workflow_jobs WHERE partition_id = %(part)s AND job_id = %(job)s AND sort = 'hidden')
UNION ALL
SELECT job_id, scheduled_at FROM (
    SELECT job_id, scheduled_at, own FROM runs
    WHERE partition_id = %(part)s AND job_id = %(own_job)s AND scheduled_at > %(at)s AND ON_DAYS(scheduled_at)
    ORDER BY scheduled_at DESC LIMIT 1
) r WHERE own #>> '{task,workflow,runId}' = %(run)s
ORDER BY scheduled_at DESC LIMIT 1
"""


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
    if (low := _earliest_successor_time(conn, key)) is None:
        return key
    resets = select(runs.c.rerun_of, runs.c.scheduled_at, runs.c.stands_for).where(
        runs.c.partition_id == key.partition,
        runs.c.job_id == key.job_id,
        runs.c.scheduled_at > key.scheduled_at,
        runs.c.rerun_of.is_not(None),
        runs.c.stands_for.is_not(None),
    )
    times = {key.scheduled_at}

    def read(days: Days) -> Any:
        return conn.execute(resets.where(days.clause(runs.c.scheduled_at)).order_by(runs.c.scheduled_at))

    for row in scan(driver(conn), read, low=low, oldest_first=True):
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
    while (successor := _successor(conn, key)) is not None:
        key = successor
    return key


def _successor(conn: Connection, key: RunKey) -> RunKey | None:
    if (low := _earliest_successor_time(conn, key)) is None:
        return None
    arguments = {"part": key.partition, "job": key.job_id, "at": key.scheduled_at, "run": str(key)}
    arguments["own_job"] = own_run(key, 0).job_id
    rows = scan(
        driver(conn), lambda days: named_rows(driver(conn), days.bind(_SUCCESSOR), arguments), low=low
    )
    return next((key_of(row.job_id, row.scheduled_at) for row in rows), None)


def _earliest_successor_time(conn: Connection, key: RunKey) -> datetime | None:
    """Return a time before which no run repeats or continues this one; None if it has never ended."""
    run = conn.execute(select(runs.c.finished_at, runs.c.past_attempts).where(run_condition(key))).first()
    if run is None or run.past_attempts is not None:  # a redrive has removed the time of its first end
        return key.scheduled_at
    return None if run.finished_at is None else max(key.scheduled_at, run.finished_at - _LONGEST_RESET)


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

    def read(group: Sequence[RunKey]) -> list[tuple[RunKey, Any]]:
        rows = named_rows(driver(conn), Days.of_keys(group).bind(_PARENTS), key_arguments(group))
        return [(group[row.n - 1], row) for row in rows]

    # One generation at a time: a detached child that was reset may be many days after its parent.
    paths = {key: (key, "") for key in keys}
    roots: dict[RunKey, Any] = {}
    while ancestors := list({ancestor for ancestor, _ in paths.values()} - roots.keys()):
        rows = dict(read_in_groups(driver(conn), ancestors, lambda key: key, read))
        roots |= {key: row for key, row in rows.items() if row.parent_job is None}
        for key, (ancestor, path) in paths.items():
            if ancestor not in roots:
                row = rows[ancestor]
                paths[key] = key_of(row.parent_job, row.parent_at), f"/{row.id}{path}"
    newest = newest_times(conn, {key.job_id for key, row in roots.items() if row.name and not row.is_newest})
    names = {
        key: row.name
        if not row.deleted_at and (row.is_newest or newest.get(key.job_id) == key.scheduled_at)
        else str(key)
        for key, row in roots.items()
        if row.name
    }
    return {key: names[root] + path for key, (root, path) in paths.items() if root in names}


def newest_times(
    conn: Connection, job_ids: Collection[UUID], low: datetime | None = None
) -> dict[UUID, datetime]:
    """Return the time of the newest run of each job that has one. Days before that of `low` are not searched.

    Cost: the days back to the oldest of these runs; all days if a job has none.
    """
    times: dict[UUID, datetime] = {}
    pending = list(job_ids)

    def read(days: Days) -> list[list[Any]]:
        arguments = array([*map(ids.partition_of, pending)]), array(pending)
        return [named_rows(driver(conn), days.bind(_NEWEST_TIMES), arguments)]

    batches = scan(driver(conn), read, low=low)
    while pending and (rows := next(batches, None)):
        times |= {job_id: at for job_id, at in rows if at is not None}
        pending = [job_id for job_id, at in rows if at is None]
    return times
