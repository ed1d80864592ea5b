"""SQL statements of workflow tasks. A workflow task is an attempt of the workflow's run, and writes under its lease.

All statements take the keys of many workflows as arrays, numbered from 1 in their order (`n`). New events are a JSON array with an
array for each workflow. `items`, those that were read from the inbox, is a JSON object that maps `n/kind/item` to the number
of the event: a lookup in it is a binary search, whereas a join would compare thousands of items with each other.
"""

# Index: workflow_events_pkey of the scheduled days. Returns a page of the events after the last one that the worker knows
# (`after`), or of the last chapter, and for each event whether another follows. Cost: the page; for a whole chapter also
# one pass over it to find its first event.
HISTORY = """
WITH asked AS MATERIALIZED (
    SELECT k.partition_id, k.job_id, k.scheduled_at, k.n, CASE WHEN k.after > 0 THEN k.after ELSE coalesce((
        SELECT c.number - 1 FROM workflow_events c WHERE c.partition_id = k.partition_id AND c.job_id = k.job_id
        AND c.scheduled_at = k.scheduled_at AND c.number > 0 AND c.kind = 'continued' ORDER BY c.number DESC LIMIT 1), 0) END AS after
    FROM unnest(%(partitions)s::int2[], %(jobs)s::uuid[], %(scheduled_times)s::timestamptz[], %(after)s::int4[])
         WITH ORDINALITY AS k (partition_id, job_id, scheduled_at, after, n)
    WHERE k.after >= 0
)
SELECT k.n, e.number, e.kind, e.at, e.data, e.has_more
FROM asked k
CROSS JOIN LATERAL (
    SELECT e.number, e.kind, e.at, e.data, lead(e.number) OVER numbers IS NOT NULL AS has_more,
           row_number() OVER numbers AS place, sum(pg_column_size(e.data)) OVER numbers AS bytes
    FROM workflow_events e
    WHERE e.partition_id = k.partition_id AND e.job_id = k.job_id AND e.scheduled_at = k.scheduled_at AND e.number > k.after
    WINDOW numbers AS (ORDER BY e.number) ORDER BY e.number LIMIT %(events)s
) e
WHERE e.place <= 2 OR e.bytes <= %(bytes)s
ORDER BY k.n, e.number
"""

# Index: workflow_inbox_pkey, then runs_pkey and run_outputs_pkey of the scheduled day. The output of an activity is stored
# with its run. A reset comes first, because the worker must know it before it replays the history. Requests to cancel or
# pause are in every page. Only a failed activity has a retry policy here, and only one that has begun is bound by it.
INBOX = """
SELECT k.n, i.kind, i.item, i.at, i.data,
       CASE WHEN i.kind = 'activity_ended' AND a.status <> 'succeeded'
            THEN CASE WHEN a.started_at IS NULL THEN '{}' ELSE a.own -> 'retryPolicy' END END,
       a.status, a.reason, a.error, coalesce(a.output, o.content), coalesce(a.output_type, o.content_type)
FROM unnest(%(partitions)s::int2[], %(jobs)s::uuid[], %(scheduled_times)s::timestamptz[], %(limits)s::int4[]) WITH ORDINALITY
     AS k (partition_id, job_id, scheduled_at, items, n)
CROSS JOIN LATERAL (
    SELECT i.* FROM workflow_inbox i
    WHERE i.partition_id = k.partition_id AND i.job_id = k.job_id AND i.scheduled_at = k.scheduled_at
      AND i.answer IS NULL
    ORDER BY i.kind NOT IN ('reset', 'repair', 'cancel', 'pause'), i.at, i.kind, i.item LIMIT k.items
) i
LEFT JOIN runs a ON i.kind IN ('activity_ended', 'child_ended') AND a.partition_id = i.partition_id
     AND a.job_id = own_job_id(i.partition_id, i.job_id, i.scheduled_at)
     AND a.scheduled_at = i.scheduled_at + CASE WHEN i.kind LIKE '%%_ended' THEN i.item::int8 END * interval '1 microsecond'
LEFT JOIN run_outputs o ON o.partition_id = a.partition_id AND o.job_id = a.job_id AND o.scheduled_at = a.scheduled_at
     AND o.attempt = a.attempt
ORDER BY k.n, i.kind NOT IN ('reset', 'repair'), i.at, i.kind, i.item
"""

