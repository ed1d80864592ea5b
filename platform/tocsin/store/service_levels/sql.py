"""Statements of the checks of service levels; `checks.py` describes the method."""

from tocsin.model.account import COLUMNS
from tocsin.model.service_level import EXCUSED, KEPT
from tocsin.store.run_sql.accounts import HAS_OWN_TIME, SUCCEEDED_AT

# Index: checks_due, breaches_open. The clock is in a subquery, because a volatile function cannot bound an index scan.
DUE = """
SELECT partition_id FROM checks
WHERE check_at <= (SELECT clock_timestamp()) AND (partition_id = ANY(%(partitions)s)) IS TRUE
UNION
SELECT partition_id FROM breaches
WHERE look_at <= (SELECT clock_timestamp()) AND (partition_id = ANY(%(partitions)s)) IS TRUE
"""

# Index: checks_due, jobs_pkey, triggers_job. Read before the runs and gaps, which are complete up to the pending time.
# The times of a pause get their gap with the next edit.
LOCK = """
SELECT c.partition_id, c.job_id, c.level, c.checked_to, greatest(c.checked_to, c.searched_to) AS searched_to,
       c.within_us, j.jitter_us, j.spec_id, j.updated_at, j.deleted_at IS NOT NULL AS deleted, p.scheduled_at AS pending,
       CASE WHEN j.paused THEN j.updated_at END AS paused_at,
       least(p.scheduled_at, CASE WHEN j.paused THEN j.updated_at END,
             %(now)s - (c.within_us + j.jitter_us) * interval '1 microsecond') AS horizon
FROM checks c
JOIN jobs j ON j.partition_id = c.partition_id AND j.job_id = c.job_id
LEFT JOIN triggers p ON p.partition_id = c.partition_id AND p.job_id = c.job_id AND p.kind = 'schedule'
WHERE c.partition_id = ANY(%(partitions)s) AND c.check_at <= %(now)s
ORDER BY c.check_at LIMIT %(jobs)s FOR UPDATE OF c SKIP LOCKED
"""
# Index: per check runs_pkey of the days since `searched_to`, and gaps_pkey. Cost: the scheduled times since the last
# check, at most TIMES for each check. `checks` has the rows of LOCK. A check without records has one row whose `first`
# is NULL.
READ = f"""
WITH due AS MATERIALIZED (
    SELECT * FROM json_to_recordset(%(checks)s) AS c (
        partition_id int2, job_id uuid, level text, checked_to timestamptz, searched_to timestamptz, within_us int8,
        jitter_us int8, spec_id int8, updated_at timestamptz, deleted bool, pending timestamptz, paused_at timestamptz,
        horizon timestamptz)
)
SELECT d.*, t.* FROM due d LEFT JOIN LATERAL (
    (SELECT r.scheduled_at AS first, NULL::timestamptz AS last, NULL::int8 AS times, NULL::int8 AS gap_spec_id,
            NULL::timestamptz AS breach_at, r.task_kind, {", ".join(f"r.{name}" for name in COLUMNS)}
     FROM runs r
     WHERE r.partition_id = d.partition_id AND r.job_id = d.job_id AND {HAS_OWN_TIME}
       AND r.scheduled_at > d.searched_to AND r.scheduled_at <= d.horizon AND ON_DAYS(r.scheduled_at)
     ORDER BY r.scheduled_at LIMIT %(times)s)
    UNION ALL
    (SELECT g.first_at, g.last_at, g.count, g.spec_id, (
                SELECT b.scheduled_at FROM breaches b
                WHERE b.partition_id = d.partition_id AND b.job_id = d.job_id AND b.level = d.level
                  AND b.scheduled_at BETWEEN g.first_at AND d.checked_to AND b.last_at = d.checked_to
                  AND b.cause IN ('missed', 'late_node') LIMIT 1
            ), NULL, {", ".join(f"g.{name}" if name in ("reason", "created_at") else "NULL" for name in COLUMNS)}
     FROM gaps g
     WHERE g.partition_id = d.partition_id AND g.job_id = d.job_id
       AND g.last_at > d.checked_to AND g.first_at <= d.horizon
     ORDER BY g.first_at LIMIT %(times)s)
    ORDER BY first, last LIMIT %(times)s
) t ON NOT d.deleted
"""

# Index: breaches_pkey.
PUT_BREACHES = """
INSERT INTO breaches AS b (partition_id, job_id, level, scheduled_at, last_at, count, deadline_at, cause, created_at, look_at)
SELECT *, %s, %s FROM unnest(%s::int2[], %s::uuid[], %s::text[], %s::timestamptz[], %s::timestamptz[], %s::int8[],
                             %s::timestamptz[], %s::text[])
ON CONFLICT (partition_id, job_id, scheduled_at, level) DO UPDATE
SET last_at = excluded.last_at, count = b.count + excluded.count, cause = excluded.cause, recovered_at = NULL,
    look_at = excluded.look_at
"""

# Index: level_days_pkey.
COUNT = f"""
INSERT INTO level_days AS l (partition_id, job_id, level, day, checked, breached, excused)
SELECT partition_id, job_id, level, day, coalesce(sum(times) FILTER (WHERE verdict <> '{EXCUSED}'), 0),
       coalesce(sum(times) FILTER (WHERE verdict NOT IN ('{KEPT}', '{EXCUSED}')), 0),
       coalesce(sum(times) FILTER (WHERE verdict = '{EXCUSED}'), 0)
FROM unnest(%s::int2[], %s::uuid[], %s::text[], %s::date[], %s::text[], %s::int8[])
     AS k (partition_id, job_id, level, day, verdict, times)
GROUP BY 1, 2, 3, 4
ON CONFLICT (partition_id, job_id, day, level) DO UPDATE
SET checked = l.checked + excluded.checked, breached = l.breached + excluded.breached,
    excused = l.excused + excluded.excused
"""

