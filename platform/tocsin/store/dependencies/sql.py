"""Statements of dependencies: first those of the runs that wait, then those that read an upstream job."""

from tocsin.model.backfill import JOB_PAUSED
from tocsin.model.upstream import MAX_OUTPUT
from tocsin.store.run_sql.accounts import HAS_OWN_TIME, IS_FIRED
from tocsin.store.run_sql.related_runs import OF_KEYS

_WAIT = """partition_id AS partition, job_id, scheduled_at, namespace, since, names, any_outcome, give_up_at,
       give_up_at <= (SELECT clock_timestamp()) AS is_over"""
# Cost: all waits; IS TRUE prevents 1,024 probes of a mostly empty index. Teams take turns, and within a team the runs
# that were examined longest ago are first. Runs that were cancelled meanwhile are returned as well.
OPEN = f"""
SELECT {_WAIT} FROM upstream_waits
WHERE (partition_id = ANY(%s)) IS TRUE AND (look_at IS NULL OR least(look_at, give_up_at) <= (SELECT clock_timestamp()))
ORDER BY row_number() OVER (PARTITION BY namespace ORDER BY look_at NULLS FIRST, scheduled_at) LIMIT %s
"""
OF_RUN = f"SELECT {_WAIT} FROM upstream_waits WHERE partition_id = %s AND job_id = %s AND scheduled_at = %s"

# Index: jobs_pkey. The lock orders the end of a wait and a pause or resume.
IS_PAUSED = "SELECT FROM (SELECT paused FROM jobs WHERE partition_id = %s AND job_id = %s OFFSET 0 FOR SHARE) j WHERE paused"


# Index: upstream_waits_pkey. A run that needs a repair pauses for a tenth of its age. Rows that an edit has locked are left out.
POSTPONE = """
WITH free AS (
    SELECT w.partition_id, w.job_id, w.scheduled_at, k.needs_repair
    FROM unnest(%s::int2[], %s::uuid[], %s::timestamptz[], %s::bool[]) AS k (partition_id, job_id, scheduled_at, needs_repair)
    JOIN upstream_waits w USING (partition_id, job_id, scheduled_at) FOR UPDATE OF w SKIP LOCKED
)
UPDATE upstream_waits w SET look_at = now + CASE WHEN f.needs_repair THEN least((now - w.scheduled_at) / 10, %s) ELSE '0' END
FROM free f, clock_timestamp() AS now
WHERE w.partition_id = f.partition_id AND w.job_id = f.job_id AND w.scheduled_at = f.scheduled_at
"""

# Index: upstream_waits_pkey.
WAITING_TIMES = (
    "SELECT scheduled_at FROM upstream_waits WHERE partition_id = %(partition)s AND job_id = %(job)s"
)

_NAMED = """SELECT partition_id, job_id, name, task_kind, spec_id, paused, created_at, updated_at, deleted_at FROM jobs
     WHERE partition_id = %(partition)s AND namespace = %(namespace)s AND name = %(name)s"""
# Index: jobs_name, jobs_deleted_name, triggers_job, backfills_open. The live job first, then the one deleted last.
# Read before the runs: when the trigger or a backfill has passed a time, the run of that time is already there.
JOBS = f"""
SELECT j.*, t.scheduled_at AS pending, ARRAY(
    SELECT ARRAY[b.cursor, b.to_at] FROM backfills b
    WHERE b.partition_id = j.partition_id AND b.job_id = j.job_id AND b.ended_at IS NULL
      AND (b.state = 'running' OR b.state = 'paused' AND b.reason = '{JOB_PAUSED}')
) AS backfilling
FROM (
    ({_NAMED} AND deleted_at IS NULL) UNION ALL ({_NAMED} AND deleted_at > %(since)s ORDER BY deleted_at DESC LIMIT 1)
) j LEFT JOIN triggers t ON t.partition_id = j.partition_id AND t.job_id = j.job_id AND t.kind = 'schedule'
ORDER BY j.deleted_at NULLS FIRST
"""

