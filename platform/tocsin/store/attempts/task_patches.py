"""Tasks of runs that were started with changes. Each attempt applies the patches to the job's present task."""

from __future__ import annotations

import json

from msgspec.structs import replace
from pydantic import ValidationError

from tocsin.model.merge import overlay
from tocsin.model.tasks.task import Task
from tocsin.store.attempts.claimed_tasks import Patches
from tocsin.store.attempts.records import Claimed
from tocsin.store.shards.arrays import run_arguments
from tocsin.store.shards.async_connections import Connection
from tocsin.store.transitions import details

_FIX = "start a new run with changes that fit it"


async def with_patches(conn: Connection, claimed: Claimed, patches: Patches) -> Claimed:
    """Return the claim with the patched task of its job, and store that task if it is new."""
    if (kind := next(iter(patches.job_task))) not in claimed.task:
        return claimed.with_bad_task(f"the changes of this run do not fit a task of the kind {kind}; {_FIX}")
    document = {"task": patches.job_task}
    for patch in patches.changes:
        document = overlay(document, {"task": patch})
    try:
        task = Task.model_validate(document["task"]).model_dump(mode="json")
    except ValidationError as error:
        problem = error.errors()[0]["msg"]
        return claimed.with_bad_task(
            f"the changes of this run do not fit the present task: {problem}; {_FIX}"
        )
    if (text := json.dumps(task)) != json.dumps(claimed.task):
        await conn.execute(details.SET_CHANGED_TASK, run_arguments(claimed.lease.key) | {"task": text})
    return replace(claimed, task=task)
