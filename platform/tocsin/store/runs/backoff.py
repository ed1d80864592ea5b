"""End the backoff of a run. Only the time of its trigger changes, so the planned attempt is sent once."""

from __future__ import annotations

from typing import Any

from psycopg import Connection

from tocsin.ids import RunKey
from tocsin.store.shards.arrays import run_arguments

_OF_RUN = "partition_id = %(partition)s AND job_id = %(job)s AND scheduled_at = %(at)s"
_LATER_TRIGGER = f"triggers WHERE {_OF_RUN} AND kind = 'run' AND fire_at > clock_timestamp()"
# Index: triggers_job, runs_pkey, workflow_events_pkey. The trigger of a retry has a higher attempt than its run. A
# failed workflow instead sleeps until the time in its last event.
_END = f"""
WITH run AS MATERIALIZED (
    SELECT attempt, reason FROM runs WHERE {_OF_RUN} AND status = 'scheduled' AND started_at IS NOT NULL
), later AS MATERIALIZED (
    SELECT fire_at, attempt FROM {_LATER_TRIGGER} ORDER BY fire_at LIMIT 1 FOR UPDATE
), failure AS (
    UPDATE workflow_events SET data = data || jsonb_build_object('retryAt', at)
    WHERE {_OF_RUN} AND number = (SELECT max(number) FROM workflow_events WHERE {_OF_RUN})
      AND kind = 'failed' AND data ? 'retryAt' AND EXISTS (SELECT FROM run, later WHERE reason = 'sleeping')
    RETURNING 1
)
UPDATE triggers t SET fire_at = clock_timestamp() FROM run, later
WHERE {_OF_RUN} AND t.fire_at = later.fire_at AND (later.attempt > run.attempt OR EXISTS (SELECT FROM failure))
"""


def end(conn: Connection[Any], key: RunKey) -> bool:
    """Make the next attempt due; return False if the run does not wait for one."""
    return conn.execute(_END.encode(), run_arguments(key)).rowcount > 0
