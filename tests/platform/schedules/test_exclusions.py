"""`any` and `except`: schedules of several parts, without weekdays, dates and holidays, with shifted times."""

from __future__ import annotations

import random
from datetime import UTC, date, datetime, timedelta
from typing import Any
from zoneinfo import ZoneInfo

import holidays
import pytest

from tests.platform.schedules import oracle
from tocsin import schedules
from tocsin.model.catch_up import decide_catch_up
from tocsin.model.job import CatchUpPolicy
from tocsin.model.status import GapReason
from tocsin.schedules import ScheduleError, canonical, parse
from tocsin.schedules.budget import step_budget
from tocsin.schedules.holiday_calendars import calendar_code, holidays_of

BERLIN = "Europe/Berlin"
START = datetime(2026, 1, 1, tzinfo=UTC)
DAY = timedelta(days=1)
PAYROLL = {
    "any": ["0 7 25 * *", "0 7 L 12 *"],
    "timeZone": BERLIN,
    "except": {
        "weekdays": ["sat", "sun"],
        "holidays": "DE-BY",
        "dates": ["2026-12-24", "2026-12-27..2026-12-31", "2026-03-01T22:00..2026-03-02T04:00"],
        "shift": "previous",
    },
}


def _local(times: list[datetime], zone: str = BERLIN) -> list[str]:
    return [f"{time.astimezone(ZoneInfo(zone)):%a %F %H:%M}" for time in times]


def test_pay_day_is_the_last_working_day_before_the_25th() -> None:
    schedule = parse(PAYROLL)
    times = _local(schedules.preview(schedule, START, 12))
    assert times == [
        "Fri 2026-01-23 07:00", "Wed 2026-02-25 07:00", "Wed 2026-03-25 07:00", "Fri 2026-04-24 07:00",
        "Fri 2026-05-22 07:00", "Thu 2026-06-25 07:00", "Fri 2026-07-24 07:00", "Tue 2026-08-25 07:00",
        "Fri 2026-09-25 07:00", "Fri 2026-10-23 07:00", "Wed 2026-11-25 07:00", "Wed 2026-12-23 07:00",
    ]  # fmt: skip
    # 25 and 31 December both shift to the 23rd, which gives one run.
    excluded = schedules.excluded_between(schedule, datetime(2026, 12, 1, tzinfo=UTC), START + 366 * DAY, 10)
    assert [(entry.reason, entry.count) for entry in excluded] == [
        ("Christmas Day", 1), ("2026-12-27..2026-12-31", 1),
    ]  # fmt: skip
    assert {_local([entry.moved_to])[0] for entry in excluded if entry.moved_to} == {"Wed 2026-12-23 07:00"}
    assert parse(canonical(schedule)) == schedule
    assert canonical(schedule)["except"] == PAYROLL["except"]


def _naive_times(texts: list[str], exclusions: dict[str, Any], days: int) -> list[datetime]:
    """Compute the times naively: visit every day, and move each excluded time one day at a time."""
    zone, shift = ZoneInfo(BERLIN), {"previous": -DAY, "next": DAY}.get(exclusions.get("shift", ""))
    public = holidays.country_holidays("DE", subdiv="BY", years=[2025, 2026, 2027, 2028])

    def is_free(day: date) -> bool:
        return (
            f"{day:%a}".lower() in exclusions.get("weekdays", [])
            or ("holidays" in exclusions and day in public)
            or any(
                text.split("..")[0] <= day.isoformat() <= text.split("..")[-1]
                for text in exclusions.get("dates", [])
            )
        )

    times = set()
    for cron in map(oracle.parse, texts):
        for number in range(-40, days + 40):
            day = START.date() + number * DAY
            if day.month not in cron.months or not cron.day(day):
                continue
            moves = 0
            while is_free(day) and shift and moves < 31:
                day, moves = day + shift, moves + 1
            if not is_free(day):
                times |= {
                    datetime(day.year, day.month, day.day, hour, minute, tzinfo=zone).astimezone(UTC)
                    for hour in cron.hours
                    for minute in cron.minutes
                }
    return sorted(time for time in times if START < time <= START + days * DAY)


