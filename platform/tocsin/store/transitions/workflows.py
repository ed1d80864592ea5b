"""Statements that change the state of a workflow. `store/workflows/sql.py` explains the arguments of its tasks."""

from tocsin.store.transitions.queueing import RECALL_PARTS
from tocsin.workflows.history.events import STOPPED

# Index: runs_pkey of the scheduled days, workflow_inbox_pkey. Stores the workflow tasks of many workflows: appends to the
# history, and removes read items from the inbox. The workflow then continues (`keep`), sleeps until its next timer, or ends.
# It does not end while its code has not received a signal or update of the inbox (`stale`): in that case the events before the
# last input are stored, and the messages get `precedes`, so that the next workflow task passes them before that input. The result
# of a local activity exists only in this statement, so as a last input it is inserted into the inbox. Updates of deleted chapters
# keep their outcomes, under negative numbers, which are not part of the history. An item that has arrived during the task found the
# workflow awake, so this statement notifies the nodes.
# A node drops the trigger of a running workflow, so the trigger of a pending timer stays locked until the commit. If a node
# has locked that trigger first, the timer has expired by `clock_after_locks`, and the workflow gets another trigger.
STORE_TASKS = """
WITH clock AS MATERIALIZED (SELECT clock_timestamp() AS now), held AS MATERIALIZED (
    SELECT r.partition_id, r.job_id, r.scheduled_at, r.attempt, r.job_version, r.has_own, r.own IS NULL AS is_top_level,
           r.limited, a.n, a.last_input, a.ending_input, a.ending, a.error, a.has_children, a.is_permanent, a.wait_state,
           a.wake_at, a.was_at, a.forget, a.output, i.*, a.ending NOT IN ('keep', 'step') AND i.unheard AS stale,
           CASE WHEN r.cancel_requested THEN 'cancelled' WHEN a.ending = 'keep' THEN 'running'
                WHEN a.ending = 'step' OR i.unheard THEN 'scheduled' ELSE a.ending END AS status
    FROM unnest(%(partitions)s::int2[], %(jobs)s::uuid[], %(scheduled_times)s::timestamptz[], %(attempts)s::int4[],
                %(tokens)s::uuid[], %(endings)s::text[], %(errors)s::text[], %(wakes)s::timestamptz[],
                %(wakes_before)s::timestamptz[], %(forget)s::int4[], %(contents)s::bytea[], %(last_inputs)s::int4[],
                %(has_children)s::bool[], %(permanents)s::bool[], %(wait_states)s::text[], %(ending_inputs)s::int4[],
                %(has_unseen)s::bool[])
         WITH ORDINALITY AS a (partition_id, job_id, scheduled_at, attempt, token, ending, error, wake_at, was_at, forget, output,
                               last_input, has_children, is_permanent, wait_state, ending_input, has_unseen, n)
    JOIN runs r ON r.partition_id = a.partition_id AND r.job_id = a.job_id AND r.scheduled_at = a.scheduled_at
    CROSS JOIN LATERAL (
        SELECT a.has_unseen OR coalesce(bool_or(i.kind <> 'pause'), false) AS unread,
               a.has_unseen OR coalesce(bool_or(i.kind IN ('signal', 'update')), false) AS unheard,
               coalesce(bool_or(i.kind = 'pause'), false) AS paused
        FROM workflow_inbox i
        WHERE i.partition_id = r.partition_id AND i.job_id = r.job_id AND i.scheduled_at = r.scheduled_at AND i.answer IS NULL
          AND NOT %(items)s::jsonb ? concat_ws('/', a.n, i.kind, i.item)
    ) i
    WHERE ON_DAYS(r.scheduled_at) AND r.attempt = a.attempt AND r.lease_token = a.token
), history AS (
    INSERT INTO workflow_events (partition_id, job_id, scheduled_at, number, kind, at, data)
    SELECT h.partition_id, h.job_id, h.scheduled_at, e.number, e.kind, e.at, e.data
    FROM held h, jsonb_to_recordset(%(events)s::jsonb -> h.n::int4 - 1) AS e (number int4, kind text, at timestamptz, data jsonb)
    WHERE NOT h.stale OR e.number < h.last_input
), put_back AS (
    INSERT INTO workflow_inbox (partition_id, job_id, scheduled_at, kind, item, at, data)
    SELECT h.partition_id, h.job_id, h.scheduled_at, e.kind, e.data ->> 'seq', c.now, e.data
    FROM held h, clock c, jsonb_to_recordset(%(events)s::jsonb -> h.n::int4 - 1) AS e (number int4, kind text, data jsonb)
    WHERE h.stale AND e.number = h.last_input AND e.kind = 'activity_ended' ON CONFLICT DO NOTHING
), marked AS (
    UPDATE workflow_inbox i SET data = i.data || jsonb_build_object('precedes', h.ending_input) FROM held h
    WHERE h.stale AND h.status = 'scheduled' AND i.partition_id = h.partition_id AND i.job_id = h.job_id
      AND i.scheduled_at = h.scheduled_at AND i.kind IN ('signal', 'update', 'repair')
      AND ((%(items)s::jsonb -> concat_ws('/', h.n, i.kind, i.item))::int4 < h.last_input) IS NOT TRUE
), forgotten AS (
    DELETE FROM workflow_events e USING held h
    WHERE h.forget > 0 AND NOT h.stale AND e.partition_id = h.partition_id AND e.job_id = h.job_id
      AND e.scheduled_at = h.scheduled_at AND ON_DAYS(e.scheduled_at) AND e.number > 0 AND e.number < h.forget
    RETURNING e.*
), updates AS (
    INSERT INTO workflow_events (partition_id, job_id, scheduled_at, number, kind, at, data)
    SELECT partition_id, job_id, scheduled_at, -number, kind, at,
           CASE kind WHEN 'update' THEN jsonb_build_object('id', data -> 'id', 'name', data -> 'name') ELSE data END
           || CASE WHEN is_undone THEN jsonb_build_object('undone', true) ELSE jsonb_build_object() END
    FROM (
        SELECT *, min(number) FILTER (WHERE kind = 'failed') OVER later
                  = min(number) FILTER (WHERE kind IN ('failed', 'continued')) OVER later AS is_undone
        FROM forgotten WINDOW later AS (PARTITION BY partition_id, job_id, scheduled_at ORDER BY number DESC)
    ) e WHERE kind IN ('update', 'updated')
), read AS (
    DELETE FROM workflow_inbox i USING held h
    WHERE i.partition_id = h.partition_id AND i.job_id = h.job_id AND i.scheduled_at = h.scheduled_at
      AND i.answer IS NULL AND (h.status NOT IN ('running', 'scheduled')
           OR CASE WHEN h.stale THEN (%(items)s::jsonb -> concat_ws('/', h.n, i.kind, i.item))::int4 < h.last_input
                   ELSE %(items)s::jsonb ? concat_ws('/', h.n, i.kind, i.item) END)
), kept_timers AS (
    SELECT FROM held h
    JOIN triggers t ON t.partition_id = h.partition_id AND t.fire_at = h.wake_at AND t.job_id = h.job_id AND t.scheduled_at = h.scheduled_at
    WHERE h.status = 'scheduled' FOR UPDATE OF t SKIP LOCKED
), clock_after_locks AS MATERIALIZED (
    SELECT clock_timestamp() AS now FROM (SELECT count(*) FROM kept_timers) timers_first
), due AS (
    INSERT INTO triggers (partition_id, fire_at, job_id, scheduled_at, kind, job_version, attempt)
    SELECT partition_id, CASE WHEN unread THEN c.now ELSE greatest(wake_at, c.now) END, job_id, scheduled_at, 'run', job_version, attempt
    FROM held, clock_after_locks c WHERE status = 'scheduled' AND NOT paused AND (unread OR wake_at IS NOT NULL)
    ON CONFLICT DO NOTHING
), late AS (
    SELECT t.partition_id, t.fire_at, t.job_id, t.scheduled_at FROM held h
    JOIN triggers t ON t.partition_id = h.partition_id AND t.fire_at = h.was_at AND t.job_id = h.job_id AND t.scheduled_at = h.scheduled_at
    WHERE h.status <> 'running' AND h.was_at IS DISTINCT FROM h.wake_at FOR UPDATE OF t SKIP LOCKED
), cancelled_timers AS (
    DELETE FROM triggers t USING late l
    WHERE t.partition_id = l.partition_id AND t.fire_at = l.fire_at AND t.job_id = l.job_id AND t.scheduled_at = l.scheduled_at
), dead AS (
    INSERT INTO dead_runs (partition_id, job_id, scheduled_at, failed_at)
    SELECT partition_id, job_id, scheduled_at, c.now FROM held, clock c WHERE status = 'failed' AND is_top_level
    ON CONFLICT (partition_id, job_id, scheduled_at) DO UPDATE SET failed_at = excluded.failed_at
), written AS (
    UPDATE runs r SET status = h.status, deaths = NULL,
           reason = CASE h.status WHEN 'scheduled' THEN CASE WHEN h.paused THEN 'paused' ELSE 'sleeping' END
                                  WHEN 'cancelled' THEN 'cancelled' WHEN 'failed' THEN CASE WHEN h.is_permanent THEN 'permanent' ELSE 'raised' END END,
           wait_state = coalesce(h.wait_state::json, r.wait_state),
           has_own = r.has_own OR h.has_children OR NULL,
           error = CASE WHEN NOT h.stale THEN h.error END, output = CASE WHEN NOT h.stale THEN h.output END,
           output_type = CASE WHEN h.output IS NOT NULL AND NOT h.stale THEN 'application/json' END,
           finished_at = CASE WHEN h.status NOT IN ('scheduled', 'running') THEN c.now END,
           lease_owner = CASE WHEN h.status <> 'scheduled' THEN r.lease_owner END,
           lease_token = CASE WHEN h.status = 'running' THEN r.lease_token END,
           lease_expires_at = CASE WHEN h.status = 'running' THEN r.lease_expires_at END,
           deadline_at = CASE WHEN h.status = 'running' THEN r.deadline_at END
    FROM held h, clock c
    WHERE r.partition_id = h.partition_id AND r.job_id = h.job_id AND r.scheduled_at = h.scheduled_at
      AND ON_DAYS(r.scheduled_at)
      AND (h.status <> 'running' OR (h.has_own IS NULL AND h.has_children))
)
SELECT n, status, stale, limited AS has_overlap_policy,
       CASE WHEN status = 'scheduled' AND unread AND NOT paused THEN pg_notify('tocsin', '') END FROM held
"""

