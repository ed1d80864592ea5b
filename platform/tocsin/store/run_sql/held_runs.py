"""Statements for held runs: scheduled runs that had not begun when their job was paused.

A held run has the reason `job_paused`, no permit, and no place under an overlap policy. Its trigger is never due, and
lets the indexes of `triggers` find it.
"""

from datetime import UTC, datetime

from tocsin.store.run_sql import accounts

HELD_UNTIL = datetime(9000, 1, 1, tzinfo=UTC)
HELD_UNTIL_SQL = f"timestamptz '{HELD_UNTIL.isoformat()}'"
_PAUSE_WAIT = "jsonb_build_object('wait', 'unknown', 'paused', true, 'until', clock_timestamp())"

# Under an overlap policy the runs wait for their turns, so that the policy drops none; `overlap_queue` must follow.
_RESUME = f"""
WITH resumed AS MATERIALIZED (
    SELECT t.ctid AS row, t.partition_id, t.job_id, t.scheduled_at
    FROM triggers t JOIN jobs j USING (partition_id, job_id)
    WHERE t.partition_id = ANY(%(partitions)s::int2[]) AND t.fire_at = {HELD_UNTIL_SQL} AND t.kind = 'run'
      AND NOT j.paused AND {{jobs}}
    FOR UPDATE OF t SKIP LOCKED FOR SHARE OF j SKIP LOCKED
), removed AS (
    DELETE FROM triggers t USING resumed k WHERE t.ctid = k.row AND t.partition_id = k.partition_id
), released AS (
    UPDATE runs r SET status = CASE WHEN r.limited THEN 'waiting' ELSE r.status END, reason = NULL,
           account = {accounts.appended(_PAUSE_WAIT)}
    FROM resumed k
    WHERE r.partition_id = k.partition_id AND r.job_id = k.job_id AND r.scheduled_at = k.scheduled_at
      AND r.reason = 'job_paused'
    RETURNING r.partition_id, r.job_id, r.scheduled_at, r.job_version, r.limited
)
INSERT INTO triggers (partition_id, fire_at, job_id, scheduled_at, kind, job_version)
SELECT partition_id, (SELECT clock_timestamp()), job_id, scheduled_at, 'run', job_version
FROM released WHERE NOT limited
"""
# Index: triggers_job, runs_pkey. Cost: the held runs of these jobs.
RESUME_JOBS = _RESUME.format(jobs="t.job_id = ANY(%(jobs)s::uuid[])")
# Index: triggers_pkey. A resume leaves out locked triggers, and a resume by 0.3.0 all of them.
RESUME_PARTITIONS = _RESUME.format(jobs="true")
