"""SQL for the workers that get a run, and for the limit that it passes first."""

from tocsin.model.status import Tier
from tocsin.model.tasks.task_kinds import OWN_QUEUES
from tocsin.store.run_sql.targets import ADMISSION_TARGET_SQL

# The pool of the run `r` of the job `j`, as `config.queues.release_pool` names it.
POOL = "concat_ws('@', coalesce(r.own ->> 'pool', j.pool), nullif(r.release, 'celery:'))"
# The queue of the run, in the form of `stuck.ServedQueues`.
QUEUE = f"concat(CASE WHEN r.task_kind IN {OWN_QUEUES} THEN r.task_kind END, '/', r.tier, '/', {POOL})"
# The columns of a `QueuedRun` that the run's row does not have.
MESSAGE_COLUMNS = f"j.name, j.namespace, {POOL} AS pool, {ADMISSION_TARGET_SQL} AS target"
# `queues.route_of` the queues from which the run may be claimed.
ROUTE = "concat_ws('/', r.task_kind, r.tier, coalesce(r.own ->> 'pool', j.pool))"

# Key of the concurrency limit for runs of job `j`; NULL for most jobs. `teams` may contain `*`: all.
LIMIT_KEY = """CASE WHEN j.gate IS NOT NULL
                    OR (%(teams)s::text[] && ARRAY['*', j.namespace] AND j.task_kind <> 'workflow')
                THEN j.namespace || '/' || coalesce(j.gate, '') END"""
# The limits of the run `r` of the job `j` under its key; those of other jobs with that key do not count for it.
MAX_RUNNING = """CASE WHEN r.own IS NOT NULL THEN (r.own #>> '{concurrency,max}')::int
    WHEN j.gate IS NOT NULL AND j.definition #>> '{concurrency,overlap}' = 'queue' THEN j.max_running END"""
PER_MINUTE = "(coalesce(r.own, j.definition) #>> '{concurrency,perMinute}')::int"
# Identity of the row `q` of `gate_queue`; see `store/concurrency`.
TICKET = "q.xmin::text::int8"


def rank_of(tier: str) -> str:
    """Return the `Tier.rank` of an SQL expression."""
    cases = " ".join(f"WHEN '{known}' THEN {known.rank}" for known in Tier)
    return f"CASE {tier} {cases} END"
