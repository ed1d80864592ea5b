"""Valid but misleading schedules get a warning with the likely intent; other schedules get none."""

from __future__ import annotations

import re
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest
import yaml

from tests.platform.schedules.oracle import fires
from tests.platform.schedules.recorded import expression_rows, typed
from tocsin.schedules import ScheduleError, next_after, parse, preview
from tocsin.schedules.advice import CODES, warnings_for
from tocsin.schedules.keys import as_mapping

NOW = datetime(2026, 12, 9, tzinfo=UTC)
BERLIN = "Europe/Berlin"

# schedule, code, part of the detail, the fix's first suggestion
WARNED: list[tuple[Any, str, str, str | None]] = [
    ("0 4 8-14 * MON", "either_day", "day of month OR day of week: a day that matches either is enough, about 10 days", "0 4 * * MON#2"),
    ("0 9 1-7 * 1", "either_day", "about 10 days a month", "0 9 * * MON#1"),
    ("0 4 25-31 * FRI", "either_day", "about 10 days", "0 4 * * FRIL"),
    ("0 0 13 * 5", "either_day", "about 5 days a month", "dayMatch: all"),
    ("0 0 1-31 * MON", "either_day", "`1-31` matches every day, so `1` has no effect", "0 0 * * 1"),
    ("0 0 13 * 0-6", "either_day", "`0-6` matches every day, so `13` has no effect", "0 0 13 * *"),
    ("5 4 */100,1-7 * MON", "nth_weekday", "`MON#1` means the same", "5 4 * * MON#1"),
    ({"cron": "0 9 15-21 * tue", "dayMatch": "all"}, "nth_weekday", "`TUE#3` means the same", "0 9 * * TUE#3"),
    ({"cron": "30 2 * * *", "timeZone": BERLIN}, "clock_change",
     "02:30 does not exist on 28 March 2027 (daylight saving), so that run starts at 03:00; "
     "02:30 occurs twice on 31 October 2027, and the job runs only the first time",
     "30 3 * * *"),
    ({"cron": "30 1 * * *", "timeZone": "America/New_York"}, "clock_change", "01:30 occurs twice on 7 November 2027", "30 0 * * *"),
    ({"cron": "15 2 * * *", "timeZone": "Australia/Lord_Howe"}, "clock_change",
     "02:15 does not exist on 3 October 2027 (daylight saving), so that run starts at 02:30", "15 3 * * *"),
    ({"cron": "30 2 * * SUN", "timeZone": BERLIN, "gap": "skip"}, "clock_change", "twice on 31 October 2027", "30 3 * * 0"),
    ({"cron": "*/30 2 * * *", "timeZone": "America/New_York"}, "clock_change", "job does not run then", "*/30 3 * * *"),
    ({"cron": "0 1,2 * * *", "timeZone": BERLIN}, "clock_change", "02:00 does not exist on 28 March 2027", None),
    ("*/7 * * * *", "uneven_step", "ends at 56 and starts again at 0: 4 minutes at the wrap", "*/6 * * * *"),
    ("*/7 9-17 * * 1-5", "uneven_step", "4 minutes at the wrap", "*/6 9-17 * * 1-5"),
    ("*/40 * * * *", "uneven_step", "20 minutes at the wrap", "*/30 * * * *"),
    ("0 */5 * * *", "uneven_step", "4 hours at the wrap", "0 */4 * * *"),
    ("30 */9 * * *", "uneven_step", "6 hours at the wrap", "30 */8 * * *"),
    ("*/7 * * * * *", "uneven_step", "4 seconds at the wrap", "*/6 * * * * *"),
    ("0 0 */2 * *", "uneven_step", "1 day or more when a month ends", "every: 48h"),
    ({"cron": "0 0 */2 * *", "timeZone": BERLIN}, "uneven_step", "1 day or more when a month ends", "0 0 1-31/2 * *"),
    ("0 0 29-31 * FRI", "either_day", "day of month OR", "0 0 * * FRI#5"),
    ("0 0 13 * MON#5", "either_day", "day of month OR", None),
    ("0 0 1 */5 *", "uneven_step", "2 months at the wrap", "0 0 1 */4 *"),
    ("0 0 * * */2", "uneven_step", "1 weekday at the wrap", "0 0 * * 1-5/2"),
    ("0 0 31 * *", "not_every_month", "never in February, April, June, September and November", "0 0 L * *"),
    ("0 0 30 * *", "not_every_month", "never in February", "0 0 L * *"),
    ("0 0 29 * *", "not_every_month", "in February only in leap years", "0 0 L * *"),
    ("0 0 * * 1#5", "not_every_month", "only four or five months a year", "0 0 * * MONL"),
    ("0 0 29 2 *", "leap_day", "every four years, next on 2028-02-29", "0 0 L 2 *"),
    ("every 7m", "drift", "the times differ from day to day", "every: 6m"),
    ("every 7s", "drift", "the times differ from day to day", "every: 6s"),
    ("every 5h", "drift", "the times differ from day to day", "every: 4h"),
    ("every 36h", "drift", "the times differ from day to day", "every: 24h"),
    ({"every": "24h", "timeZone": BERLIN}, "drift", "at 01:00 in Europe/Berlin, but at another hour from 2027-03-28 on", "0 1 * * *"),
    ("* 5 * * *", "every_minute", "every minute of the hour 05, 60 times", "0 5 * * *"),
    ("* 5,17 * * *", "every_minute", "60 times each", "0 5,17 * * *"),
    ("* */2 * * *", "every_minute", "60 times each", "0 */2 * * *"),
    ("* * 1 * *", "every_minute", "1440 times", "0 0 1 * *"),
    ("*/5 * * * * 0", "every_minute", "17280 times (seconds are the first of six fields)", "0 0 0 * * 0"),
    ("30 * 5 * * *", "every_minute", "the hour 05, 60 times", "30 0 5 * * *"),
    ("at 2029-01-01T00:00:00Z", "far_away", "in 2.1 years", None),
    ({"cron": "0 0 1 1 *", "start": "2029-06-01T00:00:00Z"}, "far_away", "2030-01-01T00:00:00Z, in 3.1 years", None),
]  # fmt: skip


