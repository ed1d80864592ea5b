"""Function, arguments and context of a started workflow after its ID was started again.

The runs of an ID share one job, which each start overwrites. An earlier call is in the first event of its run's
history, or else in the run's `changed_task`. Limits and other options are always those of the job.
"""

from __future__ import annotations

import json
from datetime import datetime
from typing import Any

from sqlalchemy import Connection

from tocsin.errors import ConflictError
from tocsin.ids import RunKey
from tocsin.store.jobs import Job
from tocsin.store.shards.arrays import run_arguments
from tocsin.store.transitions import details
from tocsin.workflows.values.exact_json import from_text

Task = dict[str, Any]
_CALL = ("name", "args", "kwargs", "context")
# Index: the primary keys.
_OF_JOB = "partition_id = %(partition)s AND job_id = %(job)s"
_LAST_START = f"SELECT created_at FROM workflow_jobs WHERE {_OF_JOB} AND sort = 'started'"
_REPEATED_RUN = f"SELECT rerun_of FROM runs WHERE {_OF_JOB} AND scheduled_at = %(at)s"
_FIRST_EVENT = f"SELECT data FROM workflow_events WHERE {_OF_JOB} AND scheduled_at = %(at)s AND number = 1"


def keep_call(conn: Connection, key: RunKey, old: Task, new: Task) -> None:
    """Store the call with the ID's last run if its history lacks it. The next start must not be recorded yet."""
    if not _is_of_earlier_start(conn, key):
        task = json.dumps(_with_call(new, old["workflow"]))
        is_replaced = task != json.dumps(_with_call(new, new["workflow"]))
        conn.exec_driver_sql(
            details.KEEP_CALL, run_arguments(key) | {"task": task, "is_replaced": is_replaced}
        )


def task_for_retry(conn: Connection, key: RunKey, job: Job, kept: Task | None) -> Task | None:
    """Return the task that repeats a workflow; None for that of the job. Raises ConflictError `workflow_id_taken`."""
    task = job.document["task"]
    if job.version == 1 or "workflow" not in task or not _is_of_earlier_start(conn, key):
        return None
    event = conn.exec_driver_sql(_FIRST_EVENT, run_arguments(key)).scalar()
    call = kept["workflow"] if kept else from_text(event or {})
    if call.get("name") != task["workflow"]["name"]:
        raise ConflictError(
            f"a later start of {job.name} has replaced the {'function' if call else 'arguments'} of {key}",
            code="workflow_id_taken",
            fix=f"start the workflow again, or continue it with `tocsin workflow reset {key}`",
        )
    return _with_call(task, call)


def _with_call(task: Task, call: dict[str, Any]) -> Task:
    options = {name: value for name, value in task["workflow"].items() if name not in _CALL}
    return {"workflow": {name: call[name] for name in _CALL if name in call} | options}


def _is_of_earlier_start(conn: Connection, key: RunKey) -> bool:
    """Return whether a run, or the first one that it repeats, precedes the last start of its ID."""
    arguments = run_arguments(key)
    if (started_at := conn.exec_driver_sql(_LAST_START, arguments).scalar()) is None:
        return False
    scheduled_at: datetime | None = key.scheduled_at
    while scheduled_at is not None and scheduled_at >= started_at:
        scheduled_at = conn.exec_driver_sql(_REPEATED_RUN, arguments | {"at": scheduled_at}).scalar()
    return scheduled_at is not None
