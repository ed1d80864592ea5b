"""Last runs of jobs whose schedule is rarer than the retention, which keeps them until the job runs again."""

from __future__ import annotations

from datetime import UTC, date, datetime, time, timedelta
from uuid import UUID

from psycopg import Connection

from tocsin.clock import to_micros
from tocsin.ids import RunKey
from tocsin.store.schema.old_rows import jobs_without_runs

# Index: runs_pkey of the day and of the recent days, jobs_pkey. Cost: all index entries of the day. The recent days
# have a run of most jobs. A job with `at` expires itself, together with its run.
_CANDIDATES = """
SELECT job_id, last_at FROM (
    SELECT partition_id, job_id, max(scheduled_at) AS last_at FROM runs_{day:%Y%m%d} GROUP BY 1, 2
) d JOIN jobs j USING (partition_id, job_id)
WHERE j.deleted_at IS NULL AND j.spec_id IS NOT NULL AND NOT j.definition -> 'schedule' ? 'at' AND NOT EXISTS (
    SELECT FROM runs r WHERE r.partition_id = d.partition_id AND r.job_id = d.job_id
      AND r.scheduled_at >= live_horizon() AND r.scheduled_at > d.last_at OFFSET 0)
"""


def of_day(connection: Connection, day: date) -> list[RunKey]:
    """Return the runs of this day that are the newest of a job with a recurring schedule."""
    times: dict[UUID, datetime] = dict(connection.execute(_CANDIDATES.format(day=day).encode()).fetchall())
    next_day = datetime.combine(day + timedelta(days=1), time(), UTC)
    return [
        RunKey(job_id, to_micros(times[job_id])) for job_id in jobs_without_runs(connection, times, next_day)
    ]
