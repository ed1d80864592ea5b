"""Evaluate the scheduled times of a schedule. Pure and exact; the current time is an argument.

All datetimes are aware; results are in UTC. A naive datetime raises ValueError, because it is ambiguous. `every` and
`at` are computed by arithmetic; cron by a bounded search (see `cron_search`). Searching backwards is based on the
forward search, and frequent times are counted a day at a time (see `counting`). All work counts against the `budget`.

A schedule with exclusions has two sequences: the times at which it runs (`next_after`), and the times at which its
trigger must act (`next_stop`), which include the excluded ones, so that each of them is recorded. Excluded days are
skipped as a whole; a schedule is given up after 50 years, or 2,000 exclusions in a row, without a time to run. With
`shift`, the times of a day are computed together, and kept with the schedule for the next searches.

Jitter is a constant delay per run, so that many jobs with the same scheduled time do not start simultaneously. It
depends only on the job and the scheduled time, so every process and the database's md5() compute the same value. MD5
only distributes the values; this is not a security function.
"""

from __future__ import annotations

import hashlib
import uuid
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from datetime import UTC, date, datetime, timedelta

from tocsin.clock import EPOCH, from_micros, to_micros
from tocsin.errors import ScheduleError
from tocsin.schedules.budget import spend
from tocsin.schedules.counting import Parts, count_seconds, has_whole_seconds
from tocsin.schedules.cron_search import next_second
from tocsin.schedules.exclusions import end_of, excluded_at, is_affected, is_closed, local_day
from tocsin.schedules.local import YEARS, first_moment, resolve_wall
from tocsin.schedules.model import (
    AtSchedule,
    CalendarSchedule,
    CronSchedule,
    EverySchedule,
    Exclusions,
    Schedule,
    Shift,
)
from tocsin.schedules.zones import FIRST_SECOND, LAST_SECOND, zone_named

_MICROSECOND = timedelta(microseconds=1)
# A datetime with an offset east of UTC can be earlier than the first one in UTC; results never are.
_FIRST_MICROS = FIRST_SECOND * 1_000_000
_SECOND = timedelta(seconds=1)
_DAY = timedelta(days=1)
_MAX_SHIFT_DAYS = 31  # days
_MAX_EXCLUSIONS = 2000
_MAX_SEARCH_SPAN = timedelta(days=50 * 366)
_CACHED_DAYS = 4
_STEP_SECONDS = 50 * 86400  # a search costs one more step for each such distance
# Exclusions are evaluated between these instants.
_EARLIEST = datetime(YEARS[0], 1, 1, tzinfo=UTC)
_LATEST = datetime(YEARS[-1], 12, 29, tzinfo=UTC)