# Index: checks_pkey, runs_pkey, gaps_pkey. `resume_at` is the first time that was read and not judged. Runs count up
# to the clock, not to `now`: a time that was fired between `now` and READ is no longer the pending one.
ADVANCE = f"""
WITH moved AS MATERIALIZED (
    SELECT *, lag_us * interval '1 microsecond' AS lag
    FROM unnest(%(keys)s::int2[], %(job_ids)s::uuid[], %(levels)s::text[], %(deleted)s::bool[], %(lags)s::int8[],
                %(pending)s::timestamptz[], %(paused_at)s::timestamptz[], %(checked_to)s::timestamptz[],
                %(searched_to)s::timestamptz[], %(resume_at)s::timestamptz[])
         AS k (partition_id, job_id, level, deleted, lag_us, pending, paused_at, checked_to, searched_to, resume_at)
), forgotten AS (
    DELETE FROM checks c USING moved m
    WHERE m.deleted AND c.partition_id = m.partition_id AND c.job_id = m.job_id AND c.level = m.level
)
UPDATE checks c SET checked_to = m.checked_to, searched_to = greatest(c.searched_to, m.searched_to), check_at = CASE
    WHEN m.resume_at IS NOT NULL THEN least(%(now)s + %(relook)s, m.resume_at + m.lag)
    WHEN m.pending <= m.checked_to THEN %(now)s + %(again)s
    ELSE least(%(now)s + %(relook)s, m.lag + least(m.pending, (
        SELECT r.scheduled_at FROM runs r
        WHERE r.partition_id = m.partition_id AND r.job_id = m.job_id AND {HAS_OWN_TIME}
          AND ON_DAYS(r.scheduled_at)
          AND r.scheduled_at > greatest(m.checked_to, m.searched_to, c.searched_to)
          AND r.scheduled_at <= coalesce(m.paused_at, (SELECT clock_timestamp()))
        ORDER BY r.scheduled_at LIMIT 1
    ), (
        SELECT min(g.first_at) FROM gaps g
        WHERE g.partition_id = m.partition_id AND g.job_id = m.job_id AND g.first_at > m.checked_to
    ))) END
FROM moved m
WHERE NOT m.deleted AND c.partition_id = m.partition_id AND c.job_id = m.job_id AND c.level = m.level
"""

# Index: breaches_open.
LOCK_BREACHES = """
SELECT partition_id, job_id, level, scheduled_at, last_at, count AS times FROM breaches
WHERE partition_id = ANY(%(partitions)s) AND look_at <= %(now)s ORDER BY look_at LIMIT %(jobs)s FOR UPDATE SKIP LOCKED
"""
# Index: runs_pkey, dead_runs_pkey. Returns for each breach how many of its runs have reached the level, and when the
# last one did. A workflow that may have a repair has a row of its own; one that is on the list of failures has none.
REACHED = f"""
SELECT o.n, t.* FROM unnest(%s::int2[], %s::uuid[], %s::text[], %s::timestamptz[], %s::timestamptz[])
     WITH ORDINALITY AS o (partition_id, job_id, level, scheduled_at, last_at, n)
CROSS JOIN LATERAL (
    SELECT count(at) AS times, max(at) AS at, min(r.created_at) AS created_at,
           CASE WHEN at IS NULL AND r.task_kind = 'workflow' AND r.status IN ('failed', 'cancelled')
                 AND NOT EXISTS (SELECT FROM dead_runs d WHERE d.partition_id = r.partition_id AND d.job_id = r.job_id
                                   AND d.scheduled_at = r.scheduled_at OFFSET 0) THEN r.scheduled_at END AS repaired_at
    FROM runs r, LATERAL (
        SELECT CASE WHEN o.level = 'start' THEN coalesce(
            (jsonb_path_query_first(r.account, '$[*].startedAt ? (@ != null)') #>> '{{}}')::timestamptz, r.started_at
        ) ELSE {SUCCEEDED_AT} END AS at OFFSET 0
    ) reached
    WHERE r.partition_id = o.partition_id AND r.job_id = o.job_id AND {HAS_OWN_TIME}
      AND r.scheduled_at BETWEEN o.scheduled_at AND o.last_at AND ON_DAYS(r.scheduled_at)
    GROUP BY repaired_at
) t
"""
# Index: breaches_pkey. Each look at a breach comes a quarter of its age after the last one, so that a job that fails
# for days costs a few looks for each of its times.
RECOVER = """
UPDATE breaches b SET recovered_at = s.recovered_at, look_at = CASE
    WHEN s.recovered_at IS NULL AND b.created_at > %(now)s - %(give_up)s
    THEN %(now)s + greatest(%(again)s, (%(now)s - b.created_at) / 4) END
FROM unnest(%(keys)s::int2[], %(job_ids)s::uuid[], %(levels)s::text[], %(times)s::timestamptz[],
            %(recovered_at)s::timestamptz[]) AS s (partition_id, job_id, level, scheduled_at, recovered_at)
WHERE b.partition_id = s.partition_id AND b.job_id = s.job_id AND b.scheduled_at = s.scheduled_at
  AND b.level = s.level
"""
