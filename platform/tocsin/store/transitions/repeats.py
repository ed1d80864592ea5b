"""Statement that starts ended runs again; see `store/runs/requested_runs.py`."""

from tocsin.model.status import REASONS_WITH_TRACEBACK
from tocsin.store.run_sql import accounts

# The traceback that `reading.py` shows for the last attempt of the run `held`. Index: workflow_events_pkey.
_TRACEBACK = f"""CASE WHEN task_kind = 'workflow' THEN (
    SELECT CASE kind WHEN 'failed' THEN (data -> 'traceback')::json END FROM workflow_events e
    WHERE e.partition_id = held.partition_id AND e.job_id = held.job_id AND e.scheduled_at = held.scheduled_at
      AND ON_DAYS(e.scheduled_at)
    ORDER BY number DESC LIMIT 1
) WHEN reason IN ({", ".join(f"'{reason}'" for reason in REASONS_WITH_TRACEBACK)}) THEN traceback END"""

# Index: runs_pkey of the scheduled days. The last attempt and its output become history; the run is then like one that
# waits for a retry. Under an overlap policy it has attempt 0 and must be admitted like a new run. A run that had
# succeeded gets another idempotency key, because its target would refuse the old one. The `changed_task` of a workflow
# is the call of its start.
REPEAT = f"""
WITH held AS MATERIALIZED (
    SELECT r.*, j.overlap <> 'allow' AS needs_admission, j.version, j.extras ? 'after' AS has_upstream_jobs,
           %(by)s::text = 'redrive' OR r.task_kind = 'workflow' AS keeps_task
    FROM unnest(%(partitions)s::int2[], %(jobs)s::uuid[], %(scheduled_times)s::timestamptz[]) AS k (partition_id, job_id, scheduled_at)
    JOIN runs r ON r.partition_id = k.partition_id AND r.job_id = k.job_id AND r.scheduled_at = k.scheduled_at
    JOIN jobs j ON j.partition_id = k.partition_id AND j.job_id = k.job_id
    WHERE ON_DAYS(r.scheduled_at) AND r.finished_at IS NOT NULL AND j.deleted_at IS NULL
    ORDER BY r.partition_id, r.job_id, r.scheduled_at
    FOR NO KEY UPDATE OF r
), history AS (
    INSERT INTO attempts (partition_id, job_id, scheduled_at, attempt, started_at, finished_at, lease_owner, http_status,
                          reason, error, traceback)
    SELECT partition_id, job_id, scheduled_at, attempt, attempt_started_at, finished_at, lease_owner, http_status,
           CASE WHEN status = 'succeeded' THEN 'repeated' ELSE coalesce(reason, 'internal') END, error, {_TRACEBACK}
    FROM held WHERE status <> 'skipped' ON CONFLICT DO NOTHING
), output AS (
    INSERT INTO run_outputs (partition_id, job_id, scheduled_at, attempt, content_type, size, truncated, content)
    SELECT partition_id, job_id, scheduled_at, attempt, output_type, length(output), false, output
    FROM held WHERE output IS NOT NULL ON CONFLICT DO NOTHING
), trigger AS (
    INSERT INTO triggers (partition_id, fire_at, job_id, scheduled_at, kind, job_version, attempt, limited)
    SELECT partition_id, clock_timestamp(), job_id, scheduled_at, 'run', version, attempt + 1, needs_admission FROM held
)
UPDATE runs r SET status = 'scheduled', past_attempts = h.attempt, attempt = CASE WHEN h.needs_admission THEN 0 ELSE h.attempt END,
       limited = h.needs_admission, job_version = h.version, reason = NULL, error = NULL, http_status = NULL, started_at = NULL,
       attempt_started_at = NULL, finished_at = NULL, lease_owner = NULL, output = NULL, output_type = NULL,
       poll_url = NULL, poll_until = NULL, progress = NULL, progress_note = NULL, traceback = NULL,
       release = NULL, is_pinned = NULL, cancel_requested = false, deaths = NULL, deferred_ms = NULL,
       sent_token = NULL, sent_attempt = NULL, delivery = NULL,
       account = {accounts.appended(accounts.again("%(by)s::text"))},
       origin = CASE %(by)s::text WHEN 'backfill' THEN 'backfill' ELSE h.origin END,
       tier = CASE %(by)s::text WHEN 'backfill' THEN 'batch' ELSE h.tier END,
       repeats = CASE WHEN h.status = 'succeeded' THEN coalesce(h.repeats, 0) + 1 ELSE h.repeats END,
       upstreams = CASE WHEN h.has_upstream_jobs THEN h.upstreams END,
       changed_task = CASE WHEN h.keeps_task THEN h.changed_task END,
       task_patches = CASE WHEN h.keeps_task THEN h.task_patches END
FROM held h
WHERE r.partition_id = h.partition_id AND r.job_id = h.job_id AND r.scheduled_at = h.scheduled_at AND ON_DAYS(r.scheduled_at)
RETURNING r.job_id, r.scheduled_at
"""
