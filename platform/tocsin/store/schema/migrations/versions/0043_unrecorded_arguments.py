"""The run of an activity with `record_args=False` loses its arguments when it ends."""

from __future__ import annotations

from alembic import op

revision = "0043"
down_revision = "0042"

# A part of the existing trigger, because another one would cost time in every update of a run.
_FUNCTION = """
CREATE OR REPLACE FUNCTION own_run_ended() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    IF NEW.own ? 'recordArgs' THEN
        UPDATE runs SET own = own #- '{task,activity,args}' #- '{task,activity,kwargs}' #- '{task,activity,exact}'
        WHERE partition_id = NEW.partition_id AND job_id = NEW.job_id AND scheduled_at = NEW.scheduled_at;
    END IF;
    IF NEW.reason = 'cancelled' AND NEW.error IN ('its workflow has ended', 'its workflow gave it up') THEN
        RETURN NULL;
    END IF;
    PERFORM tell_workflow(NEW.partition_id, (NEW.own #>> '{of,job}')::uuid, (NEW.own #>> '{of,at}')::timestamptz,
        CASE NEW.task_kind WHEN 'workflow' THEN 'child_ended' ELSE 'activity_ended' END, NEW.own ->> 'seq', NULL);
    RETURN NULL;
END $$
"""


def upgrade() -> None:
    op.execute(_FUNCTION)
