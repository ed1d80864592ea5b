"""Keys of skipped runs and a position for checks, so that notifications and service levels poll no old days."""

from __future__ import annotations

from alembic import op
from sqlalchemy import text

revision = "0057"
down_revision = "0056"

# A replaced run with attempt 1 was missed by the workers; the others were skipped by the overlap policy.
_IS_EVENT = "{0}status = 'skipped' AND ({0}reason = 'upstream' OR {0}reason = 'replaced' AND {0}attempt = 1)"
_SCHEMA = f"""
ALTER TABLE checks ADD COLUMN IF NOT EXISTS searched_to timestamptz;
CREATE TABLE IF NOT EXISTS skipped_runs (
    partition_id smallint NOT NULL, job_id uuid NOT NULL, scheduled_at timestamptz NOT NULL,
    skipped_at timestamptz NOT NULL, PRIMARY KEY (partition_id, job_id, scheduled_at));
CREATE INDEX IF NOT EXISTS skipped_runs_newest ON skipped_runs (skipped_at);
COMMENT ON TABLE skipped_runs IS 'Skipped runs that notifications report, which a trigger writes';
CREATE OR REPLACE FUNCTION record_skipped_run() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO skipped_runs VALUES (NEW.partition_id, NEW.job_id, NEW.scheduled_at, NEW.finished_at)
    ON CONFLICT (partition_id, job_id, scheduled_at) DO UPDATE SET skipped_at = excluded.skipped_at;
    RETURN NULL;
END $$;
CREATE OR REPLACE TRIGGER run_skipped AFTER UPDATE OF finished_at ON runs FOR EACH ROW
WHEN ({_IS_EVENT.format("NEW.")}) EXECUTE FUNCTION record_skipped_run()
"""
_DAYS = text("SELECT inhrelid::regclass::text FROM pg_inherits WHERE inhparent = 'runs'::regclass")
# Index: runs_upstream. Nodes may not have read these events yet.
_FILL = f"""
INSERT INTO skipped_runs SELECT partition_id, job_id, scheduled_at, finished_at FROM {{day}}
WHERE {_IS_EVENT.format("")} ON CONFLICT DO NOTHING
"""


def upgrade() -> None:
    op.execute(_SCHEMA)
    with op.get_context().autocommit_block():
        for (day,) in op.get_bind().execute(_DAYS).fetchall():
            op.execute(_FILL.format(day=day))
