"""Look-up of runs by their short IDs."""

from __future__ import annotations

from datetime import timedelta

from sqlalchemy import Connection, select

from tocsin.clock import to_micros
from tocsin.ids import RunKey
from tocsin.short_run_ids import RunSecond, short_run_id
from tocsin.store.schema.tables import runs


# Index: runs_pkey of one day. Cost: the entries of one partition, which are 1/1024 of that day's runs.
def find(conn: Connection, short_id: str, second: RunSecond) -> list[RunKey]:
    """Return the runs of all teams that have this short ID."""
    statement = select(runs.c.job_id, runs.c.scheduled_at).where(
        runs.c.partition_id == second.partition,
        runs.c.scheduled_at >= second.start,
        runs.c.scheduled_at < second.start + timedelta(seconds=1),
    )
    keys = (RunKey(row.job_id, to_micros(row.scheduled_at)) for row in conn.execute(statement))
    return [key for key in keys if short_run_id(key) == short_id]
