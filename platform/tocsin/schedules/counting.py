"""Count the times of several schedules within a day, without visiting each time.

The times of a schedule are the bits of an integer, one for each second. Times that several schedules share are the
same bit, so they count once.
"""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime, timedelta
from functools import lru_cache

from tocsin.clock import EPOCH
from tocsin.schedules.budget import spend
from tocsin.schedules.cron import CronTable
from tocsin.schedules.cron_search import next_day, next_second
from tocsin.schedules.model import CronPlan, CronSchedule, EverySchedule
from tocsin.schedules.zones import SHIFT

Parts = Sequence[CronSchedule | EverySchedule]
_DAY = 86400
_SECOND = timedelta(seconds=1)


def has_whole_seconds(parts: Parts) -> bool:
    """Return whether all times of these schedules are whole seconds, as `count_seconds` requires."""
    return not any(
        isinstance(part, EverySchedule) and (part.interval.microseconds or part.anchor.microsecond)
        for part in parts
    )


def count_seconds(parts: Parts, first: datetime, last: datetime) -> int:
    """Count the times from `first`, which is one of them, to `last`. `start` and `end` are not applied."""
    low = (first - EPOCH) // _SECOND
    high = (last - EPOCH) // _SECOND + 1
    spend(len(parts) * (3 + (high - low) // 10_000))
    bits = 0
    for part in parts:
        if isinstance(part, CronSchedule):
            bits |= _cron_bits(part.plan, low, high)
        else:
            bits |= _every_bits(part, low, high)
    return bits.bit_count()


def _every_bits(schedule: EverySchedule, low: int, high: int) -> int:
    width = schedule.interval // _SECOND
    first = ((schedule.anchor - EPOCH) // _SECOND - low) % width
    if first >= high - low:
        return 0
    bits = 1 << first
    while width < high - low:
        bits |= bits << width
        width *= 2
    return bits & ((1 << (high - low)) - 1)


def _cron_bits(plan: CronPlan, low: int, high: int) -> int:
    """Return the seconds in [low, high) at which the schedule fires; bit 0 is `low`."""
    bits = 0
    for number in range(low >> SHIFT, (high >> SHIFT) + 1):
        for period in plan.zone.chunk(number)[1]:
            if period.end <= low or period.start >= high:
                continue
            # Only the first time of a period can be one that the clock skipped, or follow times that it repeats.
            first = next_second(plan, max(low, period.start))
            end = min(high, period.end)
            if first is not None and first < end:
                bits |= (1 | _local_bits(plan.table, first + period.offset, end + period.offset)) << (
                    first - low
                )
    return bits


def _local_bits(table: CronTable, low: int, high: int) -> int:
    """Return the matching local times in [low, high); bit 0 is `low`."""
    times = _day_bits(*(field.mask for field in table.fields[:3]))
    bits = 0
    for day in range(low // _DAY, (high - 1) // _DAY + 1):
        if table.every_day or next_day(table, day) == day:
            distance = day * _DAY - low
            bits |= times << distance if distance > 0 else times >> -distance
    return bits & ((1 << (high - low)) - 1)


@lru_cache(maxsize=256)  # 11 kB each
def _day_bits(seconds: int, minutes: int, hours: int) -> int:
    spend(30)
    hour = sum(seconds << 60 * number for number in range(60) if minutes >> number & 1)
    return sum(hour << 3600 * number for number in range(24) if hours >> number & 1)
