"""Read the records of an upstream job, for any number of periods in one transaction of its shard.

A time counts by its run, whoever started it: the schedule, a backfill, or a user who named the time. Times that are
older than the history count by their stand-ins (`stands_for`), or by the copy in
`last_outcomes` or `old_failures`. The newest repair of a workflow takes the place of its run. A deleted job of the
same name counts for the periods in which it ran.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Sequence
from dataclasses import replace
from datetime import datetime, timedelta
from typing import Any

from psycopg import Connection
from psycopg.types.json import Jsonb

from tocsin import schedules
from tocsin.ids import RunKey, partition_of_name, run_id
from tocsin.model.job import After
from tocsin.model.tasks.task_kinds import WORKFLOW
from tocsin.model.upstream import Absence, Period, UpstreamState
from tocsin.store.dependencies import records, sql
from tocsin.store.run_sql.related_runs import key_at, read_runs
from tocsin.store.shards import ShardMap, transactions
from tocsin.store.shards.connections import named_rows
from tocsin.store.shards.day_ranges import Days, scan
from tocsin.store.transitions import upstream
from tocsin.store.triggers.plans import SpecReader, previous_time

_MICROSECOND = timedelta(microseconds=1)
_COPIED_TOGETHER = 200


def read(
    shards: ShardMap, namespace: str, name: str, periods: Collection[Period]
) -> dict[Period, UpstreamState]:
    """Return the state of an upstream job in each period. Raises ShardUnavailableError."""
    partition = partition_of_name(namespace, name)
    return transactions.at(
        shards, partition, lambda conn, _: _states(transactions.driver(conn), namespace, name, list(periods))
    )


def put_upstreams(conn: Connection, shards: ShardMap, keys: Sequence[RunKey]) -> None:
    """Give runs that do not wait the records of their upstream jobs as they are now, for the period of their time."""
    by_job = defaultdict(list)
    for row in read_runs(conn, sql.WITH_UPSTREAM_JOBS, keys):
        by_job[row.job_id].append(row)
    specs = SpecReader(conn)
    for rows in by_job.values():
        after = After.model_validate(rows[0].after)
        schedule = specs.schedule(rows[0].spec_id)
        times = [_first_time(conn, row) for row in rows]
        periods = [Period(previous_time(schedule, at) if schedule else at, at) for at in times]
        states = [read(shards, rows[0].namespace, name, set(periods)) for name in after.jobs]
        for row, period in zip(rows, periods, strict=True):
            documents = [of_job[period].document(any_outcome=after.when == "ended") for of_job in states]
            statement = Days.of([row.scheduled_at]).bind(upstream.PUT_UPSTREAMS)
            conn.execute(statement, (Jsonb(documents), row.partition_id, row.job_id, row.scheduled_at))


def _first_time(conn: Connection, run: Any) -> datetime:
    """Return the scheduled time of a run; for a retry with a new time, that of the first run that it repeats."""
    while run.named_time is None and run.rerun_of:
        repeated = read_runs(conn, sql.TIMES, [key_at(run.job_id, run.rerun_of)])
        if not repeated:
            break
        (run,) = repeated
    time: datetime = run.named_time or run.rerun_of or run.scheduled_at
    return time


def keep_outcome(conn: Connection, namespace: str, name: str, before: datetime) -> None:
    """Copy the job's last run and its failures before this time, so that they outlive the history."""
    for job in _jobs(conn, namespace, name, before)[:1]:
        schedule = SpecReader(conn).schedule(job.spec_id)
        (row,) = records.read(conn, job, schedule, [Period(before, before)])
        if row.status is not None and not row.has_live:
            origin = "schedule" if row.is_fired else "backfill"
            status = "skipped" if row.skipped_at == row.last_at else row.status
            copy = (row.last_at, row.run_at, status, origin, row.output, row.output_size)
            conn.execute(sql.KEEP, (job.partition_id, job.job_id, *copy))
        _keep_failures(conn, job, schedule, before)


