"""Tiers in the queue for permits, the real starts under a rate, hints in the overflow, and times of republishing."""

from __future__ import annotations

from alembic import op

from tocsin.store.schema import functions, indexes
from tocsin.store.shards.transactions import driver

revision = "0074"
down_revision = "0073"

_COLUMNS = """
    partition_id, job_id, scheduled_at, created_at, own, status, origin, attempt, job_version, tier, task_kind,
    limited, fired_at, started_at, attempt_started_at, finished_at, lease_token, lease_expires_at, reason, error,
    suspension, past_attempts, poll_url, rerun_of, stands_for, account, labels, release, is_pinned, republished_at"""
_VIEW = f"""
CREATE OR REPLACE VIEW live_runs AS SELECT {_COLUMNS} FROM (
    SELECT {_COLUMNS}, false AS is_copy FROM runs UNION ALL SELECT {_COLUMNS}, true FROM old_live_runs
) r WHERE CASE WHEN is_copy THEN scheduled_at < live_horizon()
               ELSE scheduled_at >= live_horizon() AND finished_at IS NULL END
"""


def upgrade() -> None:
    # One transaction each, so that no table stays locked while the next one is awaited.
    with op.get_context().autocommit_block():
        op.execute("ALTER TABLE runs ADD IF NOT EXISTS republished_at timestamptz")
        op.execute("ALTER TABLE old_live_runs ADD IF NOT EXISTS republished_at timestamptz")
        op.execute(_VIEW)
        op.execute("ALTER TABLE overflow ADD IF NOT EXISTS hint text")
        op.execute(
            "ALTER TABLE permits ADD IF NOT EXISTS started_at timestamptz,"
            " ADD IF NOT EXISTS retried_at timestamptz, ADD IF NOT EXISTS ticket bigint"
        )
        op.execute("ALTER TABLE gate_queue ADD IF NOT EXISTS rank smallint")
        functions.install(driver(op.get_bind()), "rank_from_previous_release")
        op.execute(
            "CREATE OR REPLACE TRIGGER previous_release BEFORE INSERT OR UPDATE ON gate_queue FOR EACH ROW"
            " WHEN (NEW.rank IS NULL) EXECUTE FUNCTION rank_from_previous_release()"
        )
        op.execute("UPDATE gate_queue SET rank = NULL WHERE rank IS NULL")  # the trigger sets it
    indexes.create(
        "gate_queue_order",
        "gate_queue (gate, rank, coalesce(requested_at, scheduled_at), scheduled_at, job_id)",
    )