def next_after(schedule: Schedule, instant: datetime) -> datetime | None:
    """Return the first scheduled time strictly after `instant` within [start, end]; None if there is none.

    Never later than year 9999. Raises ValueError for a naive `instant`.
    """
    if isinstance(schedule, CronSchedule):
        try:
            since = instant - EPOCH
        except TypeError:
            raise ValueError("a naive datetime is ambiguous; add a time zone") from None
        second = _next_cron(schedule, since.days * 86400 + since.seconds + 1)
        return None if second is None else EPOCH + timedelta(seconds=second)
    if isinstance(schedule, CalendarSchedule):
        return _next_allowed(schedule, instant)
    spend(1)
    micros = max(to_micros(instant), _FIRST_MICROS - 1)
    if schedule.start is not None:
        micros = max(micros, to_micros(schedule.start) - 1)
    if isinstance(schedule, EverySchedule):
        step = schedule.interval // _MICROSECOND
        anchor = to_micros(schedule.anchor)
        next_micros = anchor + ((micros - anchor) // step + 1) * step
    else:
        next_micros = to_micros(schedule.instant)
        if next_micros <= micros:
            return None
    return None if next_micros > _last_micros(schedule) else from_micros(next_micros)


def _next_cron(schedule: CronSchedule, second: int) -> int | None:
    plan = schedule.plan
    second = max(second, FIRST_SECOND)
    if plan.start is not None and second < plan.start:
        second = plan.start
    next_fire = next_second(plan, second)
    spend(1 + ((next_fire or second) - second) // _STEP_SECONDS)
    if next_fire is None or next_fire > LAST_SECOND or (plan.end is not None and next_fire > plan.end):
        return None
    return next_fire


def _last_micros(schedule: Schedule) -> int:
    last = LAST_SECOND * 1_000_000 + 999_999
    return last if schedule.end is None else to_micros(schedule.end)


def preview(schedule: Schedule, start: datetime, count: int) -> list[datetime]:
    """Return the first `count` scheduled times strictly after `start`; fewer if the schedule ends."""
    fires: list[datetime] = []
    while len(fires) < count:
        next_time = next_after(schedule, start)
        if next_time is None:
            break
        fires.append(next_time)
        start = next_time
    return fires


def latest_at_or_before(schedule: Schedule, instant: datetime, not_before: datetime) -> datetime | None:
    """Return the latest scheduled time in (not_before, instant]; None if there is none.

    `every` and `at`: constant work. Cron: at most about 80 forward searches, however frequent the schedule.
    """
    if isinstance(schedule, CronSchedule):
        upper = to_micros(instant) // 1_000_000
        floor = to_micros(not_before) // 1_000_000 + 1
        latest_second = _latest(lambda second: _next_cron(schedule, second), floor, upper, 60)
        return None if latest_second is None else EPOCH + timedelta(seconds=latest_second)
    if isinstance(schedule, CalendarSchedule):
        return _latest_of(lambda at: _next_allowed(schedule, at), instant, not_before)
    spend(1)
    upper = to_micros(instant if schedule.end is None else min(instant, schedule.end))
    if isinstance(schedule, EverySchedule):
        step = schedule.interval // _MICROSECOND
        anchor = to_micros(schedule.anchor)
        latest = anchor + (upper - anchor) // step * step
    else:
        latest = to_micros(schedule.instant)
    low = max(to_micros(not_before) + 1, _FIRST_MICROS)
    if schedule.start is not None:
        low = max(low, to_micros(schedule.start))
    return from_micros(latest) if low <= latest <= upper else None


def _latest(next_fire: Callable[[int], int | None], floor: int, upper: int, reach: int) -> int | None:
    """Return the last value in [floor, upper] of an ascending sequence.

    `next_fire` returns its first value at or after a number. The search begins `reach` before `upper`.
    """
    if floor > upper:
        return None
    # Double the search range until it contains a scheduled time, then bisect the remaining interval.
    best = None
    high = upper + 1
    while best is None and high > floor:
        low = max(upper - reach, floor)
        best = next_fire(low)
        if best is None or best > upper:
            best = None
            high = low
        reach *= 2
    if best is None:
        return None
    while best + 1 < high:
        middle = (best + 1 + high) // 2
        following = next_fire(middle)
        if following is None or following > upper:
            high = middle
        else:
            best = following
    return best


def _latest_of(
    next_time: Callable[[datetime], datetime | None], instant: datetime, not_before: datetime
) -> datetime | None:
    def next_micros(micros: int) -> int | None:
        following = next_time(from_micros(micros - 1))
        return None if following is None else to_micros(following)

    latest = _latest(next_micros, to_micros(not_before) + 1, to_micros(instant), 60_000_000)
    return None if latest is None else from_micros(latest)


def count_between(schedule: Schedule, after: datetime, upto: datetime, limit: int) -> tuple[int, bool]:
    """Count the scheduled times in (after, upto], up to `limit`; True if there are more.

    `every` and `at`: constant work. Others: work for each day with a time, at most for `limit` of them.
    """
    if isinstance(schedule, AtSchedule):
        total = int(latest_at_or_before(schedule, upto, after) is not None)
    elif isinstance(schedule, EverySchedule):
        first = next_after(schedule, after)
        last = latest_at_or_before(schedule, upto, after)
        total = 0 if first is None or last is None else (last - first) // schedule.interval + 1
    elif after.tzinfo is None or upto.tzinfo is None:
        raise ValueError("a naive datetime is ambiguous; add a time zone")
    elif isinstance(schedule, CronSchedule):
        total = _count_parts([schedule], after, upto, limit)
    elif schedule.exclusions is None:
        total = _count_parts(schedule.parts, after, upto, limit)
    else:
        total = _count_allowed(schedule, schedule.exclusions, after, upto, limit)
    return min(total, limit), total > limit


def _count_parts(parts: Parts, after: datetime, upto: datetime, limit: int) -> int:
    """Count the times of all parts in (after, upto]; the count may stop anywhere above `limit`."""
    upto = min(upto, parts[0].end or upto)  # all parts have the bounds of the whole
    if len(parts) == 1 and isinstance(parts[0], EverySchedule):
        return count_between(parts[0], after, upto, limit + 1)[0]
    span = _DAY if has_whole_seconds(parts) else timedelta(0)
    total = 0
    while total <= limit and after < upto and (first := _next_of(parts, after)) is not None and first <= upto:
        after = first + min(span, upto - first)
        total += count_seconds(parts, first, after) if span else 1
    return total


def _count_allowed(
    schedule: CalendarSchedule, exclusions: Exclusions, after: datetime, upto: datetime, limit: int
) -> int:
    total = 0
    while total <= limit and (first := _next_allowed(schedule, after)) is not None and first <= upto:
        day = local_day(schedule.time_zone, first)
        after = first
        total += 1
        if exclusions.shift is None and not is_affected(exclusions, day):
            after = max(first, min(upto, end_of(schedule.time_zone, day) - _MICROSECOND))
            total += _count_parts(schedule.parts, first, after, limit)
    return total


def _next_of(parts: Parts, instant: datetime) -> datetime | None:
    """Return the first time after `instant` that any part has."""
    if len(parts) == 1:
        return next_after(parts[0], instant)
    return min((time for part in parts if (time := next_after(part, instant)) is not None), default=None)


def _next_of_parts(schedule: CalendarSchedule, instant: datetime) -> datetime | None:
    """Return the first time after `instant` of a schedule with exclusions, excluded or not."""
    time = _next_of(schedule.parts, instant)
    if time is not None and time < _EARLIEST:
        time = _next_of(schedule.parts, _EARLIEST)
    return None if time is None or time > _LATEST else time


def _next_allowed(schedule: CalendarSchedule, instant: datetime) -> datetime | None:
    """Return the first time after `instant` at which the schedule runs, including shifted times."""
    if schedule.exclusions is None:
        return _next_of(schedule.parts, instant)
    if schedule.exclusions.shift is not None:
        return _next_with_shift(schedule, schedule.exclusions, instant)
    first = None
    for _ in range(_MAX_EXCLUSIONS):
        time = _next_of_parts(schedule, instant)
        if time is None or time - (first := first or time) > _MAX_SEARCH_SPAN:
            break
        if (excluded := excluded_at(schedule.exclusions, schedule.time_zone, time)) is None:
            return time
        instant = excluded.until - _MICROSECOND
    return None


def _next_with_shift(
    schedule: CalendarSchedule, exclusions: Exclusions, instant: datetime
) -> datetime | None:
    spend(1)
    if to_micros(instant) > to_micros(_LATEST):
        return None
    day = local_day(schedule.time_zone, max(instant, _EARLIEST))
    first = None
    for _ in range(_MAX_EXCLUSIONS):
        if time := next((time for time in _times_on(schedule, exclusions, day) if time > instant), None):
            return time
        following = _next_day(schedule, exclusions, day + _DAY)
        if following is None or following - (first := first or following) > _MAX_SEARCH_SPAN:
            break
        day = following
    return None


def _next_day(schedule: CalendarSchedule, exclusions: Exclusions, day: date) -> date | None:
    """Return the first day from `day` on that may have a time of its own, or one that is shifted to it."""
    zone = schedule.time_zone
    if day > _LATEST.date():
        return None
    if is_closed(exclusions, day):
        excluded = excluded_at(exclusions, zone, first_moment(zone, day))
        day = max(day, local_day(zone, min(excluded.until, _LATEST))) if excluded else day
    earliest = min([day, *_affected_days(exclusions, day, -_DAY)]) if exclusions.shift is Shift.NEXT else day
    time = _next_of_parts(schedule, first_moment(zone, earliest) - _MICROSECOND)
    if time is None:
        return None
    source = local_day(zone, time)
    if exclusions.shift is Shift.PREVIOUS:
        source -= _DAY * len(list(_affected_days(exclusions, source + _DAY, -_DAY)))
    return max(day, source)


def _affected_days(exclusions: Exclusions, day: date, step: timedelta) -> Iterator[date]:
    """Yield the consecutive days next to `day` that have exclusions, as far as a time can be shifted."""
    for _ in range(_MAX_SHIFT_DAYS):
        day += step
        if not is_affected(exclusions, day):
            return
        yield day


def _times_on(schedule: CalendarSchedule, exclusions: Exclusions, day: date) -> dict[datetime, datetime]:
    """Return the times of a local day of a schedule with `shift` in order, each with its time before the shift."""
    if (times := schedule.by_day.get(day)) is not None:
        return times
    if is_closed(exclusions, day):
        return {}
    zone = schedule.time_zone
    is_open = not is_affected(exclusions, day)
    times = {t: t for t in _unshifted_on(schedule, day) if is_open or not excluded_at(exclusions, zone, t)}
    # A time that reaches this day passes the nearer days at the same time of day, so only the nearest one is moved.
    moved_already = set()
    for source in _affected_days(exclusions, day, -_DAY if exclusions.shift is Shift.NEXT else _DAY):
        for time in _unshifted_on(schedule, source):
            time_of_day = _wall(zone, time).time()
            if time_of_day not in moved_already and excluded_at(exclusions, zone, time):
                moved_already.add(time_of_day)
                moved = _shifted(schedule, time)
                # The end is included: the clock may skip the last hour of a day.
                if moved is not None and first_moment(zone, day) <= moved <= end_of(zone, day):
                    times.setdefault(moved, time)
    if len(schedule.by_day) >= _CACHED_DAYS:
        schedule.by_day.clear()
    times = schedule.by_day[day] = dict(sorted(times.items()))
    return times


def _unshifted_on(schedule: CalendarSchedule, day: date) -> list[datetime]:
    """Return the times that the parts name on a local day, excluded or not."""
    if day.year not in YEARS:
        return []
    before = first_moment(schedule.time_zone, day) - _MICROSECOND
    end = end_of(schedule.time_zone, day)
    times = []
    for part in schedule.parts:
        time = next_after(part, before)
        while time is not None and time < end:
            times.append(time)
            time = next_after(part, time)
    return times


def _wall(zone: str, time: datetime) -> datetime:
    return time.replace(tzinfo=None) + timedelta(seconds=zone_named(zone).offset((time - EPOCH) // _SECOND))


def _shifted(schedule: CalendarSchedule, time: datetime) -> datetime | None:
    """Return the same local time on the nearest allowed day; None without `shift`, or if there is none near."""
    if schedule.exclusions is None or schedule.exclusions.shift is None:
        return None
    wall = _wall(schedule.time_zone, time)
    for _ in range(_MAX_SHIFT_DAYS):
        wall += _DAY if schedule.exclusions.shift is Shift.NEXT else -_DAY
        if is_closed(schedule.exclusions, wall.date()):
            continue
        try:
            moved = resolve_wall(zone_named(schedule.time_zone), wall, gap=schedule.gap, fold=None)
        except ScheduleError:  # the clock skips this time, and `gap` is `skip`
            return None
        if excluded_at(schedule.exclusions, schedule.time_zone, moved) is None:
            early = schedule.start is not None and moved < schedule.start
            return None if early or (schedule.end is not None and moved > schedule.end) else moved
    return None


def before_shift(schedule: Schedule, time: datetime) -> datetime:
    """Return the excluded time that `shift` moved to `time`, the nearest of several; otherwise `time` itself."""
    if not isinstance(schedule, CalendarSchedule) or not (schedule.exclusions and schedule.exclusions.shift):
        return time
    day = local_day(schedule.time_zone, time - _MICROSECOND)
    times = _times_on(schedule, schedule.exclusions, day) | _times_on(
        schedule, schedule.exclusions, day + _DAY
    )
    return times.get(time, time)


def period_start(schedule: Schedule, time: datetime) -> datetime | None:
    """Return the scheduled time before `time`, even if it is before `start`; None if there is none."""
    if isinstance(schedule, CalendarSchedule):
        schedule = replace(schedule, parts=tuple(replace(part, start=None) for part in schedule.parts))
    return latest_at_or_before(replace(schedule, start=None), time - _MICROSECOND, time - _MAX_SEARCH_SPAN)


def next_stop(schedule: Schedule, instant: datetime) -> datetime | None:
    """Return the first time after `instant` at which the trigger must act: a scheduled time or an excluded one."""
    if not isinstance(schedule, CalendarSchedule) or schedule.exclusions is None:
        return next_after(schedule, instant)
    time = _next_of_parts(schedule, instant)
    if schedule.exclusions.shift is None:
        return time
    allowed = _next_allowed(schedule, instant)
    return min((at for at in (time, allowed) if at is not None), default=None)


@dataclass(frozen=True, slots=True, kw_only=True)
class ExcludedTimes:
    """Excluded times of one local day, for one reason. `moved_to` is the new time of the first one."""

    first: datetime
    last: datetime
    count: int
    at_least: bool
    reason: str
    moved_to: datetime | None


def excluded_times(
    schedule: Schedule, time: datetime, limit: int, until: datetime | None = None
) -> ExcludedTimes | None:
    """Return the excluded times from `time` to the end of its day; None if the schedule runs at `time`.

    Counts up to `limit` times, and none after `until`.
    """
    if not isinstance(schedule, CalendarSchedule) or schedule.exclusions is None:
        return None
    excluded = excluded_at(schedule.exclusions, schedule.time_zone, time)
    if excluded is None:
        return None
    day_end = end_of(schedule.time_zone, local_day(schedule.time_zone, time))
    end = min(excluded.until, day_end) - _MICROSECOND
    end = end if until is None else max(time, min(end, until))
    last = max(latest_at_or_before(part, end, time) or time for part in schedule.parts)
    count = 1 + _count_parts(schedule.parts, time, last, limit)
    return ExcludedTimes(
        first=time,
        last=last,
        count=min(count, limit),
        at_least=count > limit,
        reason=excluded.reason,
        moved_to=_shifted(schedule, time),
    )


def excluded_between(schedule: Schedule, after: datetime, upto: datetime, limit: int) -> list[ExcludedTimes]:
    """Return the excluded times in (after, upto], one entry for each day and reason, at most `limit`."""
    entries: list[ExcludedTimes] = []
    if not isinstance(schedule, CalendarSchedule) or schedule.exclusions is None:
        return entries
    for _ in range(_MAX_EXCLUSIONS):
        time = _next_of_parts(schedule, after)
        if time is None or time > upto or len(entries) == limit:
            break
        day = local_day(schedule.time_zone, time)
        if not is_affected(schedule.exclusions, day):
            after = end_of(schedule.time_zone, day) - _MICROSECOND
        elif entry := excluded_times(schedule, time, 1000):
            entries.append(entry)
            after = entry.last
        else:
            after = time
    return entries


def jitter_for(job_id: uuid.UUID, scheduled_at: datetime, jitter: timedelta) -> timedelta:
    """Return the delay in [0, jitter) for that run, in whole microseconds.

    With h the first 8 hex digits of md5("<job_id>:<scheduled time in microseconds>"): jitter * h / 2**32, rounded
    down. Raises ValueError for a naive datetime.
    """
    text = f"{job_id}:{to_micros(scheduled_at)}"
    share = int(hashlib.md5(text.encode(), usedforsecurity=False).hexdigest()[:8], 16)
    return timedelta(microseconds=(jitter // _MICROSECOND) * share // 2**32)
