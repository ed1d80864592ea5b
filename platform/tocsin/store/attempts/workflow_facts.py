"""Facts that only the claims of workflows and of their steps need.

A claim of workflows or activities returns them itself. In any other claim they cost a second statement.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from tocsin.ids import RunKey
from tocsin.store.run_sql.held_runs import hold_of
from tocsin.store.shards.arrays import key_arguments
from tocsin.store.shards.async_connections import Connection, execute_long, session_settings
from tocsin.store.shards.day_ranges import Days

# Of the run `r`. Index: workflow_jobs_pkey, workflow_inbox_pkey.
COLUMNS = f"""r.task_kind = 'workflow' AND r.own IS NULL AND r.start_key IS NULL AND NOT EXISTS (
        SELECT FROM workflow_jobs w WHERE w.partition_id = r.partition_id AND w.job_id = r.job_id
        AND w.sort <> 'job' OFFSET 0) AS is_workflow_job,
    r.task_kind = 'workflow' AND EXISTS (
        SELECT FROM workflow_inbox i WHERE i.partition_id = r.partition_id AND i.job_id = r.job_id
        AND i.scheduled_at = r.scheduled_at OFFSET 0) AS has_messages,
    CASE WHEN r.own IS NOT NULL THEN ({hold_of("r")}) END AS hold"""
# Index: runs_pkey of the scheduled days.
READ = f"""
SELECT k.n, {COLUMNS}
FROM unnest(%(partitions)s::int2[], %(jobs)s::uuid[], %(scheduled_times)s::timestamptz[])
     WITH ORDINALITY AS k (partition_id, job_id, scheduled_at, n)
CROSS JOIN LATERAL (
    SELECT * FROM runs r WHERE r.partition_id = k.partition_id AND r.job_id = k.job_id
      AND r.scheduled_at = k.scheduled_at AND ON_DAYS(r.scheduled_at) LIMIT 1) r
"""


async def read(conn: Connection, keys: Sequence[RunKey]) -> dict[RunKey, Any]:
    """Return the COLUMNS of these runs."""
    async with session_settings(conn):
        cursor = await execute_long(conn, Days.of_keys(keys).bind(READ), key_arguments(keys), named_rows=True)
    return {keys[row.n - 1]: row for row in await cursor.fetchall()}
