"""Jitter of up to an hour: its product with a 32-bit share overflowed `bigint` above 35 minutes."""

from __future__ import annotations

from alembic import op

revision = "0040"
down_revision = "0039"


def upgrade() -> None:
    op.execute("""
    CREATE OR REPLACE FUNCTION jitter_of(job_id uuid, nominal timestamptz, jitter_us bigint) RETURNS interval
    LANGUAGE sql IMMUTABLE PARALLEL SAFE AS $$
        SELECT div(
            jitter_us::numeric * (
                'x' || substr(
                    md5(job_id::text || chr(58) || (extract(epoch FROM nominal) * 1000000)::bigint::text), 1, 8
                )
            )::bit(32)::bigint, 4294967296
        )::bigint * interval '1 microsecond'
    $$
    """)
