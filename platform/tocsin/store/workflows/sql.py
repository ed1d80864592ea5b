"""SQL statements of workflow tasks. A workflow task is an attempt of the workflow's run, and writes under its lease.

All statements take the keys of many workflows as arrays, numbered from 1 in their order (`n`). New events are a JSON array with an
array for each workflow. `items`, those that were read from the inbox, is a JSON object that maps `n/kind/item` to the number
of the event: a lookup in it is a binary search, whereas a join would compare thousands of items with each other.
"""

from tocsin.store.run_sql.large_values import LARGE_STORED_BYTES
from tocsin.workflows.values.json_text import LARGE_BYTES


def repair_policy(run: str) -> str:
    """Return the retry policy that binds a repair. A Celery task that has reported its failure may always be repeated."""
    is_reported = f"{run}.own -> 'reportsStart' IS NOT NULL AND {run}.reason = 'reported'"
    return f"CASE WHEN {is_reported} THEN jsonb_build_object() ELSE {run}.own -> 'retryPolicy' END"


def cause_of(run: str) -> str:
    """Return a query for the `type` and `reason` that a failed workflow has for its parent. Index: workflow_events_pkey."""
    return f"""SELECT jsonb_strip_nulls(jsonb_build_object('type', e.data -> 'type', 'reason', e.data -> 'reason'))
        FROM workflow_events e WHERE e.partition_id = {run}.partition_id AND e.job_id = {run}.job_id
          AND e.scheduled_at = {run}.scheduled_at AND ON_DAYS(e.scheduled_at) ORDER BY e.number DESC LIMIT 1"""


# Index: workflow_events_pkey of the scheduled days. Returns a page of the events after the last one that the worker knows
# (`after`), or of the last chapter, and for each event whether another follows. Cost: the page; for a whole chapter also
# one pass over it to find its first event. A statement that `is_shared` returns no large data.
HISTORY = f"""
WITH asked AS MATERIALIZED (
    SELECT k.partition_id, k.job_id, k.scheduled_at, k.n, CASE WHEN k.after > 0 THEN k.after ELSE coalesce((
        SELECT c.number - 1 FROM workflow_events c WHERE c.partition_id = k.partition_id AND c.job_id = k.job_id
        AND c.scheduled_at = k.scheduled_at AND ON_DAYS(c.scheduled_at) AND c.number > 0 AND c.kind = 'continued'
        ORDER BY c.number DESC LIMIT 1), 0) END AS after
    FROM unnest(%(partitions)s::int2[], %(jobs)s::uuid[], %(scheduled_times)s::timestamptz[], %(after)s::int4[])
         WITH ORDINALITY AS k (partition_id, job_id, scheduled_at, after, n)
    WHERE k.after >= 0
)
SELECT k.n, e.number, e.kind, e.at,
       CASE WHEN NOT %(is_shared)s OR pg_column_size(e.data) <= {LARGE_STORED_BYTES} THEN e.data END, e.has_more
FROM asked k
CROSS JOIN LATERAL (
    SELECT e.number, e.kind, e.at, e.data, lead(e.number) OVER numbers IS NOT NULL AS has_more,
           row_number() OVER numbers AS place, sum(pg_column_size(e.data)) OVER numbers AS bytes
    FROM workflow_events e
    WHERE e.partition_id = k.partition_id AND e.job_id = k.job_id AND e.scheduled_at = k.scheduled_at AND e.number > k.after
      AND ON_DAYS(e.scheduled_at)
    WINDOW numbers AS (ORDER BY e.number) ORDER BY e.number LIMIT %(events)s
) e
WHERE e.place <= 2 OR e.bytes <= %(bytes)s
ORDER BY k.n, e.number
"""

