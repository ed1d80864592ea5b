"""SQL for the time limits of the run `r`. The step of a workflow has its definition in `own`."""

from tocsin.model.tasks.task_kinds import TASK_KINDS

_SECOND = "interval '1 second'"
# The longest lease of an activity with heartbeats; NULL for other runs.
OWN_LEASE = f"(r.own #>> '{{task,activity,leaseSec}}')::float8 * {_SECOND}"


def timeout(job: str) -> str:
    """Return the timeout of an attempt."""
    return (
        f"coalesce((r.own ->> 'timeoutSec')::float8 * {_SECOND}, {job}.timeout_us * interval '1 microsecond')"
    )


def total(job: str) -> str:
    """Return the time for all attempts; NULL without a limit."""
    return f"(coalesce(r.own, {job}.definition) #>> '{{retryPolicy,totalSec}}')::float8 * {_SECOND}"


def stop_grace(job: str) -> str:
    """Return the time after the timeout in which the work is stopped. `own` is stored without defaults."""
    kind = f"CASE WHEN r.own IS NULL THEN {job}.task_kind ELSE r.task_kind END"
    defaults = " ".join(
        f"WHEN '{name}' THEN {row.stop_grace}" for name, row in TASK_KINDS.items() if row.stop_grace
    )
    own_value = f"(coalesce(r.own, {job}.definition) -> 'task' -> {kind} ->> 'stopGraceSec')::float8"
    return f"coalesce({own_value}, CASE {kind} {defaults} ELSE 0 END) * {_SECOND}"