# Index: runs_pkey of the scheduled days, in key order. Executed before STORE_TASKS, and before activities end, in the same
# transaction: messages to a workflow are inserted under this lock, so the next statement sees all of them.
LOCK = """
SELECT FROM runs r
JOIN unnest(%(partitions)s::int2[], %(jobs)s::uuid[], %(scheduled_times)s::timestamptz[]) AS k (partition_id, job_id, scheduled_at)
  ON r.partition_id = k.partition_id AND r.job_id = k.job_id AND r.scheduled_at = k.scheduled_at
WHERE r.scheduled_at BETWEEN %(low)s AND %(high)s
ORDER BY r.partition_id, r.job_id, r.scheduled_at FOR NO KEY UPDATE OF r
"""
# The same for one run, without the join, which takes longer to plan than the rest of the statement.
LOCK_ONE = "SELECT FROM runs WHERE partition_id = %s AND job_id = %s AND scheduled_at = %s FOR NO KEY UPDATE"

# Index: runs_pkey of the scheduled days, workflow_inbox_pkey. Stores the workflow tasks of many workflows: appends to the
# history, and removes read items from the inbox. The workflow then continues (`keep`), sleeps until its next timer, or ends.
# It does not end while its code has not received a signal or update of the inbox (`stale`): in that case the events before the
# last input are stored, and the messages get `precedes`, so that the next workflow task passes them before that input. The result
# of a local activity exists only in this statement, so as a last input it is inserted into the inbox. Updates of deleted chapters
# keep their outcomes, under negative numbers, which are not part of the history.
STORE_TASKS = """
WITH clock AS MATERIALIZED (SELECT clock_timestamp() AS now), held AS MATERIALIZED (
    SELECT r.partition_id, r.job_id, r.scheduled_at, r.attempt, r.job_version, r.has_own, r.own IS NULL AS is_top_level,
           a.n, a.last_input, a.ending_input, a.ending, a.error, a.has_children, a.is_permanent, a.wait_state,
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
    WHERE r.scheduled_at BETWEEN %(low)s AND %(high)s AND r.attempt = a.attempt AND r.lease_token = a.token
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
      AND e.scheduled_at = h.scheduled_at AND e.number > 0 AND e.number < h.forget
    RETURNING e.*
), updates AS (
    INSERT INTO workflow_events (partition_id, job_id, scheduled_at, number, kind, at, data)
    SELECT partition_id, job_id, scheduled_at, -number, kind, at,
           CASE kind WHEN 'update' THEN jsonb_build_object('id', data -> 'id') ELSE data END
    FROM forgotten WHERE kind IN ('update', 'updated')
), read AS (
    DELETE FROM workflow_inbox i USING held h
    WHERE i.partition_id = h.partition_id AND i.job_id = h.job_id AND i.scheduled_at = h.scheduled_at
      AND i.answer IS NULL AND (h.status NOT IN ('running', 'scheduled')
           OR CASE WHEN h.stale THEN (%(items)s::jsonb -> concat_ws('/', h.n, i.kind, i.item))::int4 < h.last_input
                   ELSE %(items)s::jsonb ? concat_ws('/', h.n, i.kind, i.item) END)
), due AS (
    INSERT INTO triggers (partition_id, fire_at, job_id, scheduled_at, kind, job_version, attempt)
    SELECT partition_id, CASE WHEN unread THEN c.now ELSE greatest(wake_at, c.now) END, job_id, scheduled_at, 'run', job_version, attempt
    FROM held, clock c WHERE status = 'scheduled' AND NOT paused AND (unread OR wake_at IS NOT NULL)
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
      AND r.scheduled_at BETWEEN %(low)s AND %(high)s
      AND (h.status <> 'running' OR (h.has_own IS NULL AND h.has_children))
)
SELECT n, status, stale FROM held
"""