# Index: workflow_inbox_pkey, then runs_pkey and run_outputs_pkey of the scheduled day. The output of an activity is stored
# with its run. A reset comes first, because the worker must know it before it replays the history. Requests to cancel or
# pause are in every page. Only a failed activity has a retry policy here, and only one that has begun is bound by it.
# Without `OFFSET 0`, PostgreSQL 18 plans to read all runs of a day that is still small. An item `is_left` without its
# values if they are large in a statement that `is_shared`, or follow `inbox_bytes` of other items.
_OUTPUT_BYTES = "coalesce(octet_length(a.output), octet_length(o.content), 0)"
_ITEM_BYTES = (
    f"{_OUTPUT_BYTES} + {LARGE_BYTES // LARGE_STORED_BYTES} * coalesce(pg_column_size(i.data), 0)::int8"
)
_IS_LEFT = f"""(i.kind NOT IN ('cancel', 'pause') AND CASE WHEN %(is_shared)s THEN {_ITEM_BYTES} > {LARGE_BYTES}
    ELSE coalesce(sum({_ITEM_BYTES}) OVER earlier, 0) > %(inbox_bytes)s END)"""
INBOX = f"""
SELECT k.n, {_IS_LEFT} AS is_left, i.kind, i.item, i.at, CASE WHEN NOT {_IS_LEFT} THEN i.data END,
       CASE WHEN i.kind = 'activity_ended' AND a.status <> 'succeeded'
            THEN CASE WHEN a.started_at IS NULL THEN '{{}}' ELSE {repair_policy("a")} END END,
       CASE WHEN i.kind = 'child_ended' AND a.status = 'failed' THEN ({cause_of("a")}) END,
       a.status, a.reason, a.error, CASE WHEN NOT {_IS_LEFT} THEN coalesce(a.output, o.content) END,
       coalesce(a.output_type, o.content_type)
FROM unnest(%(partitions)s::int2[], %(jobs)s::uuid[], %(scheduled_times)s::timestamptz[], %(limits)s::int4[]) WITH ORDINALITY
     AS k (partition_id, job_id, scheduled_at, items, n)
CROSS JOIN LATERAL (
    SELECT i.* FROM workflow_inbox i
    WHERE i.partition_id = k.partition_id AND i.job_id = k.job_id AND i.scheduled_at = k.scheduled_at
      AND i.answer IS NULL
    ORDER BY i.kind NOT IN ('reset', 'repair', 'cancel', 'pause'), i.at, i.kind, i.item LIMIT k.items
) i
LEFT JOIN LATERAL (
    SELECT * FROM runs a WHERE i.kind IN ('activity_ended', 'child_ended') AND a.partition_id = i.partition_id
      AND a.job_id = own_job_id(i.partition_id, i.job_id, i.scheduled_at)
      AND a.scheduled_at = i.scheduled_at + CASE WHEN i.kind LIKE '%%_ended' THEN i.item::int8 END * interval '1 microsecond'
      AND ON_DAYS(a.scheduled_at) OFFSET 0
) a ON true
LEFT JOIN LATERAL (
    SELECT * FROM run_outputs o WHERE o.partition_id = a.partition_id AND o.job_id = a.job_id
      AND o.scheduled_at = a.scheduled_at AND o.attempt = a.attempt AND ON_DAYS(o.scheduled_at) OFFSET 0
) o ON true
WINDOW earlier AS (PARTITION BY k.n ORDER BY i.kind NOT IN ('reset', 'repair'), i.at, i.kind, i.item
                   ROWS BETWEEN UNBOUNDED PRECEDING AND 1 PRECEDING)
ORDER BY k.n, i.kind NOT IN ('reset', 'repair'), i.at, i.kind, i.item
"""

# Index: runs_pkey of the scheduled days, in key order. Executed before STORE_TASKS, and before activities end, in the same
# transaction: messages to a workflow are inserted under this lock, so the next statement sees all of them.
LOCK = """
SELECT FROM runs r
JOIN unnest(%(partitions)s::int2[], %(jobs)s::uuid[], %(scheduled_times)s::timestamptz[]) AS k (partition_id, job_id, scheduled_at)
  ON r.partition_id = k.partition_id AND r.job_id = k.job_id AND r.scheduled_at = k.scheduled_at
WHERE ON_DAYS(r.scheduled_at)
ORDER BY r.partition_id, r.job_id, r.scheduled_at FOR NO KEY UPDATE OF r
"""
# The same for one run, without the join, which takes longer to plan than the rest of the statement.
LOCK_ONE = "SELECT FROM runs WHERE partition_id = %s AND job_id = %s AND scheduled_at = %s FOR NO KEY UPDATE"


