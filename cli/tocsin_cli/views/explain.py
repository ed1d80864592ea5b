"""Explanation of a schedule: a description, the next times in its zone and in UTC, and the effects of clock changes.

Times affected by a clock change have a note: the first time after a skipped hour, and times in a repeated hour. Clock
changes within the period are also listed below the table, because a skipped time (`gap: skip`) has no row.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from datetime import datetime, timedelta
from itertools import pairwise

from tocsin.clock import EPOCH
from tocsin.schedules import ExcludedTimes
from tocsin.schedules.zones import SHIFT, Period, Zone, zone_named
from tocsin_cli.views.tables import format_table
from tocsin_cli.views.times import distance, exact_wall, zone_of

_SECOND = timedelta(seconds=1)
_MAX_CHANGES = 6
_MAX_EXCLUDED_DAYS = 20  # days
_MAX_CHUNKS = 8  # about 32 years; for rarer schedules the list of changes is truncated


def explanation(
    description: str, times: Sequence[datetime], zone: str, since: datetime, *, has_start: bool = True
) -> str:
    """Return the whole text. Relative times count from `since`, which is `--from` if `has_start`, otherwise now."""
    if not times:
        return f"{description}\nno more runs"
    info = zone_of(zone)
    header = ["DAY", zone.upper(), "UTC", "AFTER --from" if has_start else "WHEN", "NOTE"]
    rows = [
        [
            when.astimezone(info).strftime("%a"),
            exact_wall(when, info),
            exact_wall(when, zone_of("UTC")),
            distance(when, since),
            remark(when, zone_named(zone)),
        ]
        for when in times
    ]
    if zone == "UTC":
        header, *rows = [row[:1] + row[2:] for row in (header, *rows)]
    lines = [description, "", format_table(header, rows)]
    if changes := list(clock_changes(zone_named(zone), min(since, times[0]), times[-1])):
        lines += ["", "Clock changes in this period:", *(f"  {change}" for change in changes)]
    return "\n".join(lines)


def excluded_lines(excluded: Sequence[ExcludedTimes], zone: str) -> Iterator[str]:
    """Yield a line for each day with excluded times: the time or their number, the reason, and the new time."""
    info = zone_of(zone)
    for entry in excluded[:_MAX_EXCLUDED_DAYS]:
        time = entry.first.astimezone(info)
        what = f"{time:%H:%M}" if entry.count == 1 else f"{entry.count}{'+' if entry.at_least else ''} times"
        moved = entry.moved_to and f", moved to {entry.moved_to.astimezone(info):%a %Y-%m-%d %H:%M}"
        yield f"  {time:%a %Y-%m-%d} {what}: {entry.reason}{moved or ''}"
    if len(excluded) > _MAX_EXCLUDED_DAYS:
        yield f"  and {len(excluded) - _MAX_EXCLUDED_DAYS} more days"


def remark(when: datetime, zone: Zone) -> str:
    """Return the effect of a clock change on this time; empty if there is none."""
    second = (when - EPOCH) // _SECOND
    periods = _periods(zone, second, second + 1)
    period = periods[0]
    before = _period_before(zone, period)
    if second == period.start and before and before.offset < period.offset:
        begin = _clock(period.start + before.offset)
        end = _clock(period.start + period.offset)
        return f"first moment after the gap {begin}-{end}"
    if second + period.offset < period.high:
        return f"repeated hour, second time: the clock was set back at {_clock(period.high)}"
    after = _periods(zone, period.end, period.end + 1)[0]
    if after.offset < period.offset and second + period.offset >= period.end + after.offset:
        return (
            f"repeated hour, first time: the clock will be set back at {_clock(period.end + period.offset)}"
        )
    return ""


def clock_changes(zone: Zone, start: datetime, end: datetime) -> Iterator[str]:
    """Yield the first clock changes from `start` to `end`."""
    low = (start - EPOCH) // _SECOND
    high = (end - EPOCH) // _SECOND + 1
    periods = _periods(zone, low, high)
    count = 0
    for before, after in pairwise(periods):
        if before.offset == after.offset or not low < after.start < high:
            continue
        if count == _MAX_CHANGES:
            yield "…"
            return
        count += 1
        info = zone_of(zone.name)
        last = EPOCH + timedelta(seconds=after.start - 1)
        first = EPOCH + timedelta(seconds=after.start)
        name = last.astimezone(info).strftime("%Z")
        day = (EPOCH + timedelta(seconds=after.start + before.offset)).strftime("%Y-%m-%d")
        local_time = first.astimezone(info)
        new_date = "" if f"{local_time:%Y-%m-%d}" == day else f"{local_time:%Y-%m-%d} "
        yield f"{day} {_clock(after.start + before.offset)} {name} becomes {new_date}{local_time:%H:%M %Z}"


def _periods(zone: Zone, low: int, high: int) -> list[Period]:
    """Return the periods of constant UTC offset that overlap [low, high)."""
    chunks = range(low >> SHIFT, min((high >> SHIFT) + 1, (low >> SHIFT) + _MAX_CHUNKS))
    return [
        period
        for number in chunks
        for period in zone.chunk(number)[1]
        if period.start < high and low < period.end
    ]


def _period_before(zone: Zone, period: Period) -> Period | None:
    periods = _periods(zone, period.start - 1, period.start)
    return periods[0] if periods else None


def _clock(local_second: int) -> str:
    return f"{local_second // 3600 % 24:02}:{local_second // 60 % 60:02}"
