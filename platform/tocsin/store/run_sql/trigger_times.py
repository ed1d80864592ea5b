"""SQL for the times of the trigger `t` of a schedule."""

from tocsin.model.tasks.task_kinds import sql_list
from tocsin.store.run_sql.routing import LIMIT_KEY

# A round of node, broker and worker costs as much as twenty runs in it, so schedules are fired together at multiples
# of this interval. Whole seconds stay as they are.
ROUND = "interval '125 ms'"

# Seconds after its scheduled time for which a worker can reserve a trigger; see `store/triggers/lead.py`.
MAX_DELAY = 30.0
# Only triggers without jitter are reserved, so the reservation is the difference between their two times.
IS_UNRESERVED = "(t.kind = 'schedule' AND t.jitter_us = 0 AND t.fire_at = t.scheduled_at)"
IS_RESERVED = f"""(t.kind = 'schedule' AND t.jitter_us = 0 AND t.fire_at > t.scheduled_at
    AND t.fire_at <= t.scheduled_at + interval '{MAX_DELAY} s')"""
# Whether the runs of the job `j` need no permit, no upstream job and no special worker.
ALLOWS_LEAD = f"""j.extras -> 'after' IS NULL AND {LIMIT_KEY} IS NULL
    AND j.task_kind IN ({sql_list(lambda kind: not kind.enabled_by)})"""


def rounded(time: str) -> str:
    """Return the instant at which a trigger with this due time is fired."""
    return f"date_bin({ROUND}, {time} + {ROUND} - interval '1 microsecond', 'epoch')"
