"""Bulk creation of manual runs for tests and benchmarks, with the same rows that the API writes."""

from __future__ import annotations

from typing import Any

import psycopg

_START = """
WITH made AS (
    INSERT INTO runs (partition_id, job_id, scheduled_at, status, origin, job_version, tier, task_kind)
    SELECT partition_id, job_id, clock_timestamp() + n * interval '1 microsecond', 'scheduled', 'manual', version, tier, task_kind
    FROM jobs, generate_series(1, %s) n WHERE namespace = %s RETURNING *
)
INSERT INTO triggers (partition_id, fire_at, job_id, scheduled_at, kind, job_version, attempt)
SELECT partition_id, clock_timestamp(), job_id, scheduled_at, 'run', job_version, 1 FROM made
"""


def start(conn: psycopg.Connection[Any], count: int, namespace: str = "default") -> None:
    """Create `count` runs of each job in the namespace. The jobs must not have an overlap policy."""
    conn.execute(_START, (count, namespace))
    conn.execute("SELECT pg_notify('tocsin', '')")
