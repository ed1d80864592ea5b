"""Loader of idle jobs and their triggers, generated in the database: about 1 KB each, due within the next month.

    TOCSIN_DATABASE_URL=… python ops/bench/load.py COUNT NAME [NUMBER]

The rows and their order match those that the API would have written, with one exception: a job is not stored in the
partition of its name, so it can only be looked up by ID. Give each concurrent loader a different NUMBER.
"""

from __future__ import annotations

import sys
from datetime import timedelta

import stand

from tocsin.config.settings import load

_CHUNK = 100_000
# The IDs are time-ordered version 7 UUIDs, whose last ten bits are the partition.
_LOAD = """
WITH named AS MATERIALIZED (
    SELECT n, lpad(to_hex(%(ms)s::int8 + n / 10), 12, '0') || '7' || substr(replace(gen_random_uuid()::text, '-', ''), 14)
              AS id
    FROM generate_series(1, %(count)s) AS n
), keyed AS MATERIALIZED (
    SELECT n, id::uuid AS job_id, (('x' || right(id, 3))::bit(12)::int & 1023)::int2 AS partition_id,
           %(begin)s + n %% 720 * interval '1 hour' AS at
    FROM named
), written AS (
    INSERT INTO jobs (partition_id, job_id, namespace, name, owner, definition, spec_id, task_kind, tier, timeout_us,
                      overlap, max_running, queue_limit)
    SELECT partition_id, job_id, 'default', %(name)s || n, 'bench', %(definition)s, %(spec)s, 'http', 'default',
           60000000, 'allow', 1, 100
    FROM keyed
)
INSERT INTO triggers (partition_id, fire_at, job_id, scheduled_at, kind, job_version, spec_id)
SELECT partition_id, at, job_id, at, 'schedule', 1, %(spec)s FROM keyed
"""


def main() -> int:
    """Insert the jobs in chunks."""
    count, name, number = int(sys.argv[1]), sys.argv[2], int(sys.argv[3]) if len(sys.argv) > 3 else 0
    with stand.connect(load().shards.shards[0].url) as conn:
        first_due = stand.later(conn, 86_400)
        ((definition, spec_id),) = stand.make_specs(conn, stand.HTTP, "720h", first_due, 1)
        for chunk, offset in enumerate(range(0, count, _CHUNK)):
            conn.execute(
                _LOAD,
                {
                    "ms": int((first_due - timedelta(days=1)).timestamp() * 1000) + offset // 10,
                    "count": min(_CHUNK, count - offset),
                    "begin": first_due,
                    "name": f"{name}-{number}-{chunk}-",
                    "definition": definition,
                    "spec": spec_id,
                },
            )
        conn.execute("ANALYZE jobs, triggers")
    return 0


if __name__ == "__main__":
    sys.exit(main())
