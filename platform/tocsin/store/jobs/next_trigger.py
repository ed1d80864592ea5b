"""Compute the next trigger of a created or edited job. Pure.

A new job with a `start` in the past begins there, so that its catch-up policy handles the past. Bounds of whole
years only limit: they come from the year field of another scheduler, which has run the past times. An `at` in the
past is accepted only within the catch-up window, because an older one is most likely a typing error. An edit never
adds past times: a new schedule begins after now, unless it has the same times that are due already.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from itertools import islice, zip_longest
from typing import Any
from uuid import UUID

from tocsin import schedules
from tocsin.clock import EPOCH
from tocsin.errors import InvalidError, Problem
from tocsin.model.catch_up import past_start
from tocsin.model.job import CatchUpPolicy, JobDocument
from tocsin.model.status import Overlap
from tocsin.schedules.exclusions import nothing_left
from tocsin.schedules.values import duration_text

_MICROSECOND = timedelta(microseconds=1)
_COMPARED_TIMES = 4000  # more than wait during the longest jitter
# Nodes are notified of triggers that are due sooner than this, because they read triggers 5 s ahead.
HINT = timedelta(seconds=6)


@dataclass(frozen=True, slots=True, kw_only=True)
class Due:
    """Scheduled time of a trigger, and when it fires."""

    scheduled_at: datetime
    fire_at: datetime


def due_at(job_id: UUID, schedule: schedules.Schedule, scheduled_at: datetime) -> Due:
    """Return the trigger of this scheduled time, which fires after the job's constant jitter."""
    return Due(
        scheduled_at=scheduled_at,
        fire_at=scheduled_at + schedules.jitter_for(job_id, scheduled_at, schedule.jitter),
    )


def next_run_at(document: Mapping[str, Any], scheduled_at: datetime | None) -> datetime | None:
    """Return the next time at which the job runs, given the scheduled time of its trigger.

    They differ only for a schedule with exclusions, because its trigger also stops at excluded times.
    """
    schedule = document["schedule"]
    if scheduled_at is None or schedule is None or "except" not in schedule:
        return scheduled_at
    return schedules.next_after(schedules.parse(schedule), scheduled_at - _MICROSECOND)


def first_due(job_id: UUID, doc: JobDocument, now: datetime) -> Due | None:
    """Return the first trigger of a new job; None when it is paused or has no schedule.

    Raises InvalidError like `first_scheduled_at`.
    """
    scheduled_at = first_scheduled_at(doc, now)
    if doc.schedule is None or scheduled_at is None or doc.paused:
        return None
    return due_at(job_id, doc.schedule, scheduled_at)


def first_scheduled_at(doc: JobDocument, now: datetime) -> datetime | None:
    """Return the first time, scheduled or excluded, of a new job; None when it has no schedule.

    Raises InvalidError for a schedule that can never fire, because that must be a mistake.
    """
    if doc.schedule is None:
        return None
    if isinstance(doc.schedule, schedules.AtSchedule):
        _reject_long_past(doc.schedule.instant, doc.catch_up, now)
    # next_after never returns a time before `start`. Run IDs cannot represent times before 1970.
    since = EPOCH - _MICROSECOND if past_start(doc.schedule, now) else now
    if schedules.next_after(doc.schedule, since) is None:
        raise never_fires(doc.schedule, now)
    return schedules.next_stop(doc.schedule, since)


def checks_start(doc: JobDocument, first: Due | None, now: datetime) -> datetime:
    """Return the instant after which the scheduled times of a new job count for its service level.

    A job that is scheduled for the client's "now" arrives just after its first time, which must still count. Several
    past times do not, because the catch-up policy may drop them.
    """
    if doc.schedule is None or first is None or first.scheduled_at > now:
        return now
    second = schedules.next_after(doc.schedule, first.scheduled_at)
    is_recent = now - first.scheduled_at <= timedelta(seconds=doc.catch_up.window_sec)
    return first.scheduled_at - _MICROSECOND if is_recent and (second is None or second > now) else now


def _reject_long_past(instant: datetime, policy: CatchUpPolicy, now: datetime) -> None:
    window = timedelta(seconds=policy.window_sec)
    if now - instant <= window:
        return
    raise InvalidError(
        [
            Problem(
                pointer="#/schedule/at",
                code="schedule_never_fires",
                detail=f"{instant:%Y-%m-%dT%H:%M:%SZ} is in the past by more than catchUp.window "
                f"({duration_text(window)})",
                fix="choose a future time, or leave out the schedule and start a run manually",
            )
        ]
    )


def next_due(job_id: UUID, doc: JobDocument, now: datetime) -> Due | None:
    """Return the trigger of an edited or resumed job: the first time after now, scheduled or excluded."""
    if doc.schedule is None or doc.paused:
        return None
    scheduled_at = schedules.next_stop(doc.schedule, now)
    return None if scheduled_at is None else due_at(job_id, doc.schedule, scheduled_at)


def same_times(old: JobDocument, new: JobDocument) -> bool:
    """Return whether both documents have the same future times, so that a pending one must be kept."""
    if old.schedule is None or new.schedule is None or old.paused or new.paused:
        return False
    return schedules.spec_key(old.schedule) == schedules.spec_key(new.schedule)


def same_due_times(old: JobDocument, new: JobDocument, pending: datetime, now: datetime) -> bool:
    """Return whether times from `pending` on are due, as during their jitter, and both schedules have them."""
    if old.schedule is None or new.schedule is None or new.paused or pending > now:
        return False

    def stops(schedule: schedules.Schedule) -> Iterator[tuple[datetime, bool]]:
        at = schedules.next_stop(schedule, pending - _MICROSECOND)
        while at is not None and at <= now:
            yield at, schedules.excluded_times(schedule, at, 1) is None
            at = schedules.next_stop(schedule, at)

    pairs = zip_longest(stops(old.schedule), stops(new.schedule))
    return (
        all(first == second for first, second in islice(pairs, _COMPARED_TIMES)) and next(pairs, None) is None
    )


def has_overlap_policy(doc: JobDocument) -> bool:
    """Return whether the job has its own overlap policy, so that its runs lock the job row."""
    return doc.concurrency.overlap is not Overlap.ALLOW and not doc.concurrency.needs_permit


def never_fires(schedule: schedules.Schedule, now: datetime) -> InvalidError:
    """Return the error for a schedule without any future time."""
    if isinstance(schedule, schedules.CalendarSchedule) and schedule.exclusions is not None:
        open_schedule = replace(schedule, exclusions=None)
        if schedules.next_after(open_schedule, now) is not None:
            error = nothing_left()
            return InvalidError(
                [Problem(pointer="#/schedule/except", code=error.code, detail=error.detail, fix=error.fix)]
            )
    at = isinstance(schedule, schedules.AtSchedule)
    ended = schedule.end is not None and schedule.end <= now
    field = "at" if at else "end" if ended else ""
    fix = "choose a later time, or leave out the schedule and start runs manually"
    return InvalidError(
        [
            Problem(
                pointer=f"#/schedule/{field}".rstrip("/"),
                code="schedule_never_fires",
                detail="the schedule has no future time",
                fix=fix if at or ended else "choose a schedule with a future time",
            )
        ]
    )
