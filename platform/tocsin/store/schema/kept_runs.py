"""Runs that outlive their day partition, and removal of all other rows of that day.

A run is kept for the retention after its end, or as one of the `last_runs`. A workflow, its activities and its
children are kept together, until the retention of the last of them is over; those of its deleted chapters only for
their own retention. Partial indexes find these runs without reading the day.

If few rows are kept, a table of the day is truncated and they are written back, in one transaction. That returns its
space, and locks only this table, for a time that does not depend on the number of removed rows. Otherwise the other
rows are deleted in batches, and the space is returned later, when few are left.

Weakness: a statement that reads this day waits for such a transaction.
"""

from __future__ import annotations

from collections.abc import Sequence
from datetime import UTC, date, datetime, time, timedelta
from typing import Any

from psycopg import Connection
from psycopg.pq import TransactionStatus

from tocsin.ids import RunKey
from tocsin.store.schema.last_runs import of_day as last_runs_of
from tocsin.store.schema.lock_timeouts import locking_transaction
from tocsin.store.shards.arrays import key_arguments
from tocsin.store.shards.day_ranges import CHILDREN_SPAN

# Runs that end sooner after their scheduled time are not in the index `runs_late`: days are kept this much longer.
LATE = timedelta(hours=1)
LATE_SQL = "finished_at - scheduled_at > interval '1 hour'"
MAX_REWRITTEN_RUNS = 20_000
MAX_REWRITTEN_BYTES = 16 << 20
_DELETED_PAGES = 1000  # in one statement
_REWRITE_LIMIT = "SET LOCAL statement_timeout = '2s'"

_KEY = "partition_id, job_id, scheduled_at"
_PARENT = "coalesce(own -> 'of', own -> 'parent') AS parent"
_RUN = f"{_KEY}, task_kind = 'workflow' AS is_workflow"
# Activities and children have the microseconds after their workflow's time, which may be in the next day. The limits
# are literals, because a time plus an interval is not a constant for the planner.
_NEARBY = "scheduled_at >= {low} AND scheduled_at < {high}"
# Index: runs_pending, runs_queued, runs_leased.
IS_LIVE_SQL = "(lower(status) IN ('scheduled', 'waiting') OR status = 'queued' OR status = 'running')"
# Index: runs_late.
_IN_RETENTION = f"({IS_LIVE_SQL} OR finished_at >= {{oldest}} AND {LATE_SQL})"
# Index: runs_unusual. A reset reads the outputs of the activities.
_RESETTABLE = "status IN ('failed', 'cancelled') AND task_kind = 'workflow'"
_EVENTS = f"workflow_events WHERE ({_KEY}) = (f.partition_id, f.job_id, f.scheduled_at)"
# Index: workflow_events_pkey. The number of activities and children in the deleted chapters of the workflow `f`.
_FORGOTTEN = f"""coalesce((
    SELECT min((data ->> 'after')::int8) FROM {_EVENTS} AND kind = 'continued' AND {_NEARBY}
      AND NOT EXISTS (SELECT FROM {_EVENTS} AND number = 1 AND {_NEARBY})), 0)"""
# Index: runs_pkey, workflow_inbox_pkey. Cost: one look-up for each kept workflow. After a reset, a child has a
# history and an inbox before it has a run.
_KEPT = f"""
WITH RECURSIVE ancestors AS (
    SELECT {_RUN}, {_PARENT} FROM runs WHERE {_NEARBY} AND ({_IN_RETENTION} OR {{also}})
    UNION
    SELECT r.* FROM unnest({{last_runs}}) AS k (part, job, at) CROSS JOIN LATERAL (
        SELECT {_RUN}, {_PARENT} FROM runs
        WHERE partition_id = k.part AND job_id = k.job AND scheduled_at = k.at AND {_NEARBY} LIMIT 1
    ) r
    UNION
    SELECT r.* FROM ancestors a CROSS JOIN LATERAL (
        SELECT {_RUN}, {_PARENT} FROM runs
        WHERE partition_id = a.partition_id AND job_id = (a.parent ->> 'job')::uuid
          AND scheduled_at = (a.parent ->> 'at')::timestamptz AND {_NEARBY} LIMIT 1
    ) r WHERE a.parent IS NOT NULL
), families AS (
    SELECT {_KEY}, is_workflow FROM ancestors
    UNION
    SELECT r.* FROM families f CROSS JOIN LATERAL (
        SELECT {_RUN} FROM runs
        WHERE partition_id = f.partition_id AND job_id = own_job_id(f.partition_id, f.job_id, f.scheduled_at)
          AND {_NEARBY} AND scheduled_at >= f.scheduled_at + ({_FORGOTTEN} + 1) * interval '1 microsecond'
        UNION
        SELECT {_KEY}, true FROM workflow_inbox
        WHERE partition_id = f.partition_id AND job_id = own_job_id(f.partition_id, f.job_id, f.scheduled_at)
    ) r WHERE f.is_workflow
)
SELECT DISTINCT {_KEY} FROM families WHERE scheduled_at < {{end}}
"""
_SAME_RUN = "(k.partition_id, k.job_id, k.scheduled_at) = (x.partition_id, x.job_id, x.scheduled_at)"