_OF_JOB = "r.partition_id = %(partition)s AND r.job_id = %(job)s AND ON_DAYS(r.scheduled_at)"
# Index: runs_pkey of the days between.
MANUAL_TIMES = f"""
SELECT r.scheduled_at FROM runs r
WHERE {_OF_JOB} AND r.scheduled_at BETWEEN coalesce(%(low)s::timestamptz, '-infinity') AND %(high)s
  AND r.origin = 'manual' AND {HAS_OWN_TIME}
"""
_COUNTS = f"""{_OF_JOB} AND r.rerun_of IS NULL
    AND (r.origin IN ('schedule', 'backfill') AND r.stands_for IS NULL OR r.scheduled_at = ANY(%(manual)s))"""
# A run that a newer one has replaced is like a skipped one.
OUTCOME = "CASE WHEN r.status = 'cancelled' AND r.reason = 'replaced' THEN 'skipped' ELSE r.status END"
_TIMES = f"""SELECT r.scheduled_at AS at, {OUTCOME} AS outcome, CASE WHEN {IS_FIRED} THEN r.scheduled_at END AS fired_at,
           r.finished_at, CASE WHEN r.task_kind = 'workflow' THEN r.created_at END AS workflow_at
    FROM runs r WHERE {_COUNTS}"""

# Index: runs_pkey. Cost: the runs of each period. The next two statements return the columns of `records._Times`.
# Each run that is `repaired` has a row of its own.
OUTCOMES = f"""
SELECT p.n, t.* FROM unnest(%(since)s::timestamptz[], %(until)s::timestamptz[]) WITH ORDINALITY AS p (since, until, n)
CROSS JOIN LATERAL (
    SELECT min(at) AS first_at, max(at) AS last_at, max(at) AS run_at, outcome, max(fired_at) AS fired_at,
           max(finished_at) AS finished_at, min(workflow_at) AS workflow_at
    FROM ({_TIMES} AND r.scheduled_at > p.since AND r.scheduled_at <= p.until) r
    GROUP BY outcome, CASE WHEN at = ANY(%(repaired)s::timestamptz[]) THEN at END
) t
"""
# Index: runs_pkey, backwards.
LAST_RUNS = f"""
SELECT p.n, at AS first_at, at AS last_at, t.* FROM unnest(%(indexes)s::int[], %(since)s::timestamptz[]) AS p (n, since)
CROSS JOIN LATERAL ({_TIMES} AND r.scheduled_at <= p.since ORDER BY r.scheduled_at DESC LIMIT 1) t
"""
# Index: last_outcomes_pkey, old_failures_pkey.
COPIES = """
SELECT scheduled_at, run_at, status, origin = 'schedule' AS is_fired FROM last_outcomes
WHERE partition_id = %(partition)s AND job_id = %(job)s
  AND scheduled_at BETWEEN coalesce(%(oldest)s::timestamptz, '-infinity') AND %(high)s
UNION ALL
SELECT scheduled_at, run_at, status, false FROM old_failures
WHERE partition_id = %(partition)s AND job_id = %(job)s AND scheduled_at BETWEEN %(low)s AND %(high)s
"""
# Index: runs_pkey, run_outputs_pkey, last_outcomes_pkey. One row for each key.
OUTPUTS = f"""
SELECT k.scheduled_at, coalesce(r.status, o.status) AS status, coalesce(r.output, separate.content, o.output) AS output,
       coalesce(separate.size, o.output_size) AS output_size
FROM unnest(%(partitions)s::int2[], %(jobs)s::uuid[], %(scheduled_times)s::timestamptz[]) AS k (partition_id, job_id, scheduled_at)
LEFT JOIN LATERAL (
    SELECT r.status, r.output, r.attempt FROM runs r WHERE r.partition_id = k.partition_id AND r.job_id = k.job_id
      AND r.scheduled_at = k.scheduled_at AND ON_DAYS(r.scheduled_at) OFFSET 0
) r ON true
LEFT JOIN LATERAL (
    SELECT x.size, CASE WHEN x.size <= {MAX_OUTPUT} AND NOT x.truncated THEN x.content END AS content FROM run_outputs x
    WHERE x.partition_id = k.partition_id AND x.job_id = k.job_id AND x.scheduled_at = k.scheduled_at
      AND ON_DAYS(x.scheduled_at) AND x.attempt = r.attempt OFFSET 0
) separate ON true
LEFT JOIN last_outcomes o ON o.partition_id = k.partition_id AND o.job_id = k.job_id AND o.run_at = k.scheduled_at AND r.status IS NULL
"""
_GAPS = "FROM gaps g WHERE g.partition_id = %(partition)s AND g.job_id = %(job)s"
# Index: gaps_pkey. `needed` is the last time that the schedule names for the period.
GAPS = f"""
SELECT gap.*, EXISTS (SELECT {_GAPS} AND p.needed BETWEEN g.first_at AND g.last_at) AS has_needed
FROM unnest(%(until)s::timestamptz[], %(needed)s::timestamptz[]) WITH ORDINALITY AS p (until, needed, n)
LEFT JOIN LATERAL (
    SELECT g.first_at, g.last_at, g.spec_id {_GAPS}
      AND g.first_at <= p.until AND g.reason IS DISTINCT FROM 'excluded' ORDER BY g.first_at DESC LIMIT 1
) gap ON true
ORDER BY p.n
"""

