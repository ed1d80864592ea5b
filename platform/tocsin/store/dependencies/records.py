"""Records of one upstream job in periods, which may be two years long.

The database summarizes the runs of a period by outcome, a few days at a time. These summaries are combined here with
the times before the history and with the repairs of workflows.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from datetime import datetime, timedelta
from typing import Any, NamedTuple

from psycopg import Connection

from tocsin import schedules
from tocsin.ids import RunKey
from tocsin.model.status import FINAL
from tocsin.model.tasks.task_kinds import WORKFLOW
from tocsin.model.upstream import Obstacle, Period, last_time
from tocsin.store.dependencies import sql
from tocsin.store.run_sql import related_runs
from tocsin.store.run_sql.related_runs import key_at
from tocsin.store.shards.connections import named_rows
from tocsin.store.shards.day_ranges import Days, scan

_MICROSECOND = timedelta(microseconds=1)
_FAILURES = ("failed", "cancelled")


class Record(NamedTuple):
    """Summary of a period's times; if it has none, of the last time before it."""

    needed: datetime | None  # last time that the schedule names for the period
    last_at: datetime | None
    # In the key of the run that has the outcome of `last_at`, like the next four fields.
    run_at: datetime | None
    is_fired: bool
    status: str | None
    output: bytes | None
    output_size: int | None
    has_live: bool
    ended_at: datetime | None
    fired_at: datetime | None
    first_failed_at: datetime | None
    failed_at: datetime | None
    succeeded_at: datetime | None
    skipped_at: datetime | None
    obstacle: Obstacle | None  # the last live run, else the last failed one, else the last skipped one
    gaps: Any  # row of `sql.GAPS`


class _Times(NamedTuple):
    """Scheduled times with the same outcome."""

    first_at: datetime
    last_at: datetime
    run_at: datetime  # in the key of the run of `last_at`
    outcome: str
    fired_at: datetime | None  # last one that the schedule has fired
    finished_at: datetime | None
    workflow_at: datetime | None  # creation of the first workflow


def read(
    conn: Connection, job: Any, schedule: schedules.Schedule | None, periods: Sequence[Period]
) -> list[Record]:
    """Return the record of each period. `job` is a row of `sql.JOBS`."""
    needed = [last_time(schedule, period) if schedule else None for period in periods]
    since = [period.since for period in periods]
    until = [max(period.until, at or period.until) for period, at in zip(periods, needed, strict=True)]
    low = min(*since, *filter(None, needed), until[0])
    high = max(until)
    arguments = {"partition": job.partition_id, "job": job.job_id, "low": low, "high": high}
    manual = _manual_times(conn, schedule, arguments, low, high)
    arguments |= {"since": since, "until": until, "needed": needed, "manual": manual}
    times = _repaired_times(conn, job, arguments)
    # The last time before an empty period may be that of a manual run before `low`.
    oldest = min(item.last_at for items in times for item in items) if all(times) else None
    if (oldest is None or oldest < low) and (older := _manual_times(conn, schedule, arguments, oldest, low)):
        times = _repaired_times(conn, job, arguments | {"manual": [*older, *manual]})
    latest = [max(of_period, key=lambda times: times.last_at, default=None) for of_period in times]
    keys = {key_at(job.job_id, last.run_at) for last in latest if last}
    outputs = {row.scheduled_at: row for row in related_runs.read_runs(conn, sql.OUTPUTS, keys)}
    gaps = named_rows(conn, sql.GAPS, arguments)
    return [
        _record(job, at, of_period, last, last and outputs[last.run_at], of_gaps)
        for at, of_period, last, of_gaps in zip(needed, times, latest, gaps, strict=True)
    ]


def _scan(
    conn: Connection, statement: str, arguments: dict[str, Any], low: datetime | None, high: datetime
) -> Iterator[Any]:
    def read_days(days: Days) -> list[Any]:
        return named_rows(conn, days.bind(statement), arguments)

    return scan(conn, read_days, low=low, high=high)


def _manual_times(
    conn: Connection,
    schedule: schedules.Schedule | None,
    arguments: dict[str, Any],
    low: datetime | None,
    high: datetime,
) -> list[datetime]:
    """Return the times of the schedule from `low` to `high` that have a manual run."""
    if schedule is None:
        return []
    rows = _scan(conn, sql.MANUAL_TIMES, arguments | {"low": low, "high": high}, low, high)
    return [at for (at,) in rows if schedules.next_after(schedule, at - _MICROSECOND) == at]


def _repaired_times(conn: Connection, job: Any, arguments: dict[str, Any]) -> list[list[_Times]]:
    """Return the times of each period, with the newest repair in the place of each repaired run."""
    repaired: list[datetime] = []
    while True:
        # The repairs are read last: a reset ends a run and creates its repair in one transaction.
        times = _times(conn, job, arguments | {"repaired": repaired})
        created = [(job.job_id, item.workflow_at) for items in times for item in items if item.workflow_at]
        repairs = {key.scheduled_at: row for key, row in related_runs.newest_repairs(conn, created).items()}
        if repairs.keys() <= set(repaired):
            return [[_with_repair(item, repairs.get(item.run_at)) for item in items] for items in times]
        repaired = [*repaired, *repairs]