# Index: runs_pkey of the scheduled days. Does what the trigger `workflow_ended` does, for workflows that the end of
# their parent has cancelled in STORE_TASKS, before their new activities and children existed.
DROP_LATE_CHILDREN = """
SELECT drop_own_runs(k.partition_id, own_job_id(k.partition_id, k.job_id, k.scheduled_at), k.scheduled_at,
                     k.scheduled_at + interval '1 hour', false, 'its workflow has ended')
FROM unnest(%(partitions)s::int2[], %(jobs)s::uuid[], %(scheduled_times)s::timestamptz[])
     AS k (partition_id, job_id, scheduled_at), LATERAL (
    SELECT finished_at FROM runs r WHERE r.partition_id = k.partition_id AND r.job_id = k.job_id
      AND r.scheduled_at = k.scheduled_at AND ON_DAYS(r.scheduled_at) OFFSET 0) r
WHERE r.finished_at IS NOT NULL
"""

# Index: triggers_job, runs_pkey of the scheduled days. Cancels children whose ends their parent waits for, whatever their
# `onParentEnd` is. One that has no work yet ends here, because it may wait for a permit or its delay.
STOP_CHILDREN = f"""
WITH children AS MATERIALIZED (
    SELECT r.* FROM unnest(%(partitions)s::int2[], %(jobs)s::uuid[], %(scheduled_times)s::timestamptz[])
         AS k (partition_id, job_id, scheduled_at), LATERAL (
        SELECT partition_id, job_id, scheduled_at, status = 'scheduled' AND started_at IS NULL
               AND own #> '{{task,workflow,runId}}' IS NULL AS is_unbegun FROM runs
        WHERE partition_id = k.partition_id AND job_id = k.job_id AND scheduled_at = k.scheduled_at AND ON_DAYS(scheduled_at)
        OFFSET 0) r
), withdrawn AS MATERIALIZED (
    DELETE FROM triggers t USING children c
    WHERE c.is_unbegun AND t.partition_id = c.partition_id AND t.job_id = c.job_id AND t.scheduled_at = c.scheduled_at RETURNING 1
), ended AS (
    UPDATE runs r SET cancel_requested = true, status = 'cancelled', finished_at = clock_timestamp(), reason = 'cancelled',
           error = '{STOPPED}', suspension = NULL
    FROM children c, (SELECT count(*) FROM withdrawn) triggers_first
    WHERE c.is_unbegun AND r.partition_id = c.partition_id AND r.job_id = c.job_id AND r.scheduled_at = c.scheduled_at
      AND ON_DAYS(r.scheduled_at) AND (r.status = 'scheduled' AND r.started_at IS NULL) IS TRUE
    RETURNING r.job_id, r.scheduled_at
)
SELECT tell_workflow(partition_id, job_id, scheduled_at, 'cancel', 'parent', jsonb_build_object('reason', '{STOPPED}'))
FROM children WHERE (job_id, scheduled_at) NOT IN (SELECT * FROM ended)
"""

# Index: runs_pkey of the scheduled days. Gives locked runs that are queued back to the nodes, for another release.
RECALL = f"""
WITH live AS MATERIALIZED (
    SELECT r.* FROM unnest(%(partitions)s::int2[], %(jobs)s::uuid[], %(scheduled_times)s::timestamptz[])
         AS k (partition_id, job_id, scheduled_at)
    JOIN runs r USING (partition_id, job_id, scheduled_at) WHERE ON_DAYS(r.scheduled_at)
), {RECALL_PARTS}
"""

# Index: runs_pkey of the day. These two have the placeholders of SQLAlchemy.
_SCHEDULED = (
    "partition_id = :part AND job_id = :job AND scheduled_at = :scheduled_at AND status = 'scheduled'"
)
PAUSE = f"UPDATE runs SET reason = 'paused', error = :why WHERE {_SCHEDULED} AND reason = 'sleeping'"
RESUME = f"UPDATE runs SET reason = 'sleeping', error = NULL WHERE {_SCHEDULED} AND reason = 'paused'"