def _times(day: date, oldest: date) -> dict[str, str]:
    start, cutoff = (datetime.combine(value, time(), UTC) for value in (day, oldest))
    end = start + timedelta(days=1)
    times = {"low": start - CHILDREN_SPAN, "high": end + CHILDREN_SPAN, "end": end, "oldest": cutoff}
    return {name: f"'{value}'::timestamptz" for name, value in times.items()}


def _kept_sql(day: date, oldest: date, last_runs: Sequence[RunKey], also: str = "false") -> str:
    arrays = "'{partitions}'::int2[], '{jobs}'::uuid[], '{scheduled_times}'::timestamptz[]"
    return _KEPT.format(also=also, last_runs=arrays.format(**key_arguments(last_runs)), **_times(day, oldest))


def is_overdue(connection: Connection, day: date, oldest: date) -> bool:
    """Return whether the day should have been dropped, or has runs that should have been removed."""
    kept = _kept_sql(day, oldest, last_runs_of(connection, day))
    ((overdue,),) = connection.execute(
        f"WITH kept AS MATERIALIZED ({kept})"
        f" SELECT NOT EXISTS (SELECT FROM kept) OR EXISTS (SELECT FROM runs_{day:%Y%m%d} x"
        f" WHERE NOT EXISTS (SELECT FROM kept k WHERE {_SAME_RUN}))"
    ).fetchall()
    return bool(overdue)


class KeptRuns:
    """Runs that need a day before `oldest`, in a temporary table that lasts for the caller's transaction or session.

    With `resettable`, failed and cancelled workflows count whenever they ended.
    """

    def __init__(
        self,
        connection: Connection,
        day: date,
        oldest: date,
        last_runs: Sequence[RunKey] = (),
        *,
        resettable: bool = False,
    ) -> None:
        self._connection = connection
        self._runs = f"runs_{day:%Y%m%d}"
        self._in_retention = _IN_RETENTION.format(**_times(day, oldest))
        kept = _kept_sql(day, oldest, last_runs, _RESETTABLE if resettable else "false")
        connection.execute("DROP TABLE IF EXISTS pg_temp.kept")
        lifetime = "" if connection.info.transaction_status == TransactionStatus.IDLE else "ON COMMIT DROP"
        self.count = connection.execute(f"CREATE TEMPORARY TABLE kept {lifetime} AS {kept}").rowcount
        connection.execute(f"ALTER TABLE kept ADD PRIMARY KEY ({_KEY}); ANALYZE kept")

    def remove_others(self, table: str) -> bool:
        """Remove the rows of all other runs from a table of the day; return whether there were any.

        Raises LockNotAvailable and QueryCanceled, which leave the table unchanged.
        """
        not_kept = f"NOT EXISTS (SELECT FROM kept k WHERE {_SAME_RUN})"
        if not self._connection.execute(f"SELECT FROM {table} x WHERE {not_kept} LIMIT 1").rowcount:
            return False
        # Read without the lock first: that also loads the rows into the cache.
        if self.count <= MAX_REWRITTEN_RUNS and self._size(table) <= MAX_REWRITTEN_BYTES:
            self._rewrite(table)
        else:
            self._delete(table, not_kept)
        return True

    def _copy_out(self, table: str) -> Any:
        rows = f"SELECT x.* FROM kept k, LATERAL (SELECT * FROM {table} x WHERE {_SAME_RUN} OFFSET 0) x"
        return self._connection.cursor().copy(f"COPY ({rows}) TO STDOUT")

    def _size(self, table: str) -> int:
        with self._copy_out(table) as rows:
            return sum(len(row) for row in rows)

    def _rewrite(self, table: str) -> None:
        with locking_transaction(self._connection, table):
            self._connection.execute(f"{_REWRITE_LIMIT}; LOCK TABLE {table}")
            self._connection.execute(  # runs that were started since the kept ones were selected
                f"INSERT INTO kept SELECT {_KEY} FROM {self._runs} WHERE {self._in_retention} ON CONFLICT DO NOTHING"
            )
            with self._copy_out(table) as rows:
                content = b"".join(rows)
            self._connection.execute(f"TRUNCATE {table}")
            # Frozen: a transaction with an older snapshot, such as a backup, would otherwise see an empty table.
            with self._connection.cursor().copy(f"COPY {table} FROM STDIN (FREEZE)") as copy:
                copy.write(content)

    def _delete(self, table: str, not_kept: str) -> None:
        statement = (
            f"DELETE FROM {table} x WHERE ctid >= %s::tid AND ctid < %s::tid AND {not_kept} AND NOT EXISTS ("
            f"SELECT FROM {self._runs} k WHERE {_SAME_RUN} AND {self._in_retention} OFFSET 0)"
        )
        size = "SELECT pg_relation_size(%s) / current_setting('block_size')::int"
        ((pages,),) = self._connection.execute(size, (table,)).fetchall()
        for page in range(0, pages, _DELETED_PAGES):
            self._connection.execute(
                statement, (f"({page},0)", f"({page + _DELETED_PAGES},0)"), prepare=False
            )