@pytest.mark.parametrize(("text", "code", "detail", "meant"), WARNED, ids=[str(row[0]) for row in WARNED])
def test_misleading_schedule_gets_a_warning_with_the_likely_intent(
    text: Any, code: str, detail: str, meant: str | None
) -> None:
    (warning,) = warnings_for(parse(text), NOW)
    assert warning.code == code
    assert detail in warning.detail
    offered = re.match(r"(?:write|add) `([^`]+)`", warning.fix)
    assert (offered[1] if offered else None) == meant
    assert warning.field in ("cron", "every", "at")


DAYS = ["1-7", "8-14", "1-6", "29-31", "29", "31", "13", "L", "*/2", "*/100,1-7", "1,15"]
WEEKDAYS = ["1", "1-5", "MON#2", "MON#5", "FRIL", "1,3#2", "*/2", "*"]
MINUTES = ["*", "0", "*/7", "*/25", "*/30"]
HOURS = ["1", "2", "1,2", "*/5", "*/7", "*", "*/13"]
SPANS = ["7m", "18h", "36h", "23h", "11s", "24h", "168h", "1500ms"]
LOOKED_AT = [
    *(row[0] if isinstance(row[0], dict) else as_mapping(row[0]) for row in WARNED),
    *({"cron": f"0 9 {day} {month} {weekday}"} for day in DAYS for month in ("*", "2", "*/5") for weekday in WEEKDAYS),
    *({"cron": f"{minute} {hour} * * *"} for minute in MINUTES for hour in HOURS),
    *({"every": span} for span in SPANS),
]  # fmt: skip


def offers(schedule: dict[str, Any], fix: str) -> Iterator[dict[str, Any]]:
    """Apply each of the fix's suggestions to its field of the schedule."""
    if "choose `gap`" in fix or "choose `fold`" in fix:
        yield schedule | {"gap": "next_valid", "fold": "first"}
    for text, both in re.findall(r"`([^`]+)`( with `dayMatch: all`)?", fix):
        more = {"dayMatch": "all"} if both else {}
        if text.startswith(("every:", "dayMatch:")):
            more |= yaml.safe_load(text)
        elif len(text.split()) >= 5:
            more |= {"cron": text}
        else:
            continue
        other = {"every"} if "cron" in more else {"cron", "dayMatch"} if "every" in more else set()
        yield {key: value for key, value in schedule.items() if key not in other} | more


@pytest.mark.slow
@pytest.mark.parametrize("zone", ["UTC", BERLIN])
def test_suggestion_does_not_cause_the_same_warning(zone: str) -> None:
    """Every fix of every warning is typed in: it is accepted, and there is one warning of that kind less."""
    typed_in = 0
    for written in LOOKED_AT:
        schedule = {"timeZone": zone} | written
        try:
            before = warnings_for(parse(schedule), NOW)
        except ScheduleError:
            continue
        codes = [warning.code for warning in before]
        for warning in before:
            for offered in offers(schedule, warning.fix):
                after = [again.code for again in warnings_for(parse(offered), NOW)]
                assert after.count(warning.code) < codes.count(warning.code), (schedule, warning.fix, offered)
                assert "drift" not in after, (schedule, warning.fix, offered)
                typed_in += 1
    assert typed_in > 300


