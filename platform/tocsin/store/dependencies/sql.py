"""Statements of dependencies: first those of the runs that wait, then those that read an upstream job."""

from tocsin.model.upstream import MAX_OUTPUT
from tocsin.store.run_sql import accounts
from tocsin.store.run_sql.accounts import HAS_OWN_TIME, IS_FIRED, STAND_INS
from tocsin.store.run_sql.held_runs import HELD_UNTIL_SQL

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

# Index: upstream_waits_pkey, runs_pkey of the day. If `after` was edited since the row was read, the next round decides.
_END = """
WITH wait AS (
    DELETE FROM upstream_waits
    WHERE partition_id = %(partition)s AND job_id = %(job)s AND scheduled_at = %(at)s
      AND names = %(names)s AND any_outcome = %(any_outcome)s AND give_up_at = %(give_up_at)s RETURNING look_at
), run AS (
    UPDATE runs r SET upstreams = %(upstreams)s, account = {account}, {changes}
    WHERE partition_id = %(partition)s AND job_id = %(job)s AND scheduled_at = %(at)s
      AND status = 'scheduled' AND reason = 'upstream' AND EXISTS (SELECT FROM wait)
    RETURNING partition_id, job_id, scheduled_at, job_version, limited
)
"""
# The upstream jobs held the run until they ended, and at least until its last pause was over. The rest is the node's delay.
_READY_AT = "least(%(now)s, greatest((SELECT look_at FROM wait), %(ended_at)s::timestamptz, r.created_at))"
_RELEASED = accounts.appended(f"{accounts.wait('upstream', _READY_AT)} || {accounts.wait('node', '%(now)s')}")
_GIVEN_UP = accounts.appended(accounts.wait("upstream", "%(now)s"))
_HOLD_IF_PAUSED = "reason = CASE WHEN %(is_paused)s THEN 'job_paused' END"
RELEASE = f"""{_END.format(account=_RELEASED, changes=_HOLD_IF_PAUSED)}
INSERT INTO triggers (partition_id, fire_at, job_id, scheduled_at, kind, job_version, attempt, limited)
SELECT partition_id, CASE WHEN %(is_paused)s THEN {HELD_UNTIL_SQL} ELSE %(now)s END, job_id, scheduled_at, 'run',
       job_version, 1, limited FROM run RETURNING 1
"""
GIVE_UP = f"""{_END.format(account=_GIVEN_UP, changes="status = 'skipped', error = %(error)s, finished_at = %(now)s")}
SELECT 1 FROM run
"""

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

# Index: upstream_waits_pkey, runs_pkey. Locks in the order of the scheduled times, like `waits.settle`.
CHANGE = """
WITH waiting AS MATERIALIZED (
    SELECT w.scheduled_at, r.created_at FROM upstream_waits w JOIN runs r USING (partition_id, job_id, scheduled_at)
    WHERE w.partition_id = %(partition)s AND w.job_id = %(job)s ORDER BY w.scheduled_at FOR UPDATE OF w
), changed AS (
    UPDATE upstream_waits w
    SET names = %(names)s, any_outcome = %(any_outcome)s, give_up_at = k.created_at + %(wait)s, look_at = clock_timestamp()
    FROM waiting k WHERE w.partition_id = %(partition)s AND w.job_id = %(job)s AND w.scheduled_at = k.scheduled_at
)
UPDATE runs r SET upstreams = %(upstreams)s FROM waiting k
WHERE r.partition_id = %(partition)s AND r.job_id = %(job)s AND r.scheduled_at = k.scheduled_at AND r.reason = 'upstream'
"""

_NAMED = """SELECT partition_id, job_id, name, task_kind, spec_id, paused, created_at, updated_at, deleted_at FROM jobs
     WHERE partition_id = %(partition)s AND namespace = %(namespace)s AND name = %(name)s"""
# Index: jobs_name, jobs_deleted_name, triggers_job, backfills_open. The live job first, then the one deleted last.
# Read before the runs: when the trigger or a backfill has passed a time, the run of that time is already there.
JOBS = f"""
SELECT j.*, t.scheduled_at AS pending, ARRAY(
    SELECT ARRAY[b.cursor, b.to_at] FROM backfills b
    WHERE b.partition_id = j.partition_id AND b.job_id = j.job_id AND b.ended_at IS NULL AND b.state = 'running'
) AS backfilling
FROM (
    ({_NAMED} AND deleted_at IS NULL) UNION ALL ({_NAMED} AND deleted_at > %(since)s ORDER BY deleted_at DESC LIMIT 1)
) j LEFT JOIN triggers t ON t.partition_id = j.partition_id AND t.job_id = j.job_id AND t.kind = 'schedule'
ORDER BY j.deleted_at NULLS FIRST
"""

