"""croniter as an independent oracle for cron expressions, and the differences that the manual lists."""

from __future__ import annotations

import re
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from zoneinfo import ZoneInfo

import pytest
import yaml
from croniter import CroniterBadDateError, croniter
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.support.paths import ROOT
from tocsin.schedules import ScheduleError, count_between, latest_at_or_before, parse, preview

MICROSECOND = timedelta(microseconds=1)
MONTHS = ("jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec")
WEEKDAYS = ("sun", "mon", "tue", "wed", "thu", "fri", "sat", "7")
SECTION = (
    (ROOT / "docs/reference/schedules.md").read_text().partition("### From croniter")[2].partition("\n## ")[0]
)
# An expression of croniter, and the schedule with the same times.
DIFFERENCES = re.findall(r"^\| `([^`]+)` \|.*\| `([^`]+)` \|$", SECTION, re.MULTILINE)
REJECTED = [
    ("0 22-5 * * *", "0 22-23,0-5 * * *"),
    ("5/15 * * * *", "5-59/15 * * * *"),
    ("0 0 * * L5", "0 0 * * 5L"),
    ("0 0 W15 * *", "0 0 15W * *"),
    ("0 0 25-L * *", "0 0 25-31 * *"),
    ("0 0 * * 1-2#1", "0 0 * * 1#1,2#1"),
    ("0 0 ? * 1", "0 0 * * 1"),
]


@st.composite
def parts(draw, low, high, names):
    """Draw a value, a range or a range with a step."""
    first, last = sorted(draw(st.tuples(st.integers(low, high), st.integers(low, high))))
    start, end = (names[first - low], names[last - low]) if names and draw(st.booleans()) else (first, last)
    if first == last or draw(st.booleans()):
        return str(start)
    return f"{start}-{end}" + (f"/{draw(st.integers(1, last - first))}" if draw(st.booleans()) else "")


def lists(low, high, names=()):
    return st.lists(parts(low, high, names), min_size=1, max_size=3).map(",".join)


def fields(low, high, names=()):
    return st.just("*") | st.integers(2, high - low).map("*/{}".format) | lists(low, high, names)


STAR = st.just("*")
DAYS = st.one_of(
    st.tuples(fields(1, 31) | st.just("L") | st.integers(1, 28).map("{}W".format), STAR),
    st.tuples(STAR, fields(0, 6) | lists(0, 7, WEEKDAYS)),
    st.tuples(STAR, st.builds("{}#{}".format, st.integers(0, 6), st.integers(1, 5))),
    st.tuples(STAR, st.integers(0, 6).map("{}L".format)),
    st.tuples(lists(1, 28) | st.just("L"), lists(0, 7, WEEKDAYS)),
)


@pytest.mark.slow
@settings(max_examples=300)
@given(
    seconds=st.just("") | st.integers(2, 59).map("*/{}".format),
    time=st.tuples(fields(0, 59), fields(0, 23)),
    days=DAYS,
    month=fields(1, 12, MONTHS),
    needs_both_days=st.booleans(),
    zone=st.sampled_from(["UTC", "Asia/Kathmandu", "Pacific/Honolulu"]),  # without clock changes
    timestamp=st.integers(1_700_000_000, 4_200_000_000),
)
def test_times_equal_those_of_croniter(seconds, time, days, month, needs_both_days, zone, timestamp) -> None:
    expression = " ".join([seconds, *time, days[0], month, days[1]]).strip()
    start = datetime.fromtimestamp(timestamp, ZoneInfo(zone))
    oracle = croniter(
        re.sub(r"(\d)L", r"L\1", expression), start, day_or=not needs_both_days, second_at_beginning=True
    )
    document = {"cron": expression, "timeZone": zone} | ({"dayMatch": "all"} if needs_both_days else {})
    try:
        expected = [oracle.get_next(datetime) for _ in range(5)]
    except CroniterBadDateError:
        with pytest.raises(ScheduleError, match="never"):
            parse(document)
        return
    schedule = parse(document)
    assert preview(schedule, start + MICROSECOND, 5) == expected
    assert count_between(schedule, start, expected[-1], 100) == (5, False)
    assert latest_at_or_before(schedule, expected[-1] - MICROSECOND, start) == expected[-2]


def times_of_croniter(expression: str, start: datetime, count: int) -> list[datetime]:
    oracle = croniter(expression, start)
    return [oracle.get_next(datetime).astimezone(UTC) for _ in range(count)]


def test_listed_differences_exist_and_their_replacements_agree() -> None:
    start = datetime(2026, 1, 1, 0, 0, 0, 1, UTC)
    assert len(DIFFERENCES) == 6
    for expression, replacement in DIFFERENCES + REJECTED:
        expected = times_of_croniter(expression, start, 20)
        assert preview(parse(yaml.safe_load(replacement)), start, 20) == expected, expression
        with suppress(ScheduleError):
            assert preview(parse(expression), start, 20) != expected, expression


@pytest.mark.parametrize(
    ("expression", "day", "replacement"),
    [
        ("30 1 * * *", "2026-11-01", {"fold": "both"}),
        ("30 */2 * * *", "2026-03-08", {"cron": "30 0-23/2 * * *"}),
    ],
)
def test_croniter_has_a_further_run_at_a_clock_change(expression, day, replacement) -> None:
    document = {"cron": expression, "timeZone": "America/New_York"}
    start = datetime.fromisoformat(day).replace(tzinfo=ZoneInfo(document["timeZone"]))
    first, further, last = times_of_croniter(expression, start, 3)
    assert preview(parse(document), start, 2) == [first, last]
    assert preview(parse(document | replacement), start, 3) == [first, further, last]
