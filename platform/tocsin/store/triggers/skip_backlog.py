"""Limits for the backlog of a job with the overlap policy `skip`, whose missed times run one after the other.

The limits read the runs before the oldest one that has not begun:

- If one of those runs has waited for a worker until after the catch-up window, the times behind it are missed. That
run may have begun, or have ended in its wait.
- A waiting run is skipped if those runs would still have been active at its time, had they started on time.
- A new time is skipped between two runs of a backlog, as it is during them. Otherwise the backlog would feed itself.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping, Sequence
from datetime import datetime, timedelta
from typing import Any, NamedTuple
from uuid import UUID

from psycopg import Connection

from tocsin.clock import to_micros
from tocsin.ids import RunKey
from tocsin.model.catch_up import is_dropped
from tocsin.model.job import CatchUpPolicy
from tocsin.store.run_sql import accounts
from tocsin.store.run_sql.overlap_queue import IS_REQUESTED
from tocsin.store.schema import live_runs
from tocsin.store.shards.arrays import columns
from tocsin.store.shards.day_ranges import MAX_DAYS, Days, read_in_groups
from tocsin.store.transitions import cancellation

JobKey = tuple[int, UUID]
_MAX_PAUSE = timedelta(seconds=10)  # between two runs of a backlog; a longer pause is another outage
_TOLERANCE = timedelta(milliseconds=100)  # a duration includes the claim and the write of the result
_LOOK_BACK_DAYS = 2

# When the overlap policy has let the run `r` pass.
_ADMITTED_AT = """greatest(r.created_at, (jsonb_path_query_array(
    r.account, '$[*] ? (@.wait == "overlap" || exists(@.paused)).until') ->> -1)::timestamptz)"""
_WAITED_UNTIL = "coalesce(r.started_at, r.finished_at)"
# Index: runs_pkey, backwards. Cost: for each job, the runs that were skipped since the last ones that began.
# A manual run can begin before an earlier scheduled one, so twice as many runs are read as can be active.
_PREVIOUS_RUNS = f"""
SELECT k.partition_id, k.job_id, r.*
FROM unnest(%s::int2[], %s::uuid[], %s::timestamptz[], %s::int4[]) AS k (partition_id, job_id, before, max_running)
CROSS JOIN LATERAL (
    SELECT r.scheduled_at, {accounts.HAS_BEGUN}, {_WAITED_UNTIL}, r.finished_at,
           {_WAITED_UNTIL} - {accounts.DUE_AT}, {_WAITED_UNTIL} - {_ADMITTED_AT}
    FROM runs r
    WHERE r.partition_id = k.partition_id AND r.job_id = k.job_id AND ON_DAYS(r.scheduled_at)
      AND r.scheduled_at < k.before AND r.scheduled_at >= k.before - interval '{24 * _LOOK_BACK_DAYS} hours'
      AND r.origin IN ('schedule', 'manual') AND NOT {IS_REQUESTED}
      AND ({accounts.HAS_BEGUN} OR r.fired_at IS NOT NULL AND r.finished_at IS NOT NULL)
    ORDER BY r.scheduled_at DESC LIMIT 2 * k.max_running
) r
"""


class Backlog(NamedTuple):
    """Time of a job's oldest scheduled run that has not begun, and the job's `max` and catch-up policy."""

    oldest: datetime
    max_running: int
    catch_up: CatchUpPolicy


class PreviousRun(NamedTuple):
    """Scheduled or manual run that has begun, or has ended while it was queued."""

    scheduled_at: datetime
    has_begun: bool
    waited_until: datetime
    finished_at: datetime | None
    lateness: timedelta
    wait: timedelta  # for a worker or a permit

    def has_missed_times(self, catch_up: CatchUpPolicy) -> bool:
        """Return whether catch-up drops times that have waited behind this run."""
        return self.wait > _MAX_PAUSE and is_dropped(catch_up, self.lateness, has_newer=True)


def skip_overlapped(
    conn: Connection, backlogs: Mapping[JobKey, Backlog], now: datetime
) -> list[tuple[int, UUID, datetime]]:
    """Skip and return the waiting runs that catch-up drops, or that would have overlapped without the delay.

    The jobs are locked.
    """
    missed: list[tuple[Any, ...]] = []
    overlapped: list[tuple[Any, ...]] = []
    for key, previous in _previous_runs(conn, backlogs).items():
        oldest, max_running, catch_up = backlogs[key]
        late = [run for run in previous if oldest < run.waited_until and run.has_missed_times(catch_up)]
        if late:
            keeps_latest = not is_dropped(catch_up, late[0].lateness, has_newer=False)
            missed.append((*key, oldest, late[0].waited_until, keeps_latest))
        ends_on_time = [
            run.scheduled_at + ((run.finished_at or now) - run.waited_until)
            for run in _last_begun(previous, max_running)
        ]
        if len(ends_on_time) == max_running and oldest < (free_at := min(ends_on_time) - _TOLERANCE):
            overlapped.append((*key, oldest, free_at))
    if not (missed or overlapped):
        return []
    days = live_runs.days_of_jobs(conn, [row[1] for row in (*missed, *overlapped)])
    skipped = []
    if overlapped:
        skipped += conn.execute(
            days.bind(cancellation.SKIP_OVERLAPPED), (now, *columns(overlapped))
        ).fetchall()
    if missed:
        skipped += conn.execute(days.bind(cancellation.DROP_MISSED), (*columns(missed), now)).fetchall()
    return skipped


def busy_periods(
    conn: Connection, backlogs: Mapping[JobKey, Backlog]
) -> dict[JobKey, list[tuple[datetime, datetime]]]:
    """Return for the last ended runs of each backlog their start, and until when the next run may follow."""
    return {
        key: [
            (run.waited_until, run.finished_at + _MAX_PAUSE)
            for run in _last_begun(runs, backlogs[key].max_running)
            if run.finished_at and backlogs[key].oldest <= run.waited_until
        ]
        for key, runs in _previous_runs(conn, backlogs).items()
    }


def _last_begun(runs: Sequence[PreviousRun], count: int) -> list[PreviousRun]:
    return [run for run in runs if run.has_begun][:count]


def _previous_runs(conn: Connection, backlogs: Mapping[JobKey, Backlog]) -> dict[JobKey, list[PreviousRun]]:
    """Return the runs before each backlog, the one whose wait ended last first."""

    def read(keys: Sequence[JobKey]) -> list[Any]:
        rows = [(*key, backlogs[key].oldest, backlogs[key].max_running) for key in keys]
        days = Days.of(
            at - timedelta(days=back)
            for at in {row[2] for row in rows}
            for back in range(_LOOK_BACK_DAYS + 1)
        )
        return conn.execute(days.bind(_PREVIOUS_RUNS), columns(rows)).fetchall()

    def run_key(key: JobKey) -> RunKey:
        return RunKey(key[1], to_micros(backlogs[key].oldest))

    runs = defaultdict(list)
    for partition, job_id, *times in read_in_groups(
        conn, list(backlogs), run_key, read, MAX_DAYS // (_LOOK_BACK_DAYS + 1)
    ):
        runs[partition, job_id].append(PreviousRun(*times))
    return {
        key: sorted(of_job, key=lambda run: run.waited_until, reverse=True) for key, of_job in runs.items()
    }