# Index: last_outcomes_pkey.
KEEP = """
INSERT INTO last_outcomes AS o (partition_id, job_id, scheduled_at, run_at, status, origin, output, output_size)
VALUES (%s, %s, %s, %s, %s, %s, %s, %s)
ON CONFLICT (partition_id, job_id) DO UPDATE
SET scheduled_at = excluded.scheduled_at, run_at = excluded.run_at, status = excluded.status, origin = excluded.origin,
    output = excluded.output, output_size = excluded.output_size
WHERE (o.run_at, o.status, o.output) IS DISTINCT FROM (excluded.run_at, excluded.status, excluded.output)
"""

# Index: runs_pkey, old_failures_pkey. Cost: the job's runs. Returns the times whose copy may be missing or outdated.
CHANGED_FAILURES = f"""
SELECT DISTINCT coalesce(r.stands_for, r.scheduled_at) FROM runs r LEFT JOIN old_failures o
  ON (o.partition_id, o.job_id, o.scheduled_at) = (r.partition_id, r.job_id, coalesce(r.stands_for, r.scheduled_at))
WHERE {_OF_JOB} AND r.scheduled_at <= %(before)s
  AND CASE WHEN o.job_id IS NULL THEN {OUTCOME} IN ('failed', 'cancelled') ELSE r.status = 'succeeded' END
"""
KEEP_FAILURE = """
INSERT INTO old_failures (partition_id, job_id, scheduled_at, run_at, status) VALUES (%s, %s, %s, %s, %s)
ON CONFLICT DO NOTHING
"""
FORGET_FAILURE = "DELETE FROM old_failures WHERE partition_id = %s AND job_id = %s AND scheduled_at = %s"

_TIME_COLUMNS = "r.job_id, r.scheduled_at, r.rerun_of, coalesce(r.kept_time, r.stands_for) AS named_time"
# Index: runs_pkey of the days.
TIMES = f"SELECT {_TIME_COLUMNS} {OF_KEYS}"
# Index: runs_pkey of the days, jobs_pkey. A run that was started for no time belongs to no period.
WITH_UPSTREAM_JOBS = f"""
SELECT r.partition_id, {_TIME_COLUMNS}, j.namespace, j.spec_id, j.extras -> 'after' AS after {OF_KEYS}
JOIN jobs j ON j.partition_id = r.partition_id AND j.job_id = r.job_id
WHERE j.extras ? 'after' AND (r.upstreams IS NOT NULL OR coalesce(r.kept_time, r.stands_for) IS NOT NULL OR {HAS_OWN_TIME})
"""
