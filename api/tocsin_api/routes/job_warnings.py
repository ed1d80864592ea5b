"""Warnings about probable mistakes in a job, returned in responses about a single job or a manual run."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime, timedelta
from functools import partial
from itertools import pairwise
from typing import Any

from sqlalchemy import Connection, select

from tocsin import schedules
from tocsin.clock import now
from tocsin.errors import Problem
from tocsin.ids import partition_of_name
from tocsin.model.references import missing_references
from tocsin.model.status import Overlap
from tocsin.schedules.advice import warnings_for
from tocsin.schedules.exclusions import excluded_at
from tocsin.schedules.values import duration_text, instant_text
from tocsin.store.jobs import Job, JobRef, listing, records
from tocsin.store.jobs.past_runs import typical_duration
from tocsin.store.schema.tables import jobs
from tocsin.store.shards.transactions import driver
from tocsin.store.triggers import shifts
from tocsin_api.http.request import Call

_CHECKED_TIMES = 20  # upcoming scheduled times


def warnings_of(job: Job, conn: Connection, *, is_new: bool = False) -> list[Problem]:
    """Return the schedule's warnings, and those about its runs: one that is lost, or runs that overlap."""
    if job.document.get("schedule") is None:
        return []
    schedule = schedules.parse(job.document["schedule"])
    warnings = schedule_warnings(schedule) + shift_warnings(job, conn, schedule)
    if not is_new and job.document["concurrency"]["overlap"] == Overlap.ALLOW:
        warnings += _overlapping(schedule, typical_duration(conn, job.job_id))
    return warnings


def schedule_warnings(schedule: schedules.Schedule) -> list[Problem]:
    """Return the warnings that depend only on the schedule."""
    return [Problem(**warning.as_dict()) for warning in warnings_for(schedule, now())]


def shift_warnings(job: Job, conn: Connection, schedule: schedules.Schedule) -> list[Problem]:
    """Return the warnings about shifted runs that are lost or doubled."""
    warnings = _lost_shift(job, conn, schedule)
    if job.replaced_schedule is not None:
        days = shifts.changed_days(driver(conn), job.job_id, job.replaced_schedule, schedule, job.updated_at)
        warnings += [_changed_day(job, day) for day in days]
    return warnings


def _changed_day(job: Job, changed: shifts.ChangedDay) -> Problem:
    before, after = instant_text(changed.before), changed.after and instant_text(changed.after)
    if changed.is_doubled:
        code = "shifted_day_repeats"
        detail = f"the run for {changed.day} was made at {before}, and is now made again at {after}"
        fix = f"if it must not be repeated, restore the exclusion until {after} has passed"
    else:
        code = "shifted_day_lost"
        detail = f"the run for {changed.day} was due at {before}, and is no longer made"
        command = f"backfill start {job.name} --at {after}" if after else f"job run {job.name}"
        fix = f"run it now if it is needed: tocsin {command}"
    return Problem(pointer="#/schedule/except", code=code, detail=detail, fix=fix)


def _lost_shift(job: Job, conn: Connection, schedule: schedules.Schedule) -> list[Problem]:
    """Return a warning if `shift: previous` has moved the next time to one that has passed without a run."""
    # A time that a node has yet to fire is not lost.
    until = min(now(), (job.next_run_at or now()) - timedelta(microseconds=1))
    lost = None if job.document["paused"] else shifts.next_lost(driver(conn), job.job_id, schedule, until)
    if lost is None:
        return []
    at, moved_to = map(instant_text, lost)
    problem = Problem(
        pointer="#/schedule/except/shift",
        code="shifted_into_past",
        detail=f"the time {at} is moved to {moved_to}, which has passed without a run",
        fix=f"run it now if it is needed: tocsin backfill start {job.name} --at {moved_to}",
    )
    return [problem]


def missing_jobs(call: Call, *, channels: Sequence[str], upstream: Sequence[str]) -> list[Problem]:
    """Return a warning for each channel or upstream job that does not exist yet; files may arrive in any order."""
    return list(missing_references(channels, upstream, partial(_document_of, call)))


def _document_of(call: Call, name: str) -> dict[str, Any]:
    """Return the document of a job of the caller's team; empty if there is none."""
    partition = partition_of_name(call.namespace, name)
    read = partial(listing.by_names, namespace=call.namespace, names=[name])
    rows = call.once(("job", name), lambda: call.transaction(partition, read))
    return rows[0].document if rows else {}


def _overlapping(schedule: schedules.Schedule, typical: timedelta | None) -> list[Problem]:
    if typical is None:
        return []
    intervals = [b - a for a, b in pairwise(schedules.preview(schedule, now(), _CHECKED_TIMES))]
    if not intervals or typical <= min(intervals):
        return []
    rounded = timedelta(seconds=round(typical.total_seconds(), 1))
    typical_text, interval = duration_text(rounded), duration_text(min(intervals))
    overlapping = Problem(
        pointer="#/concurrency/overlap",
        code="overlaps_itself",
        detail=f"runs take {typical_text} (median of recent runs) but start every {interval}",
        fix="set `overlap` to `skip` or `queue`, or run the job less often",
    )
    return [overlapping]


def excluded_now(conn: Connection, ref: JobRef, at: datetime) -> list[Problem]:
    """Return a warning if the job's schedule excludes this time of a manual run. Index: jobs_pkey or jobs_name."""
    with_exclusions = jobs.c.definition["schedule"].has_key("except")
    raw = conn.execute(
        select(jobs.c.definition["schedule"]).where(records.matching(ref), with_exclusions)
    ).scalar_one_or_none()
    schedule = None if raw is None else schedules.parse(raw)
    if not isinstance(schedule, schedules.CalendarSchedule) or schedule.exclusions is None:
        return []
    if (excluded := excluded_at(schedule.exclusions, schedule.time_zone, at)) is None:
        return []
    warning = Problem(
        pointer="#/schedule/except",
        code="excluded_time",
        detail=f"the schedule excludes this time: {excluded.reason}",
        fix="cancel the run unless it is meant to run anyway",
    )
    return [warning]
