"""Cancellation of a workflow's runs as a set, and an index of updates by their IDs."""

from __future__ import annotations

from alembic import op

from tocsin.store.schema import indexes

revision = "0034"
down_revision = "0033"

# IS TRUE makes the planner hash the times instead of joining them, whatever sizes it estimates.
_OF_TIMES = "partition_id = part AND job_id = own_job AND (scheduled_at IN (SELECT unnest(times))) IS TRUE"
_LIVE = f"""{_OF_TIMES} AND scheduled_at BETWEEN low AND high
              AND (status IN ('scheduled', 'queued', 'running')) IS TRUE AND (NOT not_begun OR started_at IS NULL)"""

STATEMENTS = (
    # Ends runs that a workflow no longer needs. Triggers are locked first, in the same order as by a node.
    f"""
    CREATE OR REPLACE FUNCTION drop_runs(part int2, own_job uuid, times timestamptz[], not_begun boolean, why text)
    RETURNS void LANGUAGE plpgsql AS $$
    DECLARE low timestamptz; high timestamptz;
    BEGIN
        SELECT min(at), max(at) INTO low, high FROM unnest(times) AS at;
        PERFORM tell_workflow(part, own_job, scheduled_at, 'cancel', 'parent', jsonb_build_object('reason', why))
        FROM runs WHERE {_LIVE} AND own ->> 'onParentEnd' = 'cancel' ORDER BY scheduled_at;
        times := ARRAY(
            SELECT scheduled_at FROM runs
            WHERE {_LIVE} AND coalesce(own ->> 'onParentEnd', '') NOT IN ('abandon', 'cancel'));
        IF times = '{{}}' THEN
            RETURN;
        END IF;
        DELETE FROM triggers WHERE {_OF_TIMES};
        PERFORM FROM runs WHERE {_LIVE} ORDER BY scheduled_at FOR NO KEY UPDATE;
        UPDATE runs SET cancel_requested = true, status = 'cancelled', finished_at = clock_timestamp(),
            error = CASE WHEN not_begun THEN 'no worker of its pool started it in time' ELSE why END,
            reason = CASE WHEN not_begun THEN 'schedule_to_start' ELSE 'cancelled' END,
            lease_token = NULL, lease_expires_at = NULL, deadline_at = NULL, sent_secrets = NULL
        WHERE {_LIVE} AND (status <> 'running' OR starts_with(lease_owner, 'callback:'));
        UPDATE runs SET cancel_requested = true WHERE {_LIVE};
        PERFORM pg_notify('tocsin_cancel', 'run_' || replace(own_job::text, '-', '')
            || lpad(to_hex((extract(epoch FROM scheduled_at) * 1000000)::int8), 14, '0'))
        FROM runs WHERE {_LIVE};
    END $$
    """,
    """
    CREATE OR REPLACE FUNCTION drop_own_runs(part int2, own_job uuid, low timestamptz, high timestamptz,
                                             not_begun boolean, why text)
    RETURNS void LANGUAGE plpgsql AS $$
    DECLARE times timestamptz[];
    BEGIN
        times := ARRAY(
            SELECT scheduled_at FROM runs
            WHERE partition_id = part AND job_id = own_job AND scheduled_at BETWEEN low AND high
              AND (status IN ('scheduled', 'queued', 'running')) IS TRUE);
        IF times <> '{}' THEN
            PERFORM drop_runs(part, own_job, times, not_begun, why);
        END IF;
    END $$
    """,
    # A workflow does not receive the cancellations that it has caused.
    """
    CREATE OR REPLACE FUNCTION own_run_ended() RETURNS trigger LANGUAGE plpgsql AS $$
    BEGIN
        IF NEW.reason = 'cancelled' AND NEW.error IN ('its workflow has ended', 'its workflow gave it up') THEN
            RETURN NULL;
        END IF;
        PERFORM tell_workflow(NEW.partition_id, (NEW.own #>> '{of,job}')::uuid, (NEW.own #>> '{of,at}')::timestamptz,
            CASE NEW.task_kind WHEN 'workflow' THEN 'child_ended' ELSE 'activity_ended' END, NEW.own ->> 'seq', NULL);
        RETURN NULL;
    END $$
    """,
    # Makes the runs due that wait because their workflow was paused.
    """
    CREATE OR REPLACE FUNCTION release_paused_runs(part int2, own_job uuid) RETURNS void LANGUAGE plpgsql AS $$
    BEGIN
        UPDATE triggers t SET fire_at = clock_timestamp()
        WHERE t.partition_id = part AND t.job_id = own_job AND t.fire_at > clock_timestamp() AND (
            SELECT r.error FROM runs r WHERE r.partition_id = part AND r.job_id = own_job
            AND r.scheduled_at = t.scheduled_at) = 'its workflow is paused';
        PERFORM pg_notify('tocsin', part::text);
    END $$
    """,
    # Unread requests to pause or cancel would hold back the children that outlive the workflow.
    """
    CREATE OR REPLACE FUNCTION workflow_ended() RETURNS trigger LANGUAGE plpgsql AS $$
    BEGIN
        PERFORM drop_own_runs(NEW.partition_id, own_job_id(NEW.partition_id, NEW.job_id, NEW.scheduled_at),
            NEW.scheduled_at, NEW.scheduled_at + interval '1 hour', false, 'its workflow has ended');
        DELETE FROM workflow_inbox WHERE partition_id = NEW.partition_id AND job_id = NEW.job_id
            AND scheduled_at = NEW.scheduled_at AND kind IN ('pause', 'cancel');
        IF FOUND THEN
            PERFORM release_paused_runs(NEW.partition_id, own_job_id(NEW.partition_id, NEW.job_id, NEW.scheduled_at));
        END IF;
        RETURN NULL;
    END $$
    """,
)


def upgrade() -> None:
    for statement in STATEMENTS:
        op.execute(statement)
    columns = "partition_id, job_id, scheduled_at, (data ->> 'id')"
    indexes.create_daily("workflow_events", "updates", f"({columns}) WHERE kind IN ('update', 'updated')")