# Index: runs_pkey of the scheduled days. Inserts activities and children of workflows as runs; after STORE_TASKS, in the same
# transaction. Those with a token are executed by the worker of their workflow, the others are queued.
START_CHILDREN = """
WITH clock AS MATERIALIZED (SELECT clock_timestamp() AS now), children AS MATERIALIZED (
    SELECT r.partition_id, a.job_id, r.scheduled_at + (a.own ->> 'seq')::int8 * interval '1 microsecond' AS scheduled_at,
           r.job_id AS of_job, r.own ->> 'pool' AS pool, r.job_version, r.tier, a.own, a.token, a.attempt,
           coalesce(r.kept_time, r.stands_for) AS kept_time
    FROM unnest(%(partitions)s::int2[], %(jobs)s::uuid[], %(scheduled_times)s::timestamptz[], %(own_jobs)s::uuid[], %(owns)s::jsonb[],
                %(own_tokens)s::uuid[], %(own_attempts)s::int4[])
         AS a (partition_id, of_job, of_scheduled_at, job_id, own, token, attempt)
    JOIN runs r ON r.partition_id = a.partition_id AND r.job_id = a.of_job AND r.scheduled_at = a.of_scheduled_at
    WHERE r.scheduled_at BETWEEN %(low)s AND %(high)s
), hidden AS (
    INSERT INTO jobs (partition_id, job_id, namespace, name, owner, labels, definition, task_kind, tier, pool, timeout_us, overlap,
                      max_running, queue_limit, deleted_at)
    SELECT DISTINCT ON (w.job_id) j.partition_id, w.job_id, j.namespace, j.name, j.owner, j.labels, j.definition, 'workflow', j.tier,
           coalesce(w.pool, j.pool), j.timeout_us, 'allow', j.max_running, j.queue_limit, c.now
    FROM children w JOIN jobs j ON j.partition_id = w.partition_id AND j.job_id = w.of_job, clock c
    ON CONFLICT DO NOTHING
), known AS (
    INSERT INTO workflow_jobs (partition_id, job_id, sort) SELECT DISTINCT partition_id, job_id, 'hidden' FROM children
    ON CONFLICT DO NOTHING
), lost AS (
    INSERT INTO attempts (partition_id, job_id, scheduled_at, attempt, finished_at, reason, error)
    SELECT partition_id, job_id, scheduled_at, attempt - 1, c.now, 'lease_expired', 'the worker of its workflow died while it had this activity'
    FROM children, clock c WHERE attempt > 1 ON CONFLICT DO NOTHING
), due AS (
    INSERT INTO triggers (partition_id, fire_at, job_id, scheduled_at, kind, job_version, attempt)
    SELECT partition_id, c.now, job_id, scheduled_at, 'run', job_version, attempt FROM children, clock c WHERE token IS NULL
    ON CONFLICT DO NOTHING
)
INSERT INTO runs (partition_id, job_id, scheduled_at, status, origin, attempt, job_version, tier, task_kind, own, created_at,
                  release, lease_owner, lease_token, lease_expires_at, started_at, attempt_started_at, deadline_at, kept_time)
SELECT w.partition_id, w.job_id, w.scheduled_at, CASE WHEN w.token IS NULL THEN 'scheduled' ELSE 'running' END, 'workflow',
       w.attempt - (w.token IS NULL)::int, w.job_version, w.tier, (SELECT jsonb_object_keys(w.own -> 'task') LIMIT 1),
       w.own - 'release', c.now, w.own ->> 'release',
       CASE WHEN w.token IS NOT NULL THEN %(owner)s END, w.token,
       s.at + least(%(lease)s, (w.own #>> '{task,activity,leaseSec}')::float8 * interval '1 second'), s.at, s.at,
       s.at + (w.own ->> 'timeoutSec')::float8 * interval '1 second', w.kept_time
FROM children w, clock c, LATERAL (SELECT CASE WHEN w.token IS NOT NULL THEN c.now END AS at) s
"""

# Index: runs_pkey of the scheduled days, workflow_events_pkey, workflow_inbox_pkey. Stores decisions that create no runs while
# the attempt continues, which are most writes of a chain of local activities. Returns whether new items are in the inbox;
# items that are not yet visible to this statement are returned by the next one.
APPEND = """
WITH held AS MATERIALIZED (
    SELECT r.partition_id, r.job_id, r.scheduled_at, a.n
    FROM unnest(%(partitions)s::int2[], %(jobs)s::uuid[], %(scheduled_times)s::timestamptz[], %(attempts)s::int4[], %(tokens)s::uuid[])
         WITH ORDINALITY AS a (partition_id, job_id, scheduled_at, attempt, token, n)
    JOIN runs r ON r.partition_id = a.partition_id AND r.job_id = a.job_id AND r.scheduled_at = a.scheduled_at
    WHERE r.scheduled_at BETWEEN %(low)s AND %(high)s AND r.attempt = a.attempt AND r.lease_token = a.token AND NOT r.cancel_requested
    ORDER BY r.partition_id, r.job_id, r.scheduled_at FOR NO KEY UPDATE OF r
), history AS (
    INSERT INTO workflow_events (partition_id, job_id, scheduled_at, number, kind, at, data)
    SELECT h.partition_id, h.job_id, h.scheduled_at, e.number, e.kind, e.at, e.data
    FROM held h, jsonb_to_recordset(%(events)s::jsonb -> h.n::int4 - 1) AS e (number int4, kind text, at timestamptz, data jsonb)
), read AS (
    DELETE FROM workflow_inbox i USING held h
    WHERE i.partition_id = h.partition_id AND i.job_id = h.job_id AND i.scheduled_at = h.scheduled_at
      AND %(items)s::jsonb ? concat_ws('/', h.n, i.kind, i.item)
)
SELECT h.job_id, h.scheduled_at, EXISTS (
    SELECT FROM workflow_inbox i WHERE i.partition_id = h.partition_id AND i.job_id = h.job_id AND i.scheduled_at = h.scheduled_at
      AND i.answer IS NULL AND NOT %(items)s::jsonb ? concat_ws('/', h.n, i.kind, i.item)
) FROM held h
"""

