"""Requested runs: the one way to do the work of a scheduled time on request.

`job run --for`, backfills and redrives all call `start` or `repeat`, and differ only in the times that they select.
A requested run waits for its turn under the job's overlap policy (`triggers/overlap_firing.py`), executes the present
task with the present upstream values of its time, and is the newest outcome of that time.

| The time has | Result |
|---|---|
| no run | a new run. A time older than the history has no place there, so a *stand-in* gets the present instant |
| an ended run | the same run with new attempts |
| an ended workflow | a new run with an empty history, which counts like a repair. A redrive keeps the run |

The caller has locked the jobs FOR SHARE, so that no run is added to a job that is being deleted.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from datetime import datetime, timedelta
from typing import Any, Literal
from uuid import UUID

from psycopg import Connection

from tocsin.ids import RunKey, partition_of
from tocsin.model.status import RunStatus
from tocsin.model.tasks.task_kinds import WORKFLOW
from tocsin.store.run_sql.related_runs import key_at
from tocsin.store.runs import sql
from tocsin.store.schema import days
from tocsin.store.shards import ShardMap
from tocsin.store.shards.arrays import key_arguments
from tocsin.store.shards.day_ranges import Days
from tocsin.store.shards.wakeups import NOTIFY
from tocsin.store.transitions import creation, repeats

Requester = Literal["manual", "backfill", "redrive"]
_MICROSECOND = timedelta(microseconds=1)
# Index: jobs_pkey.
_HAS_UPSTREAM_JOBS = """
SELECT FROM unnest(%(partitions)s::int2[], %(jobs)s::uuid[]) AS k (partition_id, job_id)
JOIN jobs USING (partition_id, job_id) WHERE extras ? 'after' LIMIT 1
"""


def start(
    conn: Connection[Any],
    shards: ShardMap,
    job_id: UUID,
    runs: Mapping[datetime, Any],
    *,
    by: Requester,
    now: datetime,
    retention: timedelta,
) -> list[RunKey]:
    """Run times of a job, and return the runs that were started.

    `runs` has for each time its newest run from `related_runs.runs_of`, or None. A time is left out if another
    transaction has started its run since.
    """
    repeated = [key_at(job_id, run.scheduled_at) for run in runs.values() if _is_repeated(run)]
    new = {at: run for at, run in runs.items() if not _is_repeated(run)}
    own_times = [at for at, run in new.items() if run is None and at >= now - retention]
    started = _insert(conn, job_id, [(at, None, None) for at in own_times], by, now)
    relocated = [(at, run and run.scheduled_at) for at, run in new.items() if run or at < now - retention]
    instant = now
    while relocated:  # another run may have one of these instants
        rows = [(instant + place * _MICROSECOND, *times) for place, times in enumerate(relocated)]
        inserted = _insert(conn, job_id, rows, by, now)
        relocated = [row[1:] for row in rows if key_at(job_id, row[0]) not in inserted]
        started = started + inserted
        instant = rows[-1][0] + _MICROSECOND
    if replaced := [key_at(job_id, run.scheduled_at) for run in new.values() if run]:
        conn.execute(sql.FORGET_DEAD, key_arguments(replaced))
    _release(conn, shards, started)
    return started + repeat(conn, shards, repeated, by)


def repeat(conn: Connection[Any], shards: ShardMap, keys: Sequence[RunKey], by: Requester) -> list[RunKey]:
    """Give ended runs new attempts, and return those that have got them. Only a redrive keeps a run's patches."""
    if not keys:
        return []
    conn.execute(sql.FORGET_DEAD, key_arguments(keys))
    rows = conn.execute(Days.of_keys(keys).bind(repeats.REPEAT), key_arguments(keys) | {"by": by})
    repeated = [key_at(*row) for row in rows]
    _release(conn, shards, repeated)
    return repeated


def day_written(at: datetime, run: Any, now: datetime, retention: timedelta) -> datetime:
    """Return a time on the day to which `start` writes for this time and its newest run."""
    if _is_repeated(run):
        written: datetime = run.scheduled_at
        return written
    return at if run is None and at >= now - retention else now


def _is_repeated(run: Any) -> bool:
    return run is not None and (run.task_kind != WORKFLOW or run.status == RunStatus.SKIPPED)


def _insert(
    conn: Connection[Any], job_id: UUID, rows: Sequence[tuple[Any, ...]], by: Requester, now: datetime
) -> list[RunKey]:
    """Insert runs, each with the time in its key, `stands_for` and `rerun_of`; return those whose keys were free."""
    if not rows:
        return []
    times, stands_for, rerun_of = map(list, zip(*rows, strict=True))
    days.ensure(conn, {days.day_of(at) for at in times})
    arguments = {
        "partition": partition_of(job_id),
        "job": job_id,
        "by": by,
        "now": now,
        "times": times,
        "stands_for": stands_for,
        "rerun_of": rerun_of,
    }
    return [key_at(job_id, at) for (at,) in conn.execute(creation.START_REQUESTED, arguments)]


def _release(conn: Connection[Any], shards: ShardMap, keys: Sequence[RunKey]) -> None:
    """Give started runs their upstream values, and wake the nodes."""
    if not keys:
        return
    if conn.execute(_HAS_UPSTREAM_JOBS, key_arguments(keys)).rowcount:
        from tocsin.store.dependencies import states  # needs SQLAlchemy, which other nodes do without

        states.put_upstreams(conn, shards, keys)
    conn.execute(NOTIFY)