def _random_schedule(draw: random.Random) -> tuple[list[str], dict[str, Any]]:
    days = ["*", "*/3", "25", "1,15", "L", "1-7"]
    texts = [
        f"{draw.choice(['0', '30', '0,40'])} {draw.choice(['7', '9,17'])} {draw.choice(days)} * "
        f"{draw.choice(['*', '*', '1-5', '6'])}"
        for _ in range(draw.randint(1, 3))
    ]
    exclusions: dict[str, Any] = {
        "weekdays": draw.sample(["mon", "wed", "fri", "sat", "sun"], draw.randint(1, 3))
    }
    if draw.random() < 0.6:
        exclusions["holidays"] = "DE-BY"
    if draw.random() < 0.6:
        exclusions["dates"] = ["2026-04-01..2026-04-09", "2026-08-01"]
    if draw.random() < 0.7:
        exclusions["shift"] = draw.choice(["previous", "next"])
    return texts, exclusions


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(24))
def test_times_equal_those_of_plain_rules(seed: int) -> None:
    texts, exclusions = _random_schedule(random.Random(seed))
    schedule = parse({"any": texts, "timeZone": BERLIN, "except": exclusions})
    expected = _naive_times(texts, exclusions, 365)
    assert schedules.preview(schedule, START, len(expected)) == expected, (texts, exclusions)
    end = START + 365 * DAY
    assert schedules.latest_at_or_before(schedule, end, START) == (expected[-1] if expected else None)
    assert schedules.count_between(schedule, START, end, 10_000) == (len(expected), False)


@pytest.mark.slow
@pytest.mark.parametrize("mode", ["all", "latest", "none"])
@pytest.mark.parametrize("seed", range(5))
def test_after_an_outage_every_time_has_one_outcome(seed: int, mode: str) -> None:
    texts, exclusions = _random_schedule(random.Random(seed))
    schedule = parse({"any": texts, "timeZone": BERLIN, "except": exclusions})
    plain = parse({"any": texts, "timeZone": BERLIN})
    now, policy = START + 29 * DAY, CatchUpPolicy.model_validate({"mode": mode, "windowSec": 60})
    at = schedules.next_stop(schedule, START)
    runs: list[datetime] = []
    missed = excluded = 0
    while at is not None and at <= now:
        decision = decide_catch_up(schedule, policy, at, now)
        assert decision.next is None or decision.next > at
        runs += [decision.fire] if decision.fire else []
        if gap := decision.gap:
            missed += 0 if gap.reason else gap.count
            excluded += gap.count if gap.reason is GapReason.EXCLUDED else 0
            if gap.reason:
                days = {time.astimezone(ZoneInfo(BERLIN)).date() for time in (gap.first, gap.last)}
                assert len(days) == 1
        at = decision.next
    scheduled = _naive_times(texts, exclusions, 29)
    allowed = set(_naive_times(texts, {**exclusions, "shift": ""}, 29))
    count, _ = schedules.count_between(plain, START, now, 10_000)
    assert missed + len(runs) == len(scheduled)
    assert excluded == count - len(allowed)
    assert runs == {"all": scheduled, "latest": scheduled[-1:], "none": []}[mode]


def test_part_of_a_day_can_be_excluded() -> None:
    mapping = {
        "cron": "0 * * * *", "timeZone": BERLIN,
        "except": {"dates": ["2026-03-28T22:00..2026-03-29T04:00"]},
    }  # fmt: skip
    times = _local(schedules.preview(parse(mapping), datetime(2026, 3, 28, 19, 30, tzinfo=UTC), 3))
    assert times == ["Sat 2026-03-28 21:00", "Sun 2026-03-29 04:00", "Sun 2026-03-29 05:00"]
    entries = schedules.excluded_between(
        parse(mapping), datetime(2026, 3, 28, tzinfo=UTC), datetime(2026, 3, 30, tzinfo=UTC), 9
    )
    assert [entry.count for entry in entries] == [2, 3]  # the clock skips 02:00


def test_single_part_is_an_ordinary_schedule() -> None:
    assert parse({"any": ["0 7 * * *", "@daily", "0 7 * * *"]}) == parse({"any": ["0 7 * * *", "0 0 * * *"]})
    assert parse({"any": "0 7 * * *", "except": {}}) == parse("0 7 * * *")
    assert parse({"any": ["every 5m"]}) == parse("every 5m")
    assert "any" not in canonical(parse({"cron": "0 7 * * *", "except": {"weekdays": "sat"}}))