def _with_repair(times: _Times, repair: Any) -> _Times:
    if repair is None:
        return times
    finished_at = repair.finished_at or times.finished_at
    return times._replace(run_at=repair.scheduled_at, outcome=_outcome(repair), finished_at=finished_at)


def _times(conn: Connection, job: Any, arguments: dict[str, Any]) -> list[list[_Times]]:
    """Return the times of each period, or else the last time before it."""
    since = arguments["since"]
    until = arguments["until"]
    times: list[list[_Times]] = [[] for _ in since]
    for number, *columns in _scan(conn, sql.OUTCOMES, arguments, min(since), max(until)):
        times[number - 1].append(_Times(*columns))
    if empty := {index: at for index, at in enumerate(since) if not times[index]}:
        search = arguments | {"indexes": list(empty), "since": list(empty.values())}
        for index, *columns in _scan(conn, sql.LAST_RUNS, search, None, max(empty.values())):
            if empty.pop(index, None):
                times[index].append(_Times(*columns))
            if not empty:
                break
    oldest = None if empty else min(*since, *(items[0].last_at for items in times))
    old = _old_times(conn, job, arguments, oldest)
    for items, start, end in zip(times, since, until, strict=True):
        items += [item for item in old if item.last_at <= end]
        first = min(start + _MICROSECOND, max((item.last_at for item in items), default=start))
        items[:] = [item for item in items if item.last_at >= first]
    return times


def _old_times(
    conn: Connection, job: Any, arguments: dict[str, Any], oldest: datetime | None
) -> list[_Times]:
    """Return the times that count by a stand-in or a copy. Copies before `oldest` cannot matter."""
    copies = named_rows(conn, sql.COPIES, arguments | {"oldest": oldest})
    keys: set[RunKey] = {key_at(job.job_id, at) for copy in copies for at in (copy.scheduled_at, copy.run_at)}
    runs = {key.scheduled_at: run for key, run in related_runs.states_of(conn, keys).items()}
    candidates = [
        _Times(
            copy.scheduled_at,
            copy.scheduled_at,
            copy.run_at,
            _outcome(runs[copy.run_at]) if copy.run_at in runs else copy.status,
            copy.scheduled_at if copy.is_fired else None,
            None,
            copy.run_at if job.task_kind == WORKFLOW else None,
        )
        for copy in sorted(copies, key=lambda copy: copy.is_fired)
        if copy.scheduled_at not in runs or runs[copy.scheduled_at].stands_for is not None
    ] + [
        _Times(
            run.stands_for,
            run.stands_for,
            run.scheduled_at,
            _outcome(run),
            None,
            run.finished_at,
            run.created_at if run.task_kind == WORKFLOW else None,
        )
        for run in related_runs.stand_ins(conn, job.job_id, arguments["low"], arguments["high"])
    ]
    # The newest run of a time counts; for the same run, the later candidate.
    return list({item.last_at: item for item in sorted(candidates, key=lambda item: item.run_at)}.values())


def _outcome(run: Any) -> str:
    """Return `sql.OUTCOME` of a row."""
    return "skipped" if (run.status, run.reason) == ("cancelled", "replaced") else str(run.status)


def _latest(instants: Iterable[datetime | None]) -> datetime | None:
    return max(filter(None, instants), default=None)


def _record(
    job: Any, needed: datetime | None, times: Sequence[_Times], last: _Times | None, run: Any, gaps: Any
) -> Record:
    failures = [item for item in times if item.outcome in _FAILURES]
    obstacle = max(
        (item for item in times if item.outcome != "succeeded"),
        key=lambda item: (item.outcome != "skipped", item.outcome not in _FAILURES, item.last_at),
        default=None,
    )
    # The last run may have been started again since its outcome was read.
    statuses = [item.outcome for item in times] + ([run.status] if run and run.status else [])
    return Record(
        needed=needed,
        last_at=last.last_at if last else None,
        run_at=last.run_at if last else None,
        is_fired=last is not None and last.fired_at == last.last_at,
        status=run and run.status,
        output=run and run.output,
        output_size=run and run.output_size,
        has_live=any(status not in FINAL for status in statuses),
        ended_at=_latest(item.finished_at for item in times),
        fired_at=_latest(item.fired_at for item in times),
        first_failed_at=min((item.first_at for item in failures), default=None),
        failed_at=_latest(item.last_at for item in failures),
        succeeded_at=_latest(item.last_at for item in times if item.outcome == "succeeded"),
        skipped_at=_latest(item.last_at for item in times if item.outcome == "skipped"),
        obstacle=Obstacle(key_at(job.job_id, obstacle.run_at), obstacle.last_at, obstacle.outcome)
        if obstacle
        else None,
        gaps=gaps,
    )
