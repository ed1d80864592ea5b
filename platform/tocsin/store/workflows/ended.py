"""Queries to workflows that have ended: a separate run lets a worker replay the history and answer.

The workflow itself does not change. The query waits in its inbox, like a query to a running workflow.
"""

from __future__ import annotations

import json
from typing import Any

from sqlalchemy import Connection, text

from tocsin.ids import RunKey, own_run
from tocsin.store.runs import manual
from tocsin.store.schema.day_ranges import Days
from tocsin.store.shards.transactions import database_now

# Name of the workflow that these runs execute. Workers of earlier releases do not know it and pass the run on.
QUERY_ENDED = "tocsin.query"
# The run is cancelled if no worker with the workflow's code has started it by then.
_START_WITHIN = "10 minutes"
_TIMEOUT_SECONDS = 60

# The workflow's run is locked, so the numbers of these runs follow each other. Index: runs_pkey, jobs_pkey.
_ASK = """
WITH asked AS MATERIALIZED (
    SELECT j.*, r.job_version, r.tier AS run_tier, coalesce(r.own ->> 'pool', j.pool) AS run_pool,
           coalesce(r.own, j.definition) #>> '{task,workflow,name}' AS function
    FROM runs r JOIN jobs j ON j.partition_id = r.partition_id AND j.job_id = r.job_id
    WHERE r.partition_id = :part AND r.job_id = :job AND r.scheduled_at = :scheduled_at
), question AS (
    INSERT INTO workflow_inbox (partition_id, job_id, scheduled_at, kind, item, data)
    VALUES (:part, :job, :scheduled_at, 'query', :item, CAST(:data AS jsonb))
), hidden AS (
    INSERT INTO jobs (partition_id, job_id, namespace, name, owner, labels, definition, task_kind, tier, pool,
                      timeout_us, overlap, max_running, queue_limit, deleted_at)
    SELECT partition_id, :own_job, namespace, name, owner, labels, definition, 'workflow', tier, run_pool,
           timeout_us, 'allow', max_running, queue_limit, clock_timestamp() FROM asked ON CONFLICT DO NOTHING
), known AS (
    INSERT INTO workflow_jobs (partition_id, job_id, sort) VALUES (:part, :own_job, 'hidden') ON CONFLICT DO NOTHING
)
INSERT INTO runs (partition_id, job_id, scheduled_at, status, origin, attempt, job_version, tier, task_kind, own)
SELECT partition_id, :own_job, coalesce(
           (SELECT max(r.scheduled_at) FROM runs r
            WHERE r.partition_id = :part AND r.job_id = :own_job AND ON_DAYS(r.scheduled_at)),
           :scheduled_at
       ) + interval '1 microsecond', 'scheduled', 'manual', 0, job_version, run_tier, 'workflow',
       jsonb_build_object(
           'task', jsonb_build_object('workflow', jsonb_build_object(
               'name', CAST(:name AS text), 'args', jsonb_build_array(CAST(:run AS text), function))),
           'timeoutSec', CAST(:timeout AS int), 'retryPolicy', '{}'::jsonb,
           'startBy', clock_timestamp() + CAST(:give_up AS interval))
FROM asked RETURNING scheduled_at, job_version
"""


def ask(conn: Connection, key: RunKey, answer_id: str, query: dict[str, Any]) -> None:
    """Send a query to a workflow that has ended; this transaction must have locked its run."""
    # Not the job of the workflow's activities: a retry of the workflow adds runs to that one.
    own_job = own_run(own_run(key, 0), 0).job_id
    row = conn.execute(
        text(Days.with_children([key]).bind(_ASK)),
        {
            "part": key.partition,
            "job": key.job_id,
            "scheduled_at": key.scheduled_at,
            "own_job": own_job,
            "item": answer_id,
            "data": json.dumps(query),
            "run": str(key),
            "name": QUERY_ENDED,
            "timeout": _TIMEOUT_SECONDS,
            "give_up": _START_WITHIN,
        },
    ).one()
    manual.put_run_trigger(
        conn,
        own_job,
        row.scheduled_at,
        fire_at=database_now(conn),
        attempt=1,
        job_version=row.job_version,
        has_overlap_policy=False,
    )
