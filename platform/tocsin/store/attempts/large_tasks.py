"""Tasks with large arguments, which are stored apart from the fields that statements read.

PostgreSQL decompresses a whole `jsonb` value for each field that a statement reads. `runs.own` and `jobs.definition`
therefore have only an *outline* of such a task. The whole task of a workflow's step is in `runs.changed_task`, and
the arguments of a started workflow are in `jobs.json_body`; workers of 0.5.0 read both columns as well.

A claim returns the outline, so its size does not depend on the values.
"""

from __future__ import annotations

from msgspec.structs import replace

from tocsin.errors import ShardUnavailableError
from tocsin.store.attempts.records import Claimed
from tocsin.store.shards.arrays import run_arguments
from tocsin.store.shards.async_connections import Connection
from tocsin.workflows.values.exact_json import task_with_body

EXTRA_SECONDS = 60.0  # for a statement with large values
# Index: runs_pkey, jobs_pkey.
_READ = """
SELECT r.changed_task, j.definition -> 'task', CASE WHEN j.json_version = j.version THEN j.json_body END
FROM runs r JOIN jobs j USING (partition_id, job_id)
WHERE r.partition_id = %(partition)s AND r.job_id = %(job)s AND r.scheduled_at = %(at)s
"""


async def with_whole_task(conn: Connection, claimed: Claimed) -> Claimed:
    """Return a claim with the task in place of its outline. Raises ShardUnavailableError."""
    key = claimed.lease.key
    if (row := await (await conn.execute(_READ, run_arguments(key))).fetchone()) is None:
        raise ShardUnavailableError(f"partition {key.partition} is being moved")
    task, job_task, body = row
    if task is None:
        task = task_with_body(job_task, body)
    else:
        for kind, outline in claimed.task.items():  # it has the details of the last heartbeat
            task[kind] |= {name: value for name, value in outline.items() if task[kind].get(name) != value}
    return replace(claimed, task=task, task_text="", is_outline=False)
