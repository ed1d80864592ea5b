"""Statements that change a run and keep its status. Those of workers follow the rules of `attempts`."""

from tocsin.store.run_sql import time_limits
from tocsin.store.run_sql.routing import QUEUE

# Index: runs_pkey of the scheduled day. For a poison run, whose claim leaves the start time empty: if the worker dies, only
# the started run loses an attempt, because the others were only claimed. Repeating it only updates the start time.
START_POISON_RUN = """
UPDATE runs SET attempt_started_at = clock_timestamp()
WHERE partition_id = %s AND job_id = %s AND scheduled_at = %s AND attempt = %s AND lease_token = %s
"""

# Index: runs_pkey of the scheduled days. Cost: one probe and one new row version per run. The lease is not renewed
# beyond the deadline: a worker that hangs but still sends heartbeats cannot keep a run for ever. A Celery task is
# exempt, because its worker cannot stop the app's code, which may still send it. A run awaiting a callback has its
# lease until the deadline, which a late heartbeat must not shorten. The CASE keeps the planner from taking `IS NULL`
# for a rare condition, and comparing all runs of a new day with each key.
HEARTBEAT = f"""
WITH clock AS MATERIALIZED (SELECT clock_timestamp() AS now), held AS MATERIALIZED (
    SELECT * FROM unnest(%(partitions)s::int2[], %(jobs)s::uuid[], %(scheduled_times)s::timestamptz[], %(attempts)s::int4[],
                         %(tokens)s::uuid[]) AS a (partition_id, job_id, scheduled_at, attempt, token)
    ORDER BY partition_id, job_id, scheduled_at
)
UPDATE runs r SET lease_expires_at = least(c.now + %(lease)s, c.now + {time_limits.OWN_LEASE},
                                           CASE WHEN r.task_kind <> 'celery' THEN r.deadline_at + %(grace)s END)
FROM held h, clock c
WHERE r.partition_id = h.partition_id AND r.job_id = h.job_id AND r.scheduled_at = h.scheduled_at
  AND ON_DAYS(r.scheduled_at) AND r.attempt = h.attempt
  AND CASE WHEN r.suspension IS NULL THEN r.lease_token = h.token END
RETURNING r.job_id, r.scheduled_at, r.cancel_requested
"""

# Index: runs_pkey. An extension restarts the timeout, within the limit of all attempts. A run awaiting a callback has its
# lease until the deadline.
PROGRESS = f"""
UPDATE runs r SET progress = coalesce(%(percent)s, r.progress), progress_note = coalesce(%(note)s, r.progress_note),
       deadline_at = CASE WHEN %(extend)s THEN e.until ELSE r.deadline_at END,
       lease_expires_at = CASE WHEN %(extend)s AND r.suspension = 'callback' THEN e.until
                               ELSE r.lease_expires_at END
FROM jobs j CROSS JOIN LATERAL (
    SELECT least(clock_timestamp() + {time_limits.timeout("j")}, r.started_at + {time_limits.total("j")}) AS until
    FROM runs r WHERE r.partition_id = %(partition)s AND r.job_id = %(job)s AND r.scheduled_at = %(scheduled_at)s
) e
WHERE r.partition_id = %(partition)s AND r.job_id = %(job)s AND r.scheduled_at = %(scheduled_at)s
  AND j.partition_id = r.partition_id AND j.job_id = r.job_id AND r.lease_token = %(token)s
"""

# Index: runs_pkey of the scheduled days. Details that an activity sent with its heartbeat, for its next attempt.
NOTE = """
UPDATE runs r SET own = jsonb_set(r.own, '{task,activity}', r.own #> '{task,activity}' || k.details)
FROM unnest(%(partitions)s::int2[], %(jobs)s::uuid[], %(scheduled_times)s::timestamptz[], %(tokens)s::uuid[], %(details)s::jsonb[])
     AS k (partition_id, job_id, scheduled_at, token, details)
WHERE r.partition_id = k.partition_id AND r.job_id = k.job_id AND r.scheduled_at = k.scheduled_at
  AND ON_DAYS(r.scheduled_at) AND r.lease_token = k.token
"""

# Index: runs_pkey of the scheduled day.
EXTEND = """
UPDATE runs SET deadline_at = greatest(deadline_at, clock_timestamp() + %s)
WHERE partition_id = %s AND job_id = %s AND scheduled_at = %s AND lease_token = %s
"""

# Index: runs_pkey of the scheduled days. Stores labels set by the code of workflows; after STORE_TASKS, in the same transaction.
LABEL = """
UPDATE runs r SET labels = jsonb_strip_nulls(coalesce(r.labels, '{}') || k.labels)
FROM unnest(%(partitions)s::int2[], %(jobs)s::uuid[], %(scheduled_times)s::timestamptz[], %(labels)s::jsonb[])
     AS k (partition_id, job_id, scheduled_at, labels)
WHERE r.partition_id = k.partition_id AND r.job_id = k.job_id AND r.scheduled_at = k.scheduled_at AND ON_DAYS(r.scheduled_at)
"""

# Index: runs_pkey of the scheduled day. The end of the workflow task replaces `wait_state`, and so removes the mark.
DELAY_MESSAGES = """
UPDATE runs SET wait_state = (coalesce(wait_state::jsonb, '{}') || jsonb_build_object('closingUntil', clock_timestamp() + %s))::json
WHERE partition_id = %s AND job_id = %s AND scheduled_at = %s AND lease_token = %s
"""