REFUSED = [
    ({"except": {"holidays": "BAV"}}, "there is no holiday calendar BAV", "write"),
    ({"except": {"holidays": "NW"}}, "there is no holiday calendar NW", "write DE-NW or CH-NW"),
    ({"except": {"holidays": "de_by"}}, "there is no holiday calendar de_by", "write DE-BY"),
    ({"except": {"holidays": "MAR"}}, "there is no holiday calendar MAR", "MA"),
    ({"except": {"holidays": ["US", "BANK"]}}, "there is no holiday calendar BANK", "write"),
    ({"except": {"holidays": "SUN"}}, "there is no holiday calendar SUN", "write"),
    ({"except": {"holidays": [49]}}, "a list is not allowed", "a list of codes"),
    ({"except": {"holidays": ["US"] * 11}}, "has 11 calendars, and 10 are allowed", "`dates`"),
    ({"except": {"dates": ["02-30"]}}, "`02-30` is not a date", "`12-24` for every year"),
    ({"except": {"holidays": "DE-XX"}}, "there is no holiday calendar DE-XX", "a region of it: DE-BB"),
    ({"except": {"weekdays": "mon,tue,wed,thu,fri,sat,sun"}}, "except leaves no time to run", "fewer days"),
    ({"except": {"weekdays": ["mondays"]}}, "`mondays` is not a weekday", "write mon, tue"),
    ({"except": {"dates": ["2026-02-30"]}}, "`2026-02-30` is not a date", "write `2026-12-24`"),
    ({"except": {"dates": ["2026-12-31..2026-12-27"]}}, "ends before", "write `2026-12-27..2026-12-31`"),
    ({"except": {"days": ["sat"]}}, "`days` is not a field of `except`", "weekdays, holidays, dates, shift"),
    ({"except": {"weekdays": "sat", "shift": "back"}}, "`back` is not one", "write `previous` or `next`"),
    ({"except": ["sat"]}, "a list is not allowed here", "write an object"),
    ({"cron": "* * * * *", "except": {"weekdays": "sat", "shift": "next"}}, "at most 50", "remove `shift`"),
    ({"cron": None, "every": "1h", "except": {"weekdays": "sat", "shift": "next"}}, "at most 50", "remove"),
    ({"cron": None, "at": "2030-01-01T00:00:00Z", "except": {"weekdays": "sat"}}, "does not apply", "remove"),
    ({"any": ["0 7 * * *"]}, "`cron` and `any` set", "exactly one"),
    ({"cron": None, "any": ["at 2030-01-01T00:00:00Z"]}, "is a single time", "a job of its own"),
    ({"cron": None, "any": [f"{n} 7 * * *" for n in range(21)]}, "there are 21 schedules", "combine them"),
    ({"cron": "RRULE:FREQ=DAILY"}, "iCalendar are not supported", "write a cron expression"),
    ({"except": {"weekdays": ["sat-"]}}, "is not a weekday", "such as `sat-sun`"),
    ({"rrule": "FREQ=DAILY"}, "RRULE is not supported", "write cron expressions as `any`"),
    ({"cron": None, "any": []}, "`any` is empty", "cron expressions"),
]


@pytest.mark.slow
@pytest.mark.parametrize(("mapping", "detail", "fix"), REFUSED, ids=[row[1][:30] for row in REFUSED])
def test_refusals_name_the_reason(mapping: dict[str, Any], detail: str, fix: str) -> None:
    with pytest.raises(ScheduleError) as caught:
        parse({"cron": "0 7 * * *"} | mapping)
    assert detail in caught.value.detail
    assert fix in caught.value.fix


