"""A database with 400 past days, in which a transaction fails if it locks the partitions of too many."""

from __future__ import annotations

from datetime import timedelta

from tocsin.store.schema import days
from tocsin.store.shards import connect
from tocsin.store.shards.day_ranges import MAX_DAYS

AGE = 400  # days
# Of one table: the newest days, those of a scan with their neighbours, and a group of keys.
MAX_LOCKED_DAYS = 3 * MAX_DAYS
_GUARDED = 10  # every tenth day

# The planner evaluates the expressions of a partition's statistics when it has locked that partition.
_GUARD = f"""
CREATE FUNCTION has_few_days(parent regclass) RETURNS boolean LANGUAGE plpgsql IMMUTABLE AS $$
DECLARE locked int;
BEGIN
    SELECT count(DISTINCT relation) INTO locked FROM pg_locks JOIN pg_inherits ON inhrelid = relation
    WHERE pid = pg_backend_pid() AND inhparent = parent;
    IF locked > {MAX_LOCKED_DAYS} AND current_setting('tests.reads_all_days', true) IS DISTINCT FROM 'on' THEN
        RAISE EXCEPTION '% days of % are locked at: %', locked, parent, left(current_query(), 2000);
    END IF;
    RETURN true;
END $$
"""


def add_days(url: str) -> None:
    """Add the past days to a migrated database. A session with `SET tests.reads_all_days = on` may read all."""
    with connect(url) as conn:
        past = [days.today(conn) - timedelta(days=back) for back in range(1, AGE + 1)]
        days.ensure(conn, past)
        conn.execute(_GUARD.encode())
        for day in past[_GUARDED - 1 :: _GUARDED]:
            for table in days.DAILY:
                name, guard = days.name_of(table, day), f"has_few_days('{table}') AND partition_id > 0"
                conn.execute(f"CREATE STATISTICS {name}_guard ON ({guard}) FROM {name}".encode())
