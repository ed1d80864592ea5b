"""Pure decisions about scheduled times that were missed in an outage of the nodes, the workers or the broker.

Callers collect the facts, `is_dropped` decides, and statements only store the decision.
"""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime, timedelta
from functools import lru_cache

from tocsin import schedules
from tocsin.model.job import CatchUpPolicy
from tocsin.model.status import CatchUp, GapReason
from tocsin.schedules.exclusions import local_day
from tocsin.schedules.local import YEARS, first_moment

COUNT_LIMIT = 10_000  # maximum scheduled times counted in one gap; longer ones are reported as "at least"
_RETENTION = timedelta(days=30)
_MICROSECOND = timedelta(microseconds=1)


@dataclass(frozen=True, slots=True, kw_only=True)
class Gap:
    """Dropped scheduled times from `first` to `last`; `count` of them (`at_least` when counting was stopped)."""

    first: datetime
    last: datetime
    count: int
    at_least: bool
    reason: GapReason | None = None  # None: missed in an outage


@dataclass(frozen=True, slots=True, kw_only=True)
class CatchUpDecision:
    """Decision about a due trigger: the time to fire (None: fire nothing), and the next time."""

    fire: datetime | None
    next: datetime | None
    gap: Gap | None = None


@lru_cache(1000)
def stored_policy(text: str | bytes | None) -> CatchUpPolicy:
    """Return the policy for the JSON of a job's `catchUp`."""
    return CatchUpPolicy.model_validate_json(text or "{}")


def exceeds_window(policy: CatchUpPolicy, outage: timedelta) -> bool:
    """Return whether an outage is long enough for its times to count as missed."""
    return outage.total_seconds() > policy.window_sec


def is_dropped(policy: CatchUpPolicy, outage: timedelta, *, has_newer: bool) -> bool:
    """Return whether a time that was due in an outage is dropped. An outage begins with its oldest time."""
    if not exceeds_window(policy, outage):
        return False
    return policy.mode is CatchUp.NONE or (policy.mode is CatchUp.LATEST and has_newer)


def first_kept(
    schedule: schedules.Schedule,
    policy: CatchUpPolicy,
    oldest: datetime,
    now: datetime,
    retention: timedelta = _RETENTION,
) -> datetime | None:
    """Return the first of the times from `oldest` to `now` that runs, if any does.

    In all modes, missed times past the retention of runs are dropped, because the history cannot store them.
    """
    if not exceeds_window(policy, outage := now - oldest):
        return oldest
    latest = schedules.latest_at_or_before(schedule, now, oldest) or oldest
    horizon = now - retention
    if latest < horizon or is_dropped(policy, outage, has_newer=False):
        return None
    if is_dropped(policy, outage, has_newer=True):
        return latest
    return oldest if oldest >= horizon else schedules.next_after(schedule, horizon) or latest


def decide_catch_up(
    schedule: schedules.Schedule,
    policy: CatchUpPolicy,
    scheduled_at: datetime,
    now: datetime,
    retention: timedelta = _RETENTION,
    jitter: timedelta = timedelta(0),
) -> CatchUpDecision:
    """Decide about a node's trigger for `scheduled_at`, which is due at `now`. Dropped times form one gap.

    Excluded times never run. They form a gap of their own for each day, so a gap of dropped times ends before them.
    Jobs with different delays share the decision, so a time counts as due only when the whole `jitter` has passed.
    """
    now = now - jitter
    retention = retention - jitter
    has_exclusions = isinstance(schedule, schedules.CalendarSchedule) and schedule.exclusions is not None
    next_time = schedules.next_stop if has_exclusions else schedules.next_after
    if has_exclusions and schedules.excluded_times(schedule, scheduled_at, 1) is not None:
        gap = stretch(schedule, scheduled_at, None)
        return CatchUpDecision(fire=None, next=next_time(schedule, gap.last), gap=gap)
    kept = first_kept(schedule, policy, scheduled_at, now, retention)
    if kept == scheduled_at:
        return CatchUpDecision(fire=kept, next=next_time(schedule, scheduled_at))
    gap = stretch(schedule, scheduled_at, now if kept is None else min(now, kept - _MICROSECOND))
    fire = None if has_exclusions else kept
    return CatchUpDecision(fire=fire, next=next_time(schedule, fire or gap.last), gap=gap)


def stretch(schedule: schedules.Schedule, first: datetime, until: datetime | None) -> Gap:
    """Return the times from `first` on, up to `until`, that are all excluded, or all not.

    Excluded ones end with their day. `until` is only optional if `first` is excluded.
    """
    if excluded := schedules.excluded_times(schedule, first, COUNT_LIMIT, until):
        return Gap(
            first=first,
            last=excluded.last,
            count=excluded.count,
            at_least=excluded.at_least,
            reason=GapReason.EXCLUDED,
        )
    assert until is not None
    following = schedules.excluded_between(schedule, first, until, 1)
    end = following[0].first - _MICROSECOND if following else until
    return _gap(schedule, first, schedules.latest_at_or_before(schedule, end, first) or first)


def _gap(schedule: schedules.Schedule, first: datetime, last: datetime) -> Gap:
    count, capped = schedules.count_between(schedule, first, last, COUNT_LIMIT)
    return Gap(first=first, last=last, count=count + 1, at_least=capped)


def past_start(schedule: schedules.Schedule, now: datetime) -> datetime | None:
    """Return the instant in the past at which a new job with this schedule begins, if there is one."""
    start = schedule.instant if isinstance(schedule, schedules.AtSchedule) else schedule.start
    return start if start is not None and start <= now and not _has_whole_years(schedule) else None


def _has_whole_years(schedule: schedules.Schedule) -> bool:
    """Return whether `start` and `end` are the first and the last second of years, in local time or in UTC."""
    if schedule.start is None or schedule.end is None or isinstance(schedule, schedules.AtSchedule):
        return False
    if schedule.start.year not in YEARS or schedule.end.year not in YEARS:
        return False
    return any(
        all(
            bound == first_moment(zone, local_day(zone, bound).replace(month=1, day=1))
            for bound in (schedule.start, schedule.end + timedelta(seconds=1))
        )
        for zone in (schedule.time_zone, "UTC")
    )