_OF_JOB = "r.partition_id = %(partition)s AND r.job_id = %(job)s"
# Index: runs_pkey of the days between.
MANUAL_TIMES = f"""
SELECT r.scheduled_at FROM runs r
WHERE {_OF_JOB} AND r.scheduled_at BETWEEN %(low)s AND %(high)s AND r.origin = 'manual' AND {HAS_OWN_TIME}
"""
_COUNTS = f"""{_OF_JOB} AND r.rerun_of IS NULL
    AND (r.origin IN ('schedule', 'backfill') AND r.stands_for IS NULL OR r.scheduled_at = ANY(%(manual)s))"""
# A run that a newer one has replaced is like a skipped one.
_OUTCOME = "CASE WHEN r.status = 'cancelled' AND r.reason = 'replaced' THEN 'skipped' ELSE r.status END"
_WORKFLOW_AT = "CASE WHEN r.task_kind = 'workflow' THEN r.created_at END"
_OBSTACLE = "ORDER BY outcome = 'skipped', outcome IN ('failed', 'cancelled'), at DESC) FILTER (WHERE outcome <> 'succeeded'"
_GAPS = "FROM gaps g WHERE g.partition_id = %(partition)s AND g.job_id = %(job)s"

# Index: runs_pkey, gaps_pkey, last_outcomes_pkey, old_failures_pkey, run_outputs_pkey.
# Cost: the runs of each period. `needed` is the last
# time that the schedule names for the period. `old` has the times before the history. `obstacle` is the run to look at
# if the period does not suffice: the last live one, else the last failed one, else the last skipped one.
_RECORDS = f"""
WITH repairs AS ({{repairs}}), old AS MATERIALIZED (
    SELECT DISTINCT ON (at) * FROM (
        SELECT r.stands_for AS at, r.scheduled_at AS run_at, {_OUTCOME} AS outcome, false AS is_fired, r.finished_at,
               {_WORKFLOW_AT} AS workflow_at, false AS is_copy {STAND_INS}
        UNION ALL
        SELECT o.scheduled_at, o.run_at, coalesce(r.outcome, o.status), o.origin = 'schedule', NULL,
               CASE WHEN %(kind)s = 'workflow' THEN o.run_at END, true
        FROM (
            SELECT partition_id, job_id, scheduled_at, run_at, status, origin FROM last_outcomes
            UNION ALL SELECT partition_id, job_id, scheduled_at, run_at, status, 'backfill' FROM old_failures
            WHERE scheduled_at BETWEEN %(low)s AND %(high)s
        ) o LEFT JOIN LATERAL (
            SELECT {_OUTCOME} AS outcome FROM runs r WHERE {_OF_JOB} AND r.scheduled_at = o.run_at OFFSET 0
        ) r ON true
        WHERE o.partition_id = %(partition)s AND o.job_id = %(job)s
          AND NOT EXISTS (SELECT FROM runs r WHERE {_OF_JOB} AND r.scheduled_at = o.scheduled_at AND r.stands_for IS NULL)
    ) times ORDER BY at, run_at DESC, is_copy, is_fired DESC
)
SELECT last.at AS last_at, last.run_at, last.is_fired, counts.*, gap.*,
       coalesce(r.status, o.status) AS status, coalesce(r.output, separate.content, o.output) AS output,
       coalesce(separate.size, o.output_size) AS output_size,
       EXISTS (SELECT {_GAPS} AND p.needed BETWEEN g.first_at AND g.last_at) AS has_gap
FROM unnest(%(since)s::timestamptz[], %(until)s::timestamptz[], %(needed)s::timestamptz[])
     WITH ORDINALITY AS p (since, until, needed, n)
LEFT JOIN LATERAL (
    SELECT t.at, coalesce(x.run_at, t.run_at) AS run_at, t.is_fired FROM (
        (SELECT r.scheduled_at AS at, r.scheduled_at AS run_at, {IS_FIRED} AS is_fired FROM runs r
         WHERE {_COUNTS} AND r.scheduled_at <= p.until ORDER BY r.scheduled_at DESC LIMIT 1)
        UNION ALL SELECT at, run_at, is_fired FROM old WHERE at <= p.until
        ORDER BY at DESC LIMIT 1
    ) t LEFT JOIN repairs x ON x.repaired_at = t.run_at
) last ON true
CROSS JOIN LATERAL (SELECT least(p.since + interval '1 microsecond', last.at) AS at OFFSET 0) first
CROSS JOIN LATERAL (
    SELECT bool_or(outcome IN ('scheduled', 'waiting', 'queued', 'running')) AS has_live, max(finished_at) AS ended_at,
           max(at) FILTER (WHERE is_fired) AS fired_at,
           min(at) FILTER (WHERE outcome IN ('failed', 'cancelled')) AS first_failed_at,
           max(at) FILTER (WHERE outcome IN ('failed', 'cancelled')) AS failed_at,
           max(at) FILTER (WHERE outcome = 'succeeded') AS succeeded_at,
           max(at) FILTER (WHERE outcome = 'skipped') AS skipped_at, min(workflow_at) AS first_workflow_at,
           (array_agg(ARRAY[at, run_at] {_OBSTACLE}))[1:1] AS obstacle_times,
           (array_agg(outcome {_OBSTACLE}))[1] AS obstacle_status
    FROM (
        SELECT t.at, t.is_fired, t.workflow_at, coalesce(x.run_at, t.run_at) AS run_at,
               coalesce(x.outcome, t.outcome) AS outcome, coalesce(x.finished_at, t.finished_at) AS finished_at
        FROM (
            SELECT r.scheduled_at AS at, r.scheduled_at AS run_at, {_OUTCOME} AS outcome, {IS_FIRED} AS is_fired,
                   r.finished_at, {_WORKFLOW_AT} AS workflow_at
            FROM runs r WHERE {_COUNTS} AND r.scheduled_at BETWEEN first.at AND p.until
            UNION ALL
            SELECT at, run_at, outcome, is_fired, finished_at, workflow_at FROM old WHERE at BETWEEN first.at AND p.until
        ) t LEFT JOIN repairs x ON x.repaired_at = t.run_at
    ) times
) counts
LEFT JOIN LATERAL (
    SELECT g.first_at AS gap_first, g.last_at AS gap_last, g.spec_id AS gap_spec_id {_GAPS}
      AND g.first_at <= p.until AND g.reason IS DISTINCT FROM 'excluded' ORDER BY g.first_at DESC LIMIT 1
) gap ON true
LEFT JOIN LATERAL (SELECT r.status, r.output, r.attempt FROM runs r WHERE {_OF_JOB} AND r.scheduled_at = last.run_at OFFSET 0) r ON true
LEFT JOIN LATERAL (
    SELECT x.size, CASE WHEN x.size <= {MAX_OUTPUT} AND NOT x.truncated THEN x.content END AS content FROM run_outputs x
    WHERE x.partition_id = %(partition)s AND x.job_id = %(job)s AND x.scheduled_at = last.run_at AND x.attempt = r.attempt OFFSET 0
) separate ON true
LEFT JOIN last_outcomes o ON o.partition_id = %(partition)s AND o.job_id = %(job)s AND o.run_at = last.run_at AND r.status IS NULL
ORDER BY p.n
"""
RECORDS = _RECORDS.replace(
    "{repairs}",
    "SELECT now() AS repaired_at, now() AS run_at, '' AS outcome, now() AS finished_at WHERE false",
)
# The same with the repairs of workflows. Further cost: the job's runs from `first_workflow_at` on.
REPAIRED_RECORDS = _RECORDS.replace(
    "{repairs}",
    f"""SELECT r.repaired_at, r.scheduled_at AS run_at, {_OUTCOME} AS outcome, r.finished_at
    FROM ({accounts.newest_repairs_sql("%(partition)s", "%(job)s", "%(first_workflow_at)s")}) r""",
)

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
  AND CASE WHEN o.job_id IS NULL THEN {_OUTCOME} IN ('failed', 'cancelled') ELSE r.status = 'succeeded' END
ORDER BY 1
"""
KEEP_FAILURE = """
INSERT INTO old_failures (partition_id, job_id, scheduled_at, run_at, status) VALUES (%s, %s, %s, %s, %s)
ON CONFLICT DO NOTHING
"""
FORGET_FAILURE = "DELETE FROM old_failures WHERE partition_id = %s AND job_id = %s AND scheduled_at = %s"

# Index: runs_pkey of the days, jobs_pkey.
WITHOUT_OUTPUT = """
SELECT r.partition_id, r.job_id, r.scheduled_at, r.upstreams, j.namespace
FROM unnest(%s::int2[], %s::uuid[], %s::timestamptz[]) AS k (partition_id, job_id, scheduled_at)
JOIN runs r USING (partition_id, job_id, scheduled_at) JOIN jobs j USING (partition_id, job_id)
WHERE r.upstreams @? '$[*].period'
"""

PUT_UPSTREAMS = "UPDATE runs SET upstreams = %s WHERE partition_id = %s AND job_id = %s AND scheduled_at = %s"