def test_names_of_holidays_do_not_depend_on_the_locale(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("LANGUAGE", "de")
    assert "Christmas Day" in holidays_of.__wrapped__("DE", 2026).values()


def _daily(**exclusions: Any) -> schedules.Schedule:
    return parse({"cron": "0 7 * * *", "except": exclusions})


def _excluded_days(schedule: schedules.Schedule, year: int) -> list[str]:
    start = datetime(year, 1, 1, tzinfo=UTC)
    entries = schedules.excluded_between(schedule, start, start.replace(year=year + 1), 400)
    return [f"{entry.first:%m-%d}" for entry in entries]


def test_values_are_accepted_as_people_type_them() -> None:
    typed = _daily(weekdays=["Wednesday", "sat-sun", "Sun..Mon"], holidays="de-by, us", dates="12-24..12-24")
    assert canonical(typed)["except"] == {
        "weekdays": ["mon", "wed", "sat", "sun"], "holidays": ["DE-BY", "US"], "dates": ["12-24"],
    }  # fmt: skip
    assert canonical(_daily(holidays=["de", "DE"]))["except"] == {"holidays": "DE"}
    assert parse(canonical(typed)) == typed


def test_holidays_of_all_calendars_are_excluded() -> None:
    days = _excluded_days(_daily(holidays=["US", "GB-ENG"]), 2026)
    assert days == sorted({f"{day:%m-%d}" for code in ("US", "GB-ENG") for day in holidays_of(code, 2026)})
    assert {"04-06", "11-26"} < set(days)  # Easter Monday and Thanksgiving


def test_yearly_dates_apply_in_every_year() -> None:
    schedule = _daily(dates=["12-30..01-02", "02-29", "05-31..06-01"])
    assert _excluded_days(schedule, 2027) == ["01-01", "01-02", "05-31", "06-01", "12-30", "12-31"]
    assert _excluded_days(schedule, 2028) == ["01-01", "01-02", "02-29", "05-31", "06-01", "12-30", "12-31"]
    assert schedules.next_after(_daily(dates="01-01..12-31", shift="next"), START) is None


def test_random_exclusions_are_parsed_or_refused() -> None:
    draw = random.Random(1)
    pieces = ["12", "02", "29", "2026", "-", "..", ",", " ", "sat", "Sunday", "de", "BY", "T22:00", "ß"]
    for _ in range(2000):
        key, text = draw.choice(["weekdays", "dates"]), "".join(draw.choices(pieces, k=draw.randint(0, 5)))
        try:
            schedule = _daily(**{key if draw.random() < 0.98 else "holidays": text})
        except ScheduleError:
            continue
        assert parse(canonical(schedule)) == schedule


def test_times_within_31_days_of_the_end_of_a_longer_closure_are_shifted() -> None:
    schedule = parse({"cron": "0 7 20 * *", "except": {"dates": "2026-01-10..2026-02-12", "shift": "next"}})
    assert schedules.next_after(schedule, START) == datetime(2026, 2, 13, 7, tzinfo=UTC)


def test_time_that_the_clock_skips_on_a_closed_day_is_still_shifted() -> None:
    exclusions = {"weekdays": "sat-sun", "shift": "next"}
    schedule = parse({"cron": "30 2 28 3 *", "timeZone": BERLIN, "gap": "skip", "except": exclusions})
    assert _local(schedules.preview(schedule, START, 1)) == ["Mon 2026-03-30 02:30"]


@pytest.mark.parametrize("shift", [None, "next", "previous"])
def test_exclusions_are_evaluated_at_the_ends_of_the_calendar(shift: str | None) -> None:
    schedule = _daily(weekdays="sat-sun", dates="9998-12-20..9999-12-31", shift=shift)
    assert schedules.next_after(schedule, datetime.min.replace(tzinfo=UTC)) == datetime(
        2, 1, 1, 7, tzinfo=UTC
    )
    assert schedules.next_after(schedule, datetime.max.replace(tzinfo=UTC)) is None
    assert 0 < len(schedules.preview(schedule, datetime(9998, 12, 1, tzinfo=UTC), 100)) < 20


@pytest.mark.parametrize("shift", ["next", "previous"])
@pytest.mark.parametrize("days", [3, 30])
def test_steps_of_a_shift_grow_with_the_closed_days(shift: str, days: int) -> None:
    closed = {"dates": f"2026-01-02..2026-01-{days + 1:02}", "shift": shift}
    schedule = parse({"cron": "0,30 0-23 * * *", "except": closed})
    with step_budget(1000 + 150 * days):
        assert len(schedules.preview(schedule, START, 60)) == 60


@pytest.mark.parametrize("seed", range(30))
def test_count_equals_the_number_of_visited_times(seed: int) -> None:
    draw = random.Random(seed)
    zone, day = draw.choice([
        (BERLIN, "2026-03-28"), (BERLIN, "2026-10-24"), ("Australia/Lord_Howe", "2026-10-02"),
        ("Pacific/Apia", "2011-12-29"), ("America/Havana", "2026-10-31"),
    ])  # fmt: skip
    texts = [
        "*/20 * * * *",
        "0,40 1-3 * * *",
        "15,45 10 2 * * *",
        "0 0 * * 0",
        "every 50m",
        "every 3600500ms",
    ]
    after = datetime.fromisoformat(f"{day}T00:00Z") + timedelta(seconds=draw.randrange(86400))
    upto = after + timedelta(seconds=draw.randrange(3 * 86400))
    schedule = parse({
        "any": draw.sample(texts, draw.randint(1, 3)), "timeZone": zone, "end": after + 2 * DAY,
        "except": draw.choice([None, {"weekdays": "mon"}, {"dates": f"{day}T20:00..{day}T23:00"}]),
        **draw.choice([{}, {"gap": "skip", "fold": "both"}]),
    })  # fmt: skip
    expected = sum(time <= upto for time in schedules.preview(schedule, after, 400))
    assert schedules.count_between(schedule, after, upto, 1000) == (expected, False)
    assert schedules.count_between(schedule, after, upto, 3) == (min(expected, 3), expected > 3)


@pytest.mark.filterwarnings("ignore:This subdivision is deprecated")
@pytest.mark.parametrize("code", ["FR-Alsace-Moselle", "NZ-New Plymouth", "IN-OR"])
def test_former_codes_of_regions_are_accepted(code: str) -> None:
    assert calendar_code(code.lower()) == code