@pytest.mark.parametrize(
    "text",
    [
        "* * * * *", "*/15 * * * *", "0 */6 * * *", "@daily", "@hourly", "30 2 * * *", "0 0 L * *", "0 0 1,15 * *",
        "* 9-17 * * 1-5", "*/7 9 * * *", "0 9 * * 1-5", "0 0 28 * *", "every 15m", "every 24h", "every 1h30m", "every 48h",
        "0 0 1 1 *", "29 2 * * *", "0 4 * * MON#2", "0 0 * * FRIL", "*/1 5 * * *", "at 2027-01-01T00:00:00Z",
        {"cron": "30 4 * * *", "timeZone": BERLIN}, {"cron": "*/5 * * * *", "timeZone": BERLIN},
        {"cron": "30 2 * * 1-5", "timeZone": BERLIN}, {"cron": "30 2 * * *", "timeZone": "Asia/Tokyo"},
        {"cron": "30 2 * * *", "timeZone": BERLIN, "gap": "skip", "fold": "both"},
        {"cron": "*/5 1-5 * * *", "timeZone": BERLIN},
        {"cron": "30 2 * * *", "timeZone": BERLIN, "gap": "next_valid", "fold": "first"},
    ],
    ids=str,
)  # fmt: skip
def test_clear_schedules_have_no_warnings(text: Any) -> None:
    assert warnings_for(parse(text), NOW) == []


def test_clock_changes_it_names_are_those_of_the_oracle() -> None:
    """For a skipped or repeated time, the oracle's day lacks that local time or has an offset change."""
    schedule = parse({"cron": "30 2 * * *", "timeZone": BERLIN})
    (warning,) = warnings_for(schedule, NOW)
    dates = re.findall(r"on (\d+ \w+ \d{4})", warning.detail)
    days = [f"{datetime.strptime(f'{text} Z', '%d %B %Y %z'):%Y-%m-%d}" for text in dates]
    assert days == ["2027-03-28", "2027-10-31"]
    for day in days[:1]:
        start = datetime.fromisoformat(f"{day}T00:00:00+00:00") - timedelta(hours=2)
        (only,) = fires("30 2 * * *", BERLIN, start, start + timedelta(hours=24))
        assert f"{only:%H:%M}" == "01:00", "03:00 there: right after the gap"


@pytest.mark.slow
def test_every_collected_schedule_can_be_looked_at() -> None:
    for row in expression_rows():
        try:
            schedule = parse({"cron": row["expression"], "timeZone": row["timezone_or_empty"] or BERLIN})
        except ScheduleError:
            continue
        for warning in warnings_for(schedule, NOW):
            assert warning.detail
            assert warning.fix.split()[0] in ("write", "add", "check")
            if offered := re.match(r"write `([^`]+)`", warning.fix):
                assert preview(typed(offered[1]), NOW, 3)


def test_far_away_begins_a_year_from_now() -> None:
    schedule = parse("at 2027-12-11T00:00:00Z")
    assert next_after(schedule, NOW) is not None
    assert [w.code for w in warnings_for(schedule, NOW)] == ["far_away"]
    assert warnings_for(schedule, NOW + timedelta(days=2)) == []


@pytest.mark.parametrize("now", [datetime(1, 1, 1, tzinfo=UTC), datetime(9999, 12, 31, 23, 59, tzinfo=UTC)])
@pytest.mark.parametrize("text", [row[0] for row in WARNED], ids=str)
def test_edges_of_the_calendar_are_looked_at_too(text: Any, now: datetime) -> None:
    warnings_for(parse(text), now)


def test_every_kind_has_its_case() -> None:
    assert {code for _, code, _, _ in WARNED} | {"holidays_regional", "holidays_years"} == set(CODES)


@pytest.mark.parametrize(
    ("code", "year", "warnings"),
    [
        ("GB", 2026, ["holidays_regional"]), ("UK", 2026, ["holidays_regional"]), ("GB-ENG", 2026, []),
        ("DE", 2098, []), ("DE", 2101, ["holidays_years"]), ("DE", 1980, ["holidays_years"]),
        ("IN", 2033, []), ("IN-MH", 2035, ["holidays_years"]), ("XLON", 2026, []),
    ],
)  # fmt: skip
def test_calendar_that_lacks_holidays_has_a_warning(code: str, year: int, warnings: list[str]) -> None:
    schedule = parse({"cron": "0 9 * * *", "except": {"holidays": code}})
    assert [item.code for item in warnings_for(schedule, datetime(year, 3, 1, tzinfo=UTC))] == warnings
