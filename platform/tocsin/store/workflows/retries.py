"""Immediate retries of activities that wait for their backoff, and of runs for which no worker had the code.

Only the time of the existing trigger changes, so the attempt is the one that was planned, and is sent once.
"""

from __future__ import annotations

from sqlalchemy import Connection, select, text

from tocsin.errors import ConflictError
from tocsin.ids import RunKey, own_run
from tocsin.model.status import FINAL, Reason
from tocsin.store.jobs import records
from tocsin.store.runs.manual import run_condition
from tocsin.store.schema.tables import runs, workflow_inbox
from tocsin.store.shards.day_ranges import Days
from tocsin.store.workflows.messages import key_parameters, lift_time_limit, table_key

# Index: triggers_job, runs_pkey. Only the trigger of a retry has a higher attempt than its run; a run that workers
# pass on keeps its attempt.
_END_BACKOFFS = """
UPDATE triggers t SET fire_at = clock_timestamp()
WHERE t.partition_id = :part AND t.job_id = :job AND t.kind = 'run' AND t.fire_at > clock_timestamp()
  AND t.attempt = (
    SELECT r.attempt + CASE WHEN r.reason = 'handed_over' AND r.suspension IS NULL THEN 0 ELSE 1 END FROM runs r
    WHERE r.partition_id = :part AND r.job_id = :job AND r.scheduled_at = t.scheduled_at AND r.status = 'scheduled'
      AND ON_DAYS(r.scheduled_at))
"""
_END_OWN_WAIT = text("""
UPDATE triggers SET fire_at = least(fire_at, clock_timestamp())
WHERE partition_id = :part AND job_id = :job AND scheduled_at = :scheduled_at AND kind = 'run'
""")


def retry_now(conn: Connection, key: RunKey) -> None:
    """Make the next attempts of a workflow's activities due, and its own if workers pass it on.

    Raises ConflictError `workflow_ended`, `workflow_paused` or `no_backoff`.
    """
    # Locked first: a concurrent pause is either seen here, or comes later and is seen by the attempt's claim.
    state = select(runs.c.status, runs.c.reason).where(run_condition(key)).with_for_update(key_share=True)
    status, reason = conn.execute(state).one()
    if status in FINAL:
        raise ConflictError(
            f"workflow {key} has ended",
            code="workflow_ended",
            fix=f"continue a failed workflow with POST /workflows/{key}/reset",
        )
    pause = select(workflow_inbox.c.item).where(
        table_key(workflow_inbox, key), workflow_inbox.c.kind == "pause"
    )
    if conn.execute(pause).first():
        raise ConflictError(f"workflow {key} is paused", code="workflow_paused", fix="resume it first")
    lift_time_limit(conn)
    if is_passed_on := reason == Reason.RESUMED:
        conn.execute(_END_OWN_WAIT, key_parameters(key))
    statement = text(Days.with_children([key]).bind(_END_BACKOFFS))
    if not conn.execute(statement, key_parameters(own_run(key, 0))).rowcount and not is_passed_on:
        raise ConflictError(
            f"no activity of workflow {key} waits for its next attempt",
            code="no_backoff",
            fix="check what the workflow waits for; for an activity of a child, use the child's ID",
        )
    records.wake(conn, key.partition)