_RUN = "partition_id = %(partition)s AND job_id = %(job)s AND scheduled_at = %(at)s"
# Index: runs_pkey of the day. Gives a new run what it takes over from the run that it repeats.
INHERIT = f"UPDATE runs SET kept_time = %(kept_time)s, upstreams = %(upstreams)s::jsonb WHERE {_RUN}"
PATCH_TASK = f"UPDATE runs SET changed_task = %(task)s::json, task_patches = %(patches)s::json WHERE {_RUN}"
# For a claimed run whose job was edited.
SET_CHANGED_TASK = f"UPDATE runs SET changed_task = %(task)s::json WHERE {_RUN}"
# Gives the new run of a reset what it takes over.
MARK_RESET = f"""
UPDATE runs SET started_at = clock_timestamp(), labels = %(labels)s, kept_time = %(kept_time)s, stands_for = %(stands_for)s
WHERE {_RUN}
"""
# Makes the end of a live workflow call the function `workflow_ended`, which marks its links.
WATCH_END = f"UPDATE runs SET has_own = true WHERE {_RUN} AND finished_at IS NULL RETURNING true"
SET_START_KEY = f"UPDATE runs SET start_key = %(start_key)s WHERE {_RUN}"
# Index: also workflow_events_pkey. A failed run always needs its call, because a redrive can follow any later start.
KEEP_CALL = f"""
UPDATE runs SET changed_task = %(task)s::json WHERE {_RUN} AND (%(is_replaced)s OR status = 'failed')
  AND NOT EXISTS (SELECT FROM workflow_events WHERE {_RUN} AND number = 1)
"""

_NO_WORKER = "'no worker serves its pool'"
# Index: runs_pkey of the scheduled days, jobs_pkey. Notifies queued runs of jobs whose queue is not among the `served`
# ones. Their error, which a claim removes, keeps them from being notified again.
REPORT_UNSERVED = f"""
WITH unserved AS MATERIALIZED (
    SELECT r.partition_id, r.job_id, r.scheduled_at, j.namespace
    FROM unnest(%(partitions)s::int2[], %(jobs)s::uuid[], %(scheduled_times)s::timestamptz[])
         AS k (partition_id, job_id, scheduled_at)
    JOIN jobs j USING (partition_id, job_id)
    CROSS JOIN LATERAL (
        SELECT r.partition_id, r.job_id, r.scheduled_at FROM runs r
        WHERE r.partition_id = k.partition_id AND r.job_id = k.job_id AND r.scheduled_at = k.scheduled_at
          AND ON_DAYS(r.scheduled_at)
          AND (r.status = 'queued' AND r.own IS NULL AND r.suspension IS NULL AND r.error IS DISTINCT FROM {_NO_WORKER}
               AND {QUEUE} <> ALL(%(served)s::text[])) IS TRUE
        FOR NO KEY UPDATE SKIP LOCKED
    ) r
    WHERE j.extras ? 'notify'
), events AS (
    INSERT INTO job_events (partition_id, job_id, scheduled_at, source, namespace, created_at)
    SELECT partition_id, job_id, scheduled_at, 'no_worker', namespace, clock_timestamp() FROM unserved
)
UPDATE runs r SET error = {_NO_WORKER} FROM unserved u
WHERE r.partition_id = u.partition_id AND r.job_id = u.job_id AND r.scheduled_at = u.scheduled_at AND ON_DAYS(r.scheduled_at)
"""

# Index: runs_queued, runs_leased. In the target of a move; see `moves/sql.py`: SETTLE_PARTITIONS.
SETTLE_QUEUED = """
UPDATE runs SET fired_at = clock_timestamp()
WHERE partition_id BETWEEN %(first)s AND %(last)s AND ON_DAYS(scheduled_at) AND status = 'queued' AND fired_at > clock_timestamp()
"""
SETTLE_RUNNING = """
UPDATE runs SET lease_expires_at = clock_timestamp() + %(grace)s
WHERE partition_id BETWEEN %(first)s AND %(last)s AND ON_DAYS(scheduled_at) AND status = 'running'
  AND lease_expires_at < clock_timestamp() + %(grace)s
"""

# Index: runs_pkey of the scheduled days. Locks in the order of the keys, like a heartbeat.
ASSIGN_RELEASE = """
WITH asked AS MATERIALIZED (
    SELECT * FROM unnest(%(partitions)s::int2[], %(jobs)s::uuid[], %(scheduled_times)s::timestamptz[], %(tokens)s::uuid[], %(releases)s::text[], %(pins)s::bool[])
        AS x (partition_id, job_id, scheduled_at, token, release, is_pinned) ORDER BY 1, 2, 3
)
UPDATE runs r SET release = x.release, is_pinned = x.is_pinned FROM asked x
WHERE x.partition_id = r.partition_id AND x.job_id = r.job_id AND x.scheduled_at = r.scheduled_at AND ON_DAYS(r.scheduled_at) AND r.lease_token = x.token
"""


# Index: runs_pkey of the scheduled days. For locked runs that move to another release.
CHANGE_RELEASE = """
UPDATE runs r SET release = %(release)s, is_pinned = NULL
FROM unnest(%(partitions)s::int2[], %(jobs)s::uuid[], %(scheduled_times)s::timestamptz[]) AS x (partition_id, job_id, scheduled_at) WHERE x.partition_id = r.partition_id AND x.job_id = r.job_id AND x.scheduled_at = r.scheduled_at AND ON_DAYS(r.scheduled_at)
"""
