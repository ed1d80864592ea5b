"""Speed at which maintenance deletes expired rows.

    python ops/bench/purge.py [--rows N]

Uses one PostgreSQL server with fsync on. It has `--rows` expired idempotency keys and audit events, a fifth as many
ended one-off jobs with their specs, and as many rows again that are not expired. Nothing else is running.
"""

from __future__ import annotations

import argparse
import sys
import time

import report
import stand

from tocsin.store.schema import old_rows
from tocsin.store.schema.migrate import upgrade
from tocsin.store.shards import connect

_SERIES = """generate_series(1, %(rows)s * 2) n,
LATERAL (SELECT now() - CASE WHEN n <= %(rows)s THEN interval '400 days' ELSE '0' END AS at) AS times"""
_FILL = {
    "idempotency_keys": f"""
        INSERT INTO idempotency_keys
        SELECT n %% 1024, md5(n::text), '', 201, '{{}}', convert_to(repeat('x', 500), 'UTF8'), at FROM {_SERIES}""",
    "audit_events": f"""
        INSERT INTO audit_events (partition_id, event_id, at, namespace, actor, operation, target, request_id)
        SELECT n %% 1024, gen_random_uuid(), at, 'default', 'bench', 'startRun', 'job-' || n, md5(n::text)
        FROM {_SERIES}""",
    "one_off_jobs": f"""
        INSERT INTO jobs (partition_id, job_id, namespace, name, owner, definition, spec_id, task_kind, tier,
                          timeout_us, overlap, max_running, queue_limit, updated_at)
        SELECT n %% 1024, gen_random_uuid(), 'default', 'job-' || n, 'bench',
               jsonb_build_object('schedule', jsonb_build_object('at', at), 'task', repeat('x', 400)), n, 'http',
               'default', 60000000, 'allow', 1, 100, at FROM {_SERIES}""",
    "specs": f"INSERT INTO specs SELECT n, '{{}}' FROM {_SERIES}",
}


def main() -> int:
    """Fill the tables, purge them and print the rates."""
    parser = argparse.ArgumentParser()
    parser.add_argument("--rows", type=int, default=500_000)
    rows = parser.parse_args().rows
    figures = []
    with stand.StockPostgres() as server:
        upgrade(server.url, days_back=30)
        with connect(server.url, session=old_rows.SESSION) as conn:
            cutoffs = old_rows.cutoffs(conn, retention_days=30, audit_days=365)
            for name, fill in _FILL.items():
                conn.execute(
                    fill, {"rows": rows if name in ("idempotency_keys", "audit_events") else rows // 5}
                )
                conn.execute(f"ANALYZE {old_rows.RULES[name].table}")
                started_at = time.monotonic()
                deleted = sum(old_rows.purge(conn, old_rows.RULES[name], cutoffs))
                rate = deleted / (time.monotonic() - started_at)
                figures.append(
                    report.Figure(figure=name, value=rate, unit="rows/s", conditions=f"{deleted} rows")
                )
    report.write(figures)
    return 0


if __name__ == "__main__":
    sys.exit(main())
