"""Definition of stuck workflows in SQL, for lists, counts, metrics and notifications.

A workflow is *stuck* if it is unlikely to continue without a person: an activity has failed MIN_FAILURES times and is
still being retried; workers keep returning the workflow or an activity, because they lack its code or the code does
not match the history; or one of them is *unserved*: it is in a queue that no worker consumes. A paused workflow is
not stuck.

Weakness: no index has the pool of a run, so unserved runs are searched only among the oldest queued runs
(`queued_runs_sql`).
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import Any

from psycopg import Connection

from tocsin.config.queues import own_kind, parse_queue
from tocsin.model.tasks.task_kinds import OWN_QUEUES
from tocsin.store.schema.live_runs import WORKFLOW_STATE_SQL
from tocsin.store.shards.connections import session_settings

MIN_FAILURES = 3  # also in the database function workflow_state
MAX_QUEUED_RUNS = 50_000
MAX_QUEUED_RUNS_OF_PARTITION = 1_000
# Workers with different code pass a run on for a moment. An attempt that lasts a minute has probably recovered.
IS_STUCK_SQL = f"""{WORKFLOW_STATE_SQL} = 'troubled' AND (own IS NULL OR origin = 'workflow') AND CASE
    WHEN reason = 'handed_over'
        THEN suspension IS NULL AND error IS NOT NULL AND attempt_started_at < now() - interval '5 s'
    WHEN poll_url IS NOT NULL THEN false WHEN status = 'scheduled' THEN true
    ELSE attempt > {MIN_FAILURES} AND (status <> 'running' OR attempt_started_at > now() - interval '1 min') END"""

# Queues that workers consume, as `kind/tier/pool`; None if they are unknown, so that no run is unserved.
ServedQueues = Sequence[str] | None
# Reads the whole table, which has one row per worker. NULL stands for an older worker, whose queues are unknown.
_SERVED = """
SELECT DISTINCT unnest(coalesce(queues, '{NULL}')) FROM workers
WHERE expires_at > clock_timestamp() AND duty = 'serving'
"""
POOL_SQL = """concat_ws('@', coalesce(runs.own ->> 'pool', (
    SELECT j.pool FROM jobs j WHERE j.partition_id = runs.partition_id AND j.job_id = runs.job_id)),
    nullif(runs.release, 'celery:'))"""


def queued_runs_sql(partitions: str, condition: str = "true") -> str:
    """Return a query for the oldest queued runs of the partitions that a query selects. Index: runs_queued.

    With a limit for each partition, the activities of one large workflow do not hide all other runs.
    """
    return f"""SELECT r.* FROM ({partitions}) p (part), LATERAL (
        SELECT partition_id, job_id, scheduled_at, status, origin, task_kind, tier, own, created_at, release
        FROM live_runs WHERE partition_id = p.part AND status = 'queued' AND {condition}
        ORDER BY fired_at LIMIT {MAX_QUEUED_RUNS_OF_PARTITION}
    ) r LIMIT {MAX_QUEUED_RUNS}"""


def is_unserved_sql(served: str) -> str:
    """Return the condition for an unserved workflow or activity in `runs`; `served` is the SQL of ServedQueues.

    The age is that of the run, because `fired_at` changes whenever a worker passes the run on.
    """
    return f"""CASE WHEN status = 'queued' AND created_at < now() - interval '5 s'
        AND (origin = 'workflow' OR task_kind = 'workflow' AND own IS NULL)
    THEN concat(CASE WHEN task_kind IN {OWN_QUEUES} THEN task_kind END, '/', tier, '/', {POOL_SQL})
         <> ALL(CAST({served} AS text[])) END"""


# Index: runs_queued, one probe for each partition that has queued runs.
_BUSY_PARTITIONS = """WITH RECURSIVE busy (part) AS (
    SELECT -1
    UNION ALL
    SELECT (SELECT partition_id::int4 FROM live_runs r WHERE status = 'queued' AND partition_id > b.part
            ORDER BY r.partition_id LIMIT 1)
    FROM busy b WHERE b.part IS NOT NULL
) SELECT part FROM busy WHERE part >= 0"""
# The key of a run that is a workflow, and for an activity the key of its workflow.
_WORKFLOW_KEY = """partition_id,
    CASE WHEN task_kind = 'workflow' THEN job_id ELSE (own #>> '{of,job}')::uuid END AS job_id,
    CASE WHEN task_kind = 'workflow' THEN scheduled_at ELSE (own #>> '{of,at}')::timestamptz END AS scheduled_at"""

# Whether the workflow `r` is paused. Index: workflow_inbox_pkey.
IS_PAUSED_SQL = """EXISTS (
    SELECT FROM workflow_inbox i WHERE i.partition_id = r.partition_id AND i.job_id = r.job_id
      AND i.scheduled_at = r.scheduled_at AND i.kind = 'pause' OFFSET 0)"""


def _unpaused_sql(keys: str) -> str:
    return f"""
SELECT w.* FROM ({keys}) r, LATERAL (
    SELECT * FROM workflows w
    WHERE w.partition_id = r.partition_id AND w.job_id = r.job_id AND w.scheduled_at = r.scheduled_at OFFSET 0) w
WHERE NOT {IS_PAUSED_SQL}"""


def workflows_sql(limit: str = "ALL") -> str:
    """Return a query for the rows of `workflows` that are stuck. Its argument `served` is a ServedQueues.

    Index: runs_workflows, runs_queued, workflows_pkey. Cost: the troubled runs of the shard until `limit` are stuck,
    and its oldest queued runs.
    """
    return _unpaused_sql(f"""
    (SELECT {_WORKFLOW_KEY} FROM live_runs WHERE {IS_STUCK_SQL} LIMIT {limit})
    UNION
    SELECT {_WORKFLOW_KEY} FROM ({queued_runs_sql(_BUSY_PARTITIONS)}) runs WHERE {is_unserved_sql("%(served)s")}""")


def reads_all_queued_runs(conn: Connection[Any]) -> bool:
    """Return whether `workflows_sql` stays below its limits for queued runs."""
    statement = f"""
SELECT coalesce(sum(size) < {MAX_QUEUED_RUNS} AND max(size) < {MAX_QUEUED_RUNS_OF_PARTITION}, true)
FROM (SELECT count(*) AS size FROM ({queued_runs_sql(_BUSY_PARTITIONS)}) runs GROUP BY partition_id) sizes
"""
    return bool(conn.execute(statement.encode()).fetchall()[0][0])


def notify(conn: Connection[Any], partitions: Collection[int]) -> None:
    """Add an event for each run of a job with `notify` that has been stuck for a minute, once for each run.

    Index: runs_workflows, workflows_pkey, jobs_pkey. Cost: the troubled runs of the shard. Runs without a worker have
    an event of their own (`reaping.report_unserved`).
    """
    keys = f"""
    SELECT DISTINCT {_WORKFLOW_KEY} FROM live_runs WHERE {IS_STUCK_SQL} AND partition_id = ANY(%s)
      AND CASE WHEN reason = 'handed_over' THEN attempt_started_at ELSE started_at END < now() - interval '1 min'"""
    statement = f"""
WITH roots AS MATERIALIZED (
    SELECT top.ctid FROM ({_unpaused_sql(keys)}) w, LATERAL (
        SELECT FROM jobs j WHERE j.partition_id = w.partition_id AND j.job_id = w.root_job
          AND j.extras ? 'notify' OFFSET 0
    ) job, LATERAL (
        SELECT ctid FROM workflows t WHERE t.partition_id = w.partition_id AND t.job_id = w.root_job
          AND t.scheduled_at = w.root_at AND t.is_stuck_notified IS NULL FOR NO KEY UPDATE SKIP LOCKED
    ) top
), marked AS (
    UPDATE workflows SET is_stuck_notified = true WHERE ctid = ANY(ARRAY(SELECT ctid FROM roots))
    RETURNING partition_id, job_id, scheduled_at, namespace
)
INSERT INTO job_events (partition_id, job_id, scheduled_at, source, namespace, created_at)
SELECT partition_id, job_id, scheduled_at, 'stuck', namespace, clock_timestamp() FROM marked
"""
    with session_settings(conn):
        conn.execute(statement.encode(), (sorted(partitions),), prepare=False)


def served_queues(conn: Connection[Any]) -> ServedQueues:
    """Return the queues of the workers that are in service. The connection must be to the first shard."""
    names = [name for (name,) in conn.execute(_SERVED)]
    return (
        None if None in names else sorted({"/".join((own_kind(name), *parse_queue(name))) for name in names})
    )
