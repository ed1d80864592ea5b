"""Midnight under load, while `pg_dump` runs and a transaction is left open.

The database's clock is set to the last seconds of a day. The node starts then, so that its hourly maintenance,
which creates and drops the daily partitions, runs just after midnight.
"""

from __future__ import annotations

import subprocess
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta

import pytest

from tests.support.databases import libpq
from tests.support.platform import Platform
from tests.support.postgres import StockPostgres
from tests.support.receiver import Receiver
from tocsin.store.schema import days
from tocsin.store.schema.migrate import upgrade
from tocsin.store.shards import connect

pytestmark = pytest.mark.slow

_BEFORE = timedelta(seconds=9)  # a node's first maintenance comes 10 s after its start
_AFTER = timedelta(seconds=20)
_JOBS = 20
_CLOCK = """
CREATE OR REPLACE FUNCTION public.clock_timestamp() RETURNS timestamptz LANGUAGE sql
AS $$ SELECT pg_catalog.clock_timestamp() + interval '{} s' $$
"""
# More than `pg_dump` can write while its output is not read.
_FILL = """
INSERT INTO run_outputs SELECT 1, gen_random_uuid(), %s, 1, 'text/plain', 1000, false, convert_to(repeat('x', 1000), 'UTF8')
FROM generate_series(1, 5000)
"""


@contextmanager
def _dump(platform: Platform, url: str) -> Iterator[subprocess.Popen[bytes]]:
    """Start a `pg_dump` that locks every table and then waits for its output to be read."""
    program = StockPostgres.binaries() / "pg_dump"
    with subprocess.Popen([program, libpq(url)], stdout=subprocess.PIPE) as dump:
        locked = (
            "SELECT 1 FROM pg_locks JOIN pg_stat_activity USING (pid)"
            " WHERE application_name = 'pg_dump' AND relation = 'runs'::regclass"
        )
        platform.wait(lambda: platform.database.execute(locked).fetchone())
        yield dump


def test_day_changes_under_load(
    new_database: Callable[..., str], rabbitmq_vhost: str, receiver: Receiver
) -> None:
    url = new_database(migrated=False)
    with connect(url) as conn:
        conn.execute(_CLOCK.format(0).encode())
        conn.execute(f"ALTER DATABASE {conn.info.dbname} SET search_path = public, pg_catalog".encode())
    upgrade(url)
    with Platform(url, rabbitmq_vhost, TOCSIN_RETENTION_DAYS="1", TOCSIN_DAYS_AHEAD="7") as platform:
        database = platform.database
        today = days.today(database)
        midnight = datetime(today.year, today.month, today.day, tzinfo=UTC) + timedelta(days=1)
        expired = today - timedelta(days=3)
        days.ensure(database, [expired])
        database.execute(_FILL, (midnight - timedelta(days=4),))
        worker = platform.worker()
        shift = midnight - _BEFORE - platform.now()
        database.execute(_CLOCK.format(shift.total_seconds()).encode())
        node = platform.node()
        jobs = [
            platform.create(f"job-{n}", f"{receiver.url}/ok", schedule={"every": "1s"}) for n in range(_JOBS)
        ]
        jobs.append(platform.create("long", f"{receiver.url}/slow?seconds=8", schedule={"every": "2s"}))
        with _dump(platform, url) as dump, connect(url, autocommit=False) as forgotten:
            forgotten.execute("UPDATE runs SET attempt = attempt WHERE false")
            assert platform.now() < midnight, "the machine is too slow for this test"
            platform.wait(lambda: today + timedelta(days=8) in days.existing(database))
            assert platform.now() > midnight, "the day was made before midnight"
            node.wait_for_line("maintenance_failed")  # the day past retention is still being dumped
            platform.wait(lambda: platform.now() > midnight + _AFTER)
            forgotten.rollback()
            dump.communicate()
            assert dump.returncode == 0
        platform.wait(lambda: expired not in days.existing(database))
        runs = platform.quiet(*jobs)
    late = sorted(run["latenessSec"] for run in runs)
    print(f"{len(runs)} runs, late by {late[len(late) // 2]:.3f} s (median), {late[-1]:.3f} s (most)")
    assert {(run["status"], run["attempt"]) for run in runs} == {("succeeded", 1)}
    assert "lease_lost" not in worker.text()
    assert {run["nominalTime"][:10] for run in runs} == {str(today), str(today + timedelta(days=1))}
    assert late[-1] < 1
