"""Statements of `listing`. Most return positions of candidates; ROWS and KEYS return the candidates that match.

A filter that is not used has the argument NULL, which the planner removes with its condition.
"""

from tocsin.store.run_sql import stuck
from tocsin.store.schema.live_runs import WORKFLOW_STATE_SQL
from tocsin.store.workflows import lookup

_POSITION = "w.started_at, w.job_id, w.scheduled_at"
# The conditions of a filter that the row `w` of `workflows` decides.
IS_MATCH = """w.namespace = %(namespace)s AND (%(function)s::text IS NULL OR w.function = %(function)s)
    AND (%(search)s::text IS NULL OR w.name ILIKE %(search)s)
    AND (%(start)s::timestamptz IS NULL OR w.started_at >= %(start)s)
    AND (%(end)s::timestamptz IS NULL OR w.started_at < %(end)s)
    AND (%(has_children)s OR w.path = '')
    AND (%(own_job)s::uuid IS NULL AND w.linked_job IS NULL OR w.job_id = %(own_job)s)"""


def _next_page(position: str) -> str:
    return f"""(%(job)s::uuid IS NULL OR ({position}) < (%(started_at)s::timestamptz, %(job)s::uuid, %(at)s::timestamptz))
ORDER BY {position.replace(",", " DESC,")} DESC LIMIT %(limit)s"""


def _record_of(run: str, condition: str) -> str:
    return f"""(SELECT * FROM workflows w WHERE w.partition_id = {run}.partition_id AND w.job_id = {run}.job_id
    AND w.scheduled_at = {run}.scheduled_at AND {condition} OFFSET 0)"""


# Index: workflows_team.
FEW_OF_TEAM = f"SELECT {_POSITION} FROM workflows w WHERE namespace = %(namespace)s LIMIT %(limit)s"
# Index: jobs_filters or jobs_search, workflows_pkey, workflows_children. `paused` comes before the kind in
# jobs_filters: without it, the entries of all jobs of the team are read.
FEW_BY_NAME = f"""
WITH RECURSIVE family AS (
    SELECT w.* FROM jobs j, LATERAL (
        SELECT {_POSITION}, w.partition_id, w.lineage FROM workflows w
        WHERE w.partition_id = j.partition_id AND w.job_id = j.job_id OFFSET 0) w
    WHERE j.namespace = %(namespace)s AND j.task_kind = 'workflow' AND j.deleted_at IS NULL
      AND j.paused IN (false, true) AND j.name ILIKE %(search)s
    UNION
    SELECT w.* FROM family f, LATERAL (
        SELECT {_POSITION}, w.partition_id, w.lineage FROM workflows w WHERE w.parent_lineage = f.lineage OFFSET 0) w
)
SELECT {_POSITION} FROM family w LIMIT %(limit)s
"""
# Index: workflows_team, backwards.
CURRENT = f"SELECT {_POSITION} FROM workflows w WHERE is_current AND {IS_MATCH} AND {_next_page(_POSITION)}"
# Index: workflows_pkey. The reset of a detached child is in the job of that child's own children.
OF_PARENT = f"""
SELECT {_POSITION} FROM workflows w
WHERE partition_id = %(partition)s AND job_id = %(own_job)s AND parent_lineage = %(lineage)s AND {IS_MATCH}
  AND {_next_page(_POSITION)}
"""


def of_state(state: str, condition: str, *, is_live: bool) -> str:
    """Return the statement for a value of WORKFLOW_STATE_SQL. Index: runs_workflows, backwards."""
    return f"""
SELECT r.created_at, r.job_id, r.scheduled_at FROM {"live_runs" if is_live else "runs"} r
WHERE {WORKFLOW_STATE_SQL} = '{state}' AND {"true" if is_live else "ON_DAYS(r.scheduled_at)"}
  AND task_kind = 'workflow' AND EXISTS {_record_of("r", condition)}
  AND {_next_page("r.created_at, r.job_id, r.scheduled_at")}
"""