# Index: runs_pkey of the scheduled days, workflow_events_pkey, workflow_inbox_pkey. Stores decisions that create no runs while
# the attempt continues, which are most writes of a chain of local activities. Returns whether new items are in the inbox;
# items that are not yet visible to this statement are returned by the next one.
APPEND = """
WITH held AS MATERIALIZED (
    SELECT r.partition_id, r.job_id, r.scheduled_at, a.n
    FROM unnest(%(partitions)s::int2[], %(jobs)s::uuid[], %(scheduled_times)s::timestamptz[], %(attempts)s::int4[], %(tokens)s::uuid[])
         WITH ORDINALITY AS a (partition_id, job_id, scheduled_at, attempt, token, n)
    JOIN runs r ON r.partition_id = a.partition_id AND r.job_id = a.job_id AND r.scheduled_at = a.scheduled_at
    WHERE ON_DAYS(r.scheduled_at) AND r.attempt = a.attempt AND r.lease_token = a.token AND NOT r.cancel_requested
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
                 k.not_begun, k.why)
FROM unnest(%(partitions)s::int2[], %(jobs)s::uuid[], %(scheduled_times)s::timestamptz[], %(not_begun)s::bool[], %(whys)s::text[],
            %(seqs)s::text[]) AS k (partition_id, job_id, scheduled_at, not_begun, why, seqs)
"""

REPAIR_ITEM = "repair"  # of the cancellation that stops a link for a repair; it stays with the link's old run

# Index: workflow_inbox_pkey, workflow_events_pkey. Gives new runs the script, the history before it and the unread messages of
# the runs that they continue; see `hand_over`. A child that had begun does not wait for its delay again. Index: triggers_job.
HAND_OVER = f"""
WITH moved AS (
    DELETE FROM workflow_inbox i
    USING unnest(%(partitions)s::int2[], %(jobs)s::uuid[], %(scheduled_times)s::timestamptz[], %(new_jobs)s::uuid[],
                 %(new_times)s::timestamptz[]) AS k (partition_id, job_id, scheduled_at, new_job, new_at)
    WHERE i.partition_id = k.partition_id AND i.job_id = k.job_id AND i.scheduled_at = k.scheduled_at
      AND i.kind IN ('repair', 'signal', 'update', 'cancel') AND (i.kind, i.item) <> ('cancel', '{REPAIR_ITEM}')
      AND (i.kind, i.item) <> ('cancel', 'parent')
    RETURNING i.*, k.new_job, k.new_at, CASE i.kind WHEN 'repair' THEN (i.data ->> 'event')::int4 END AS first_omitted
), copied AS (
    INSERT INTO workflow_events (partition_id, job_id, scheduled_at, number, kind, at, data)
    SELECT m.partition_id, m.new_job, m.new_at, e.number, e.kind, e.at, e.data
    FROM moved m JOIN workflow_events e ON e.partition_id = m.partition_id AND e.job_id = m.job_id
         AND e.scheduled_at = m.scheduled_at AND ON_DAYS(e.scheduled_at) AND e.number < m.first_omitted
), undelayed AS (
    UPDATE triggers t SET fire_at = clock_timestamp() FROM moved m
    WHERE m.kind = 'repair' AND t.partition_id = m.partition_id AND t.job_id = m.new_job AND t.scheduled_at = m.new_at
      AND t.fire_at > clock_timestamp()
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


def is_closing(partition: str, job: str, scheduled_at: str, on_days: str = "true") -> str:
    """Return an expression that locks a workflow, and is true while DELAY_MESSAGES lasts. Index: runs_pkey.

    `on_days` limits `r.scheduled_at` if the scheduled time is not a constant.
    """
    return f"""(SELECT r.status = 'running' AND (r.wait_state ->> 'closingUntil')::timestamptz > clock_timestamp() FROM runs r
        WHERE r.partition_id = {partition} AND r.job_id = {job} AND r.scheduled_at = {scheduled_at} AND {on_days}
        FOR NO KEY UPDATE)"""
