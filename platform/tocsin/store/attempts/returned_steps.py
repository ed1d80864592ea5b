"""Results of the steps of workflows that a worker returns without having begun them.

The facts are read while the workflow is locked: its limit `schedule_to_start` and its resume pass over claimed runs.
"""

from __future__ import annotations

from collections.abc import Sequence
from datetime import timedelta
from typing import Any

from msgspec.structs import replace

from tocsin.model.status import Reason, Suspension
from tocsin.store.attempts.records import Ending, Result
from tocsin.store.run_sql.held_runs import hold_of
from tocsin.store.shards.arrays import key_arguments
from tocsin.store.shards.async_connections import Connection, execute_long
from tocsin.store.shards.day_ranges import Days

# Index: runs_pkey of the scheduled days, workflow_inbox_pkey.
READ = f"""
SELECT k.n, (r.own ->> 'startBy')::timestamptz <= (SELECT clock_timestamp()) AS is_overdue, ({hold_of("r")}) AS hold
FROM unnest(%(partitions)s::int2[], %(jobs)s::uuid[], %(scheduled_times)s::timestamptz[])
     WITH ORDINALITY AS k (partition_id, job_id, scheduled_at, n)
CROSS JOIN LATERAL (
    SELECT * FROM runs r WHERE r.partition_id = k.partition_id AND r.job_id = k.job_id
      AND r.scheduled_at = k.scheduled_at AND ON_DAYS(r.scheduled_at) LIMIT 1) r
"""


async def revise(conn: Connection, results: Sequence[Result]) -> Sequence[Result]:
    """Return the results, with those of returned steps adapted to what has happened since their claims."""
    returned = [
        result.lease.key
        for result in results
        if result.ending is Ending.PASS_ON and (result.lease.of or result.lease.is_workflow)
    ]
    if not returned:
        return results
    statement = Days.of_keys(returned).bind(READ)
    cursor = await execute_long(conn, statement, key_arguments(returned), named_rows=True)
    rows = {returned[row.n - 1]: row for row in await cursor.fetchall()}
    return [_revised(result, row) if (row := rows.get(result.lease.key)) else result for result in results]


def _revised(result: Result, row: Any) -> Result:
    is_first = result.lease.attempt == 1
    is_activity = not result.lease.is_workflow
    result = replace(result, has_started=not (is_first and is_activity))
    if is_first and row.is_overdue:
        reason = Reason.SCHEDULE_TO_START if is_activity else Reason.CANCELLED
        return replace(result, ending=Ending.CANCELLED, reason=reason)
    if result.suspension is Suspension.PAUSE and row.hold != "pause":
        return replace(result, delay=timedelta(0))
    return result