def of_stuck(condition: str) -> str:
    """Return the statement for stuck workflows; see `stuck.workflows_sql`."""
    return (
        f"SELECT {_POSITION} FROM ({stuck.workflows_sql()}) w WHERE {condition} AND {_next_page(_POSITION)}"
    )


# Whether the workflow that has awaited the child `w` has begun again since. In turn: a redrive, which keeps the run;
# the reset of a detached child; a newer run of the job after a failure that is resolved.
_IS_ABANDONED = """EXISTS (
    SELECT FROM workflows top, LATERAL (
        SELECT * FROM runs x WHERE x.partition_id = top.partition_id AND x.job_id = top.job_id
          AND x.scheduled_at = top.scheduled_at AND ON_DAYS(x.scheduled_at) LIMIT 1) x
    WHERE top.partition_id = w.partition_id AND top.job_id = w.repair_job AND top.scheduled_at = w.repair_at AND CASE
        WHEN x.past_attempts IS NOT NULL AND w.started_at < coalesce(x.started_at, 'infinity') THEN true
        WHEN x.own IS NOT NULL THEN top.replaced_by_at IS NOT NULL
        ELSE NOT top.is_current AND x.status IN ('failed', 'cancelled') AND NOT EXISTS (
            SELECT FROM dead_runs d WHERE d.partition_id = x.partition_id AND d.job_id = x.job_id
              AND d.scheduled_at = x.scheduled_at OFFSET 0) END
    OFFSET 0)"""
_LABELS = "j.labels || coalesce(r.labels, '{}')"
# Index: the primary keys. Cost: three look-ups for each candidate.
_MATCHES = f"""
FROM unnest(%(partitions)s::int2[], %(jobs)s::uuid[], %(scheduled_times)s::timestamptz[])
     AS k (partition_id, job_id, scheduled_at),
LATERAL {_record_of("k", IS_MATCH)} w,
LATERAL (
    SELECT * FROM runs r WHERE r.partition_id = w.partition_id AND r.job_id = w.job_id AND r.scheduled_at = w.scheduled_at
      AND ON_DAYS(r.scheduled_at) LIMIT 1) r,
LATERAL (SELECT * FROM jobs j WHERE j.partition_id = r.partition_id AND j.job_id = r.job_id LIMIT 1) j
WHERE r.task_kind = 'workflow' AND (%(statuses)s::text[] = '{{}}' OR r.status = ANY(%(statuses)s))
  AND (%(release)s::text IS NULL OR r.release = %(release)s)
  AND (%(is_paused)s::bool IS NULL OR %(is_paused)s = (r.finished_at IS NULL AND {stuck.IS_PAUSED_SQL}))
  AND {_LABELS} @> %(labels)s::jsonb AND CASE
    WHEN r.finished_at IS NULL OR %(own_job)s::uuid IS NOT NULL THEN true
    WHEN r.own ? 'of' AND r.own #> '{{task,workflow,start}}' IS NOT NULL THEN false  -- its parent has the refusal
    WHEN r.own IS NULL THEN w.is_current AND j.deleted_at IS NULL AND j.task_kind = 'workflow'
    ELSE r.status NOT IN ('failed', 'cancelled') OR NOT {_IS_ABANDONED} END
"""
KEYS = f"SELECT w.started_at AS begun_at, w.job_id, w.scheduled_at {_MATCHES}"
ROWS = f"""
SELECT w.started_at AS begun_at, w.job_id, w.scheduled_at, w.name, w.path, w.root_job, w.root_at, w.linked_job, w.linked_at,
       w.function AS workflow, {lookup.ID_COLUMNS}, {_LABELS} AS labels, r.status, r.reason, r.error, r.started_at,
       r.finished_at, CASE WHEN w.linked_job IS NOT NULL THEN r.own #>> '{{task,workflow,start,id}}' END AS linked_id
{_MATCHES}"""