def _keep_failures(conn: Connection, job: Any, schedule: schedules.Schedule | None, before: datetime) -> None:
    """Copy the times whose outcome is a failure, and delete the copies of repaired ones."""
    arguments = {"partition": job.partition_id, "job": job.job_id, "before": before}
    changed = scan(conn, lambda days: conn.execute(days.bind(sql.CHANGED_FAILURES), arguments), high=before)
    periods = [Period(at, at) for (at,) in sorted(set(changed))]
    for first in range(0, len(periods), _COPIED_TOGETHER):
        for row in records.read(conn, job, schedule, periods[first : first + _COPIED_TOGETHER]):
            key = job.partition_id, job.job_id, row.last_at
            if row.obstacle and row.failed_at == row.last_at:
                conn.execute(sql.KEEP_FAILURE, (*key, row.run_at, row.obstacle.status))
            elif row.status == "succeeded":
                conn.execute(sql.FORGET_FAILURE, key)


def _jobs(conn: Connection, namespace: str, name: str, since: datetime) -> list[Any]:
    arguments = {
        "partition": partition_of_name(namespace, name),
        "namespace": namespace,
        "name": name,
        "since": since,
    }
    return named_rows(conn, sql.JOBS, arguments)


def _states(
    conn: Connection, namespace: str, name: str, periods: Sequence[Period]
) -> dict[Period, UpstreamState]:
    states = dict.fromkeys(periods, UpstreamState(name=name, absence=Absence.UNKNOWN))
    specs = SpecReader(conn)
    unanswered = list(periods)
    jobs = _jobs(conn, namespace, name, min(period.since for period in periods))
    for job in jobs:
        if not unanswered:
            break
        answered = set()
        rows = records.read(conn, job, specs.schedule(job.spec_id), unanswered)
        for period, row in zip(unanswered, rows, strict=True):
            has_run = row.last_at is not None and (row.last_at > period.since or period.since == period.until)
            if job.deleted_at is None:
                states[period] = _state(specs, job, period, row)
            elif has_run:
                absence = Absence.DELETED if len(jobs) == 1 else states[period].absence
                states[period] = replace(_state(specs, job, period, row), absence=absence)
            # Only a job that has had no time in the period leaves the answer to the one that it replaced.
            if (
                has_run
                or states[period].in_progress
                or (row.needed is not None and row.needed > job.created_at)
            ):
                answered.add(period)
        unanswered = [period for period in unanswered if period not in answered]
    return states


def _state(specs: SpecReader, job: Any, period: Period, row: records.Record) -> UpstreamState:
    needed = row.needed
    gaps = row.gaps
    until = max(period.until, needed or period.until)
    first = min(period.since + _MICROSECOND, needed or period.until)
    missed_at = gaps.last_at
    if missed_at is not None and missed_at > until:
        schedule = specs.schedule(gaps.spec_id) or specs.schedule(job.spec_id)
        missed_at = (
            schedule and schedules.latest_at_or_before(schedule, until, gaps.first_at)
        ) or gaps.first_at
    state = UpstreamState(
        name=job.name,
        is_workflow=job.task_kind == WORKFLOW,
        obstacle=row.obstacle,
        absence=Absence.PAUSED if job.paused else None,
        in_progress=row.has_live
        or (job.pending is not None and job.pending <= until)
        or any(cursor < min(end, needed or until) and end >= first for cursor, end in job.backfilling),
        ended_at=row.ended_at,
        failed=(row.first_failed_at, row.failed_at) if row.first_failed_at and row.failed_at else None,
        succeeded_at=row.succeeded_at,
        missed_at=max(filter(None, (row.skipped_at, missed_at)), default=None),
        run_id=run_id(job.job_id, row.run_at) if row.run_at else None,
        status=row.status,
        output=None if row.output is None else row.output.decode(errors="replace").replace("\x00", ""),
        is_output_too_long=row.output is None and row.output_size is not None,
    )
    if needed is None or gaps.has_needed or (row.last_at is not None and row.last_at >= needed):
        return state
    # The times before an edit were those of the former schedule, whose runs count.
    if needed <= job.updated_at and row.fired_at and (row.fired_at > period.since or needed <= period.since):
        return state
    is_stale = row.last_at is None or row.last_at <= period.since
    unrecorded = replace(state, unrecorded_at=needed)
    if not is_stale:
        return unrecorded
    return replace(unrecorded, failed=None, obstacle=None, run_id=None, status=None, output=None)