# Index: runs_pkey. Cancels the activities and children that a workflow task dropped; after STORE_TASKS, in the same transaction.
DROP = """
SELECT drop_runs(k.partition_id, k.job_id, ARRAY(SELECT k.scheduled_at + unnest(k.seqs::int8[]) * interval '1 microsecond'),
                 k.not_begun, 'its workflow gave it up')
FROM unnest(%(partitions)s::int2[], %(jobs)s::uuid[], %(scheduled_times)s::timestamptz[], %(not_begun)s::bool[], %(seqs)s::text[])
     AS k (partition_id, job_id, scheduled_at, not_begun, seqs)
"""

# Index: workflow_inbox_pkey, workflow_events_pkey. Gives new runs the script, the history before it and the unread messages of
# the runs that they continue; see `repairs`.
CONTINUE = """
WITH moved AS (
    DELETE FROM workflow_inbox i
    USING unnest(%(partitions)s::int2[], %(jobs)s::uuid[], %(scheduled_times)s::timestamptz[], %(new_jobs)s::uuid[],
                 %(new_times)s::timestamptz[]) AS k (partition_id, job_id, scheduled_at, new_job, new_at)
    WHERE i.partition_id = k.partition_id AND i.job_id = k.job_id AND i.scheduled_at = k.scheduled_at
      AND i.kind IN ('repair', 'signal', 'update', 'cancel')
    RETURNING i.*, k.new_job, k.new_at, CASE i.kind WHEN 'repair' THEN (i.data ->> 'event')::int4 END AS first_omitted
), copied AS (
    INSERT INTO workflow_events (partition_id, job_id, scheduled_at, number, kind, at, data)
    SELECT m.partition_id, m.new_job, m.new_at, e.number, e.kind, e.at, e.data
    FROM moved m JOIN workflow_events e ON e.partition_id = m.partition_id AND e.job_id = m.job_id
         AND e.scheduled_at = m.scheduled_at AND e.number < m.first_omitted
)
INSERT INTO workflow_inbox (partition_id, job_id, scheduled_at, kind, item, at, data)
SELECT partition_id, new_job, new_at, kind, item, at, data FROM moved
"""

# Index: runs_pkey of the scheduled day. Returns whether a run is live, its lease, and the parent whose end terminates it.
RUN_STATE = """
SELECT finished_at IS NULL AND NOT cancel_requested, lease_token,
       CASE WHEN own ->> 'onParentEnd' = 'terminate' THEN (own #>> '{of,job}')::uuid END, (own #>> '{of,at}')::timestamptz
FROM runs WHERE partition_id = %s AND job_id = %s AND scheduled_at = %s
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
WHERE r.partition_id = k.partition_id AND r.job_id = k.job_id AND r.scheduled_at = k.scheduled_at
"""

# Index: runs_pkey of the scheduled days, workflow_inbox_pkey. After a reset, the inbox has results without a run.
STORED_CHILDREN = """
SELECT scheduled_at FROM runs WHERE partition_id = %(partition)s AND job_id = %(own_job)s AND scheduled_at BETWEEN %(low)s AND %(high)s
UNION ALL
SELECT scheduled_at + item::int8 * interval '1 microsecond' FROM workflow_inbox
WHERE partition_id = %(partition)s AND job_id = %(job)s AND scheduled_at = %(at)s AND kind = 'activity_ended'
"""

# Index: workflow_inbox_pkey. Stores the answers to queries in the inbox, where the client reads them.
ANSWER = """
UPDATE workflow_inbox i SET answer = k.answer
FROM unnest(%(partitions)s::int2[], %(jobs)s::uuid[], %(scheduled_times)s::timestamptz[], %(items)s::text[], %(answers)s::jsonb[])
     AS k (partition_id, job_id, scheduled_at, item, answer)
WHERE i.partition_id = k.partition_id AND i.job_id = k.job_id AND i.scheduled_at = k.scheduled_at AND i.kind = 'query'
  AND i.item = k.item
"""

# Index: runs_pkey of the scheduled day. The end of the workflow task replaces `wait_state`, and so removes the mark.
DELAY_MESSAGES = """
UPDATE runs SET wait_state = (coalesce(wait_state::jsonb, '{}') || jsonb_build_object('closingUntil', clock_timestamp() + %s))::json
WHERE partition_id = %s AND job_id = %s AND scheduled_at = %s AND lease_token = %s
"""


def is_closing(partition: str, job: str, scheduled_at: str) -> str:
    """Return an expression that locks a workflow, and is true while DELAY_MESSAGES lasts. Index: runs_pkey."""
    return f"""(SELECT r.status = 'running' AND (r.wait_state ->> 'closingUntil')::timestamptz > clock_timestamp() FROM runs r
        WHERE r.partition_id = {partition} AND r.job_id = {job} AND r.scheduled_at = {scheduled_at} FOR NO KEY UPDATE)"""
