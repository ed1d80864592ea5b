"""Lateness of a team's runs in each minute of the last hours, derived from the times in their rows.

A run is late from TOLERANCE after it was due until its first attempt begins. No index has the runs that began late,
so the recent runs are read to find them. If they are more than MAX_RUNS, only the first runs of each SLICE are read.
That sample still shows when and how long most runs waited, but its counts are lower bounds. Runs that still wait are
always read from the indexes of live runs.

Weakness: as in `summary`, the queued and running runs of all teams are read to find those of one team.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from itertools import accumulate
from typing import Any, NamedTuple

from sqlalchemy import (
    BigInteger,
    Boolean,
    Connection,
    cast,
    func,
    literal_column,
    null,
    select,
    text,
    true,
    union_all,
)

from tocsin.model.status import Reason, RunOrigin, RunStatus
from tocsin.store.jobs.listing import JobFilter
from tocsin.store.run_sql.accounts import DUE_AT, IS_LATE_ON_PURPOSE
from tocsin.store.runs import reading, recent, summary
from tocsin.store.runs.reading import RunFilter
from tocsin.store.schema.kept_runs import LATE_SQL
from tocsin.store.schema.tables import PENDING_SQL, SUCCEEDED_SQL, UNUSUAL_SQL, jobs, live_runs, runs
from tocsin.store.shards import ShardMap
from tocsin.store.shards.merged_lists import MissingShard, newest_first

MINUTES = 180
TOLERANCE = timedelta(seconds=10)  # a large burst takes this long to start
MAX_RUNS = 20_000  # read by each statement, in each database
SLICE = timedelta(minutes=5)
_MINUTE = timedelta(minutes=1)
_LATE_INDEX_GAP = timedelta(hours=1)  # runs that end sooner after their scheduled time are not in `runs_late`
_MAX_AGE = timedelta(days=1)  # of the scheduled time of an ended run; limits the day partitions
_ACTIVE = (RunStatus.QUEUED, RunStatus.RUNNING)
_TIME_INDEXES = (SUCCEEDED_SQL, UNUSUAL_SQL, PENDING_SQL)  # together they have all runs that are not _ACTIVE
_COLUMNS = (
    "partition_id", "job_id", "scheduled_at", "origin", "task_kind", "account", "created_at", "fired_at",
    "started_at", "finished_at",
)  # fmt: skip
# A queue of workflows is meant to have waiting ones; `RunFilter.is_held` omits those that are still in it.
_WAS_IN_WORKFLOW_QUEUE = """(r.task_kind = 'workflow' AND r.origin <> 'schedule'
    AND r.account @> '[{"wait": "limit"}]') IS TRUE"""


class Wait(NamedTuple):
    """Runs with the same wait, in seconds since 1970. `end` is None while they wait."""

    due: int
    end: int | None
    runs: int


class Level(NamedTuple):
    """Number of late runs that wait at the same time, and the longest wait in seconds."""

    waiting: int
    lateness: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Lateness:
    """Highest level of each minute, by its start, and the present level."""

    minutes: dict[datetime, Level]
    present: Level
    complete: bool
    missing: list[MissingShard]


_Waits = tuple[list[Wait], bool]  # and whether no run was left unread


def measure(shards: ShardMap, job_filter: JobFilter, now: datetime) -> Lateness:
    """Return the lateness of the last MINUTES minutes; the last one contains `now`."""
    start = now.replace(second=0, microsecond=0) - (MINUTES - 1) * _MINUTE

    def read(conn: Connection, partitions: list[int] | None) -> list[_Waits]:
        job_criteria = recent.job_conditions(conn, job_filter, partitions)
        job_keys = recent.few_jobs(conn, job_criteria, recent.FEW_JOBS)
        recent.read_by_index(conn)
        since = start - _LATE_INDEX_GAP
        recent_runs = _recent(job_keys, since, now)
        keys = select(true()).select_from(recent_runs.subquery()).limit(MAX_RUNS + 1).subquery()
        is_sampled = conn.execute(select(func.count()).select_from(keys)).scalar_one() > MAX_RUNS
        past = (_sample(since, now) if is_sampled else recent_runs, _older(since, start), _active(start))
        parts = [_waits(conn, source, job_criteria, start, now, is_waiting=False) for source in past]
        held = _held(conn, job_filter.namespace, job_criteria, now)
        parts.append(_waits(conn, held, job_criteria, start, now, is_waiting=True))
        is_complete = not is_sampled and all(is_whole for _, is_whole in parts)
        return [([wait for waits, _ in parts for wait in waits], is_complete)]

    pages, missing = newest_first(shards, read, lambda _: 0, len(shards.shards))
    waits = [wait for page, _ in pages for wait in page]
    now_second = int(now.timestamp())
    open_waits = [wait for wait in waits if wait.end is None]
    levels = _levels(waits, int(start.timestamp()), now_second)
    return Lateness(
        minutes={start + minute * _MINUTE: level for minute, level in enumerate(levels)},
        present=Level(
            sum(wait.runs for wait in open_waits),
            max((now_second - wait.due for wait in open_waits), default=0),
        ),
        complete=all(is_complete for _, is_complete in pages),
        missing=missing,
    )


def _levels(waits: Iterable[Wait], start: int, now: int) -> list[Level]:
    """Return the highest level of each minute. A run is late in the seconds of both ends of its wait."""
    changes = [0] * (60 * MINUTES + 1)  # of the number of late runs, in each second
    earliest_due: dict[int, int] = {}  # by the last second of the wait
    for due, end, count in waits:
        last = now if end is None else min(end, now)
        changes[max(due + TOLERANCE.seconds - start, 0)] += count
        changes[last - start + 1] -= count
        earliest_due[last] = min(due, earliest_due.get(last, due))
    waiting = list(accumulate(changes))
    lateness: Counter[int] = Counter()
    due = now
    for second in range(now, start - 1, -1):
        due = min(due, earliest_due.get(second, due))
        if waiting[second - start]:
            minute = (second - start) // 60
            lateness[minute] = max(lateness[minute], second - due)
    return [
        Level(max(waiting[60 * minute : 60 * minute + 60]), lateness[minute]) for minute in range(MINUTES)
    ]


# Index: jobs_pkey. Cost: MAX_RUNS rows of `source`, and the job of each late run.
def _waits(
    conn: Connection,
    source: Any,
    job_criteria: list[Any],
    start: datetime,
    now: datetime,
    *,
    is_waiting: bool,
) -> _Waits:
    """Return the waits of the late runs in `source` that match the filter."""
    run = source.limit(MAX_RUNS + 1).cte("r").prefix_with("MATERIALIZED")
    # A run that ended before it was queued may have been paused, or have waited for an upstream job.
    has_ended_in_queue = run.c.finished_at.is_not(None) & run.c.fired_at.is_not(None)
    end = func.least(now if is_waiting else func.coalesce(run.c.started_at, run.c.finished_at), now)
    job = select(jobs.c.created_at).where(recent.job_of(run, job_criteria)).limit(1).lateral()
    due = func.greatest(literal_column(DUE_AT), job.c.created_at)  # a new job may have times in the past
    late_runs = (
        select(
            _second(due).label("due"), (cast(null(), BigInteger) if is_waiting else _second(end)).label("end")
        )
        .select_from(run.join(job, true()))
        .where(
            true() if is_waiting else run.c.started_at.is_not(None) | has_ended_in_queue,
            end >= func.greatest(start, run.c.scheduled_at + TOLERANCE),  # spares punctual runs the join
            end >= due + TOLERANCE,
            ~literal_column(f"({IS_LATE_ON_PURPOSE} OR {_WAS_IN_WORKFLOW_QUEUE})", Boolean),
        )
        .subquery()
    )
    groups = select(*late_runs.c, func.count()).group_by(*late_runs.c)
    total = select(null(), null(), func.count()).select_from(run)
    rows: Sequence[Any] = conn.execute(union_all(groups, total)).all()
    is_whole = all(count <= MAX_RUNS for due_second, _, count in rows if due_second is None)
    return [Wait(*row) for row in rows if row.due is not None], is_whole


def _second(time: Any) -> Any:
    return cast(func.floor(func.date_part("epoch", time)), BigInteger)


def _columns(table: Any) -> list[Any]:
    return [table.c[name] for name in _COLUMNS]


def _all_of(parts: Sequence[Any]) -> Any:
    return select(union_all(*parts).subquery())


# Index: runs_pkey, or runs_succeeded, runs_unusual and runs_pending.
def _recent(job_keys: Any | None, since: datetime, now: datetime) -> Any:
    """Return the query for the recent runs that are not active: of these jobs, or without jobs of all teams."""
    in_span = select(*_columns(runs)).where(runs.c.scheduled_at >= since, runs.c.scheduled_at < now)
    if job_keys is None:
        # The order keeps the planner from scanning the table for a limited number of rows.
        ordered = in_span.order_by(runs.c.scheduled_at).limit(MAX_RUNS + 1)
        return _all_of([ordered.where(text(index)) for index in _TIME_INDEXES])
    of_job = in_span.where(recent.same_key(runs, job_keys), runs.c.status.not_in(_ACTIVE))
    job_runs = of_job.limit(MAX_RUNS + 1).lateral()
    return select(job_runs).select_from(job_keys.join(job_runs, true()))


# Index: runs_succeeded, runs_unusual, runs_pending.
def _sample(since: datetime, now: datetime) -> Any:
    """Return the query for the first runs of each slice, at most MAX_RUNS together."""
    first = since - timedelta(seconds=since.timestamp() % SLICE.seconds)  # a refresh reads the same runs
    slices = func.generate_series(first, now, SLICE).table_valued("start").render_derived()
    size = max(MAX_RUNS // (((now - first) // SLICE + 1) * len(_TIME_INDEXES)), 1)
    time = runs.c.scheduled_at
    in_slice = select(*_columns(runs)).where(
        time >= since, time < now, time >= slices.c.start, time < slices.c.start + SLICE
    )
    parts = (in_slice.where(text(index)).order_by(time).limit(size).lateral() for index in _TIME_INDEXES)
    return _all_of([select(part).select_from(slices.join(part, true())) for part in parts])


# Index: runs_late.
def _older(since: datetime, start: datetime) -> Any:
    """Return the query for the runs that were scheduled before `since` and have ended after `start`."""
    in_span = (runs.c.scheduled_at >= start - _MAX_AGE, runs.c.scheduled_at < since)
    ended = select(*_columns(runs)).where(text(LATE_SQL), runs.c.finished_at >= start, *in_span)
    return ended.order_by(runs.c.finished_at.desc())


# Index: runs_queued, runs_leased.
def _active(start: datetime) -> Any:
    """Return the query for the runs that began late, and are running or queued again."""
    run = live_runs.c
    began_late = select(*_columns(live_runs)).where(
        run.started_at >= start, run.started_at >= run.scheduled_at + TOLERANCE
    )
    return _all_of([began_late.where(text(f"status = '{status}'")) for status in _ACTIVE])


def _held(conn: Connection, namespace: str, job_criteria: list[Any], now: datetime) -> Any:
    """Return the query for the runs that wait for their first attempt."""
    run = live_runs.c
    criteria = [
        *job_criteria,
        *reading.conditions(RunFilter(before=now - TOLERANCE, is_held=True), live_runs),
        run.started_at.is_(None),
        run.origin != RunOrigin.BACKFILL,  # here too, so that a backfill does not use up the limit
        run.reason.is_distinct_from(Reason.UPSTREAM),
        run.reason.is_distinct_from(Reason.JOB_PAUSED),
    ]
    return select(summary.select_held(conn, namespace, criteria, _columns, MAX_RUNS + 1).subquery())
