"""Every collected expression is accepted or rejected as its row specifies, and errors are helpful."""

from __future__ import annotations

import re
from datetime import UTC, datetime
from zoneinfo import ZoneInfo

import pytest

from tests.platform.schedules.recorded import expression_rows, typed
from tocsin.schedules import CronSchedule, ScheduleError, canonical, describe, parse, preview

ROWS = expression_rows()
# Rows of other dialects that are also valid in this one; the rest are rejected.
IN_OUR_DIALECT = {
    "@every 10m",
    "@every 10s",
    "@every 1h30m",
    "@every 1h30m10s",
    "@every 1m",
    "@every 60s",
    "0 9 * * 1#1",
    "0 0 3 * * *",
    "0 0 18 * * MON-FRI",
    "0 0 0 29 2 MON#1",
}
FIELDS = {"cron", "second", "minute", "hour", "dayOfMonth", "month", "dayOfWeek"}


def _accepted(row: dict[str, str]) -> bool:
    return row["valid"] == "yes" or row["expression"] in IN_OUR_DIALECT


@pytest.mark.slow
@pytest.mark.parametrize("row", [row for row in ROWS if _accepted(row)], ids=lambda row: row["expression"])
def test_good_row_is_accepted(row: dict[str, str]) -> None:
    zone = row["timezone_or_empty"] or "UTC"
    every = row["expression"].startswith("@every")
    schedule = parse(row["expression"] if every else {"cron": row["expression"], "timeZone": zone})
    assert parse(canonical(schedule)) == schedule
    assert describe(schedule)


@pytest.mark.parametrize(
    "row", [row for row in ROWS if not _accepted(row)], ids=lambda row: row["expression"]
)
def test_invalid_rows_are_rejected_with_a_field_and_a_fix(row: dict[str, str]) -> None:
    with pytest.raises(ScheduleError) as caught:
        parse(row["expression"])
    error = caught.value
    assert error.field in FIELDS
    assert re.fullmatch(r"cron_[a-z_]+", error.code)
    assert error.detail
    assert error.fix


def test_no_row_was_lost() -> None:
    kinds = [row["valid"] for row in ROWS]
    assert {kind: kinds.count(kind) for kind in set(kinds)} == {"yes": 393, "dialect": 182, "no": 39}
    assert {row["expression"] for row in ROWS if row["valid"] == "dialect"} >= IN_OUR_DIALECT


# expression, code, field, a part of the fix
REFUSED = [
    ("*/60 * * * *", "cron_step", "minute", "write `0 * * * *` if that is intended, or `every: 60m`"),
    ("0 */24 * * *", "cron_step", "hour", "write `0 0 * * *` if that is intended, or `every: 24h`"),
    ("0 0 */31 * *", "cron_step", "dayOfMonth", "write `0 0 1 * *`"),
    ("0 0 * */12 *", "cron_step", "month", "write `0 0 * 1 *`"),
    ("0 0 * * */7", "cron_step", "dayOfWeek", "write `0 0 * * 0`"),
    ("0 9-10/5 * * *", "cron_step", "hour", "write `0 9 * * *`"),
    ("0 9 8 * */0", "cron_step", "dayOfWeek", "1 or more"),
    ("0 23/6 * * *", "cron_step", "hour", "write `0 23 * * *`"),
    ("5/15 * * * *", "cron_step", "minute", "write `5-59/15 * * * *`"),
    ("0 0 * * tue/2", "cron_step", "dayOfWeek", "write `0 0 * * 2-6/2`"),
    ("0 22-5 * * *", "cron_reversed", "hour", "write `0 22-23,0-5 * * *`"),
    ("0 23-5 * * *", "cron_reversed", "hour", "write `0 23,0-5 * * *`"),
    ("* 17-2/3 * * *", "cron_reversed", "hour", "write `* 17,20,23,2 * * *`"),
    ("0 0 * * mon-sun", "cron_reversed", "dayOfWeek", "write `0 0 * * 1-7`: 7 is Sunday, too"),
    ("0 0 * * fri-mon", "cron_reversed", "dayOfWeek", "write `0 0 * * 5-6,0-1`"),
    ("0 0 * * 7-1", "cron_reversed", "dayOfWeek", "write `0 0 * * 0,1`"),
    ("0 0 * nov-feb *", "cron_reversed", "month", "write `0 0 * 11-12,1-2 *`"),
    ("0 24 * * *", "cron_field_range", "hour", "write `0 0 * * *`: 0 is midnight"),
    ("60 * * * *", "cron_field_range", "minute", "0 to 59"),
    ("0 0 0 * *", "cron_field_range", "dayOfMonth", "1 to 31"),
    ("0 0 1 13 *", "cron_field_range", "month", "1 to 12"),
    ("0 0 * * 8", "cron_field_range", "dayOfWeek", "0 to 7"),
    ("61 0 0 * * *", "cron_field_range", "second", "0 to 59"),
    (
        "0 0 * * 1#6",
        "cron_field_range",
        "dayOfWeek",
        "write `0 0 * * 1L` for the last one, or a number from 1 to 5",
    ),
    ("0 0 * * 1#0", "cron_field_range", "dayOfWeek", "write `0 0 * * 1#1`"),
    ("1,,2 * * * *", "cron_field_syntax", "minute", "write `1,2 * * * *`"),
    ("1- * * * *", "cron_field_syntax", "minute", "write `*`"),
    ("*-5 * * * *", "cron_field_syntax", "minute", "write `*`"),
    ("1-5-7 * * * *", "cron_field_syntax", "minute", "write `*`"),
    ("*/5/2 * * * *", "cron_field_syntax", "minute", "write `*`"),
    ("'0 4 * * *'", "cron_field_syntax", "cron", "write `0 4 * * *` without the quotes"),
    (
        "* * * * monday",
        "cron_names",
        "dayOfWeek",
        "write `* * * * mon`: only abbreviations with three letters are accepted",
    ),
    ("* * * january *", "cron_names", "month", "write `* * * jan *`"),
    ("0 0 jan * *", "cron_names", "dayOfMonth", "only month and dayOfWeek"),
    ("0 0 * mon *", "cron_names", "month", "one of jan"),
    ("", "cron_fields", "cron", "remove the schedule"),
    ("   ", "cron_fields", "cron", "remove the schedule"),
    ("0 * * *", "cron_fields", "cron", "minute, hour"),
    ("0 3 * * 1 2 3 4", "cron_fields", "cron", "minute, hour"),
    (
        "0 0 0 1 1 * 2030",
        "cron_fields",
        "cron",
        'write `{cron: "0 0 1 1 *", start: "2030-01-01T00:00:00Z", end: "2030-12-31T23:59:59Z"}`',
    ),
    ("* * * * * *", "cron_fields", "second", "write `* * * * *` for five fields, or `every: 1s`"),
    ("* 5 * * * *", "cron_fields", "second", "write `* 5 * * *` for five fields"),
    ("* 30 4 * * *", "cron_fields", "second", "write `30 4 * * *` for five fields"),
    ("* 0 0 * * *", "cron_fields", "second", "write `0 0 * * *` for five fields"),
    ("10 4 * * * *", "cron_fields", "cron", "`10 4 * * *` for five fields, or `10 4 */1 * * *`"),
    ("0 0 31 2 *", "cron_never_fires", "dayOfMonth", "write `0 0 L 2 *` for the last day"),
    ("0 0 30 2 *", "cron_never_fires", "dayOfMonth", "remove the schedule"),
    ("0 0 31 2,4,6,9,11 *", "cron_never_fires", "dayOfMonth", "write `0 0 L 2,4,6,9,11 *`"),
    ("٥ * * * *", "cron_unicode", "cron", "write `5 * * * *` in ASCII"),
    ("0 9 * * 1–5", "cron_unicode", "cron", "write `0 9 * * 1-5` in ASCII digits, a plain hyphen"),
    ("0 9\u00a0* * 1", "cron_unicode", "cron", "write `0 9 * * 1` in ASCII digits"),
    ("0 9 * * 1\n", "cron_unicode", "cron", "write `0 9 * * 1` in"),
    ("@DAILY", "cron_alias", "cron", "write `@daily` in lower case"),
    ("@reboot", "cron_alias", "cron", "manually or by API"),
    ("@once", "cron_alias", "cron", "`at`"),
    ("@quarterly", "cron_alias", "cron", "`0 0 1 1,4,7,10 *`"),
    ("@fortnightly", "cron_alias", "cron", "`every: 336h`"),
    ("@EVERY 5m", "cron_alias", "cron", "write `every: 5m`"),
    ("@tuesdays", "cron_alias", "cron", "five fields"),
    (
        "CRON_TZ=Asia/Tokyo 5 9 * * *",
        "cron_zone",
        "cron",
        'write `{cron: "5 9 * * *", timeZone: Asia/Tokyo}`',
    ),
    ("TZ=UTC 5 9 * * *", "cron_zone", "cron", 'write `{cron: "5 9 * * *", timeZone: UTC}`'),
    ("0 0 ? * 1", "cron_dialect", "cron", "write `0 0 * * 1`, or `0 0 * * sun` if it comes from Quartz"),
    ("0 9 ? * 1-5", "cron_dialect", "cron", "write `0 9 * * 1-5`, or `0 9 * * sun-thu` if"),
    ("H H * * *", "cron_dialect", "minute", "write `39 15 * * *`; any value works, and `jitter`"),
    ("0 0 WL * *", "cron_dialect", "dayOfMonth", "write `0 0 LW * *`"),
    ("0 0 L-0 * *", "cron_field_range", "dayOfMonth", "write `0 0 L * *`"),
    ("0 0 L-31W * *", "cron_field_range", "dayOfMonth", "write `0 0 1W * *`"),
    ("0 0 32W * *", "cron_field_range", "dayOfMonth", "1 to 31"),
    ("0 0 W15 * *", "cron_dialect", "dayOfMonth", "write `0 0 15W * *`"),
    ("0 0 25-L * *", "cron_dialect", "dayOfMonth", "write `0 0 25-31 * *`"),
    ("0 0 * * L5", "cron_dialect", "dayOfWeek", "write `0 0 * * 5L`"),
    ("0 0 * * L", "cron_dialect", "dayOfWeek", "write `0 0 * * 6L` for the last Saturday"),
    ("R 0 * * *", "cron_dialect", "minute", "* * *`; any value works, and `jitter`"),
    ("rate(5 minutes)", "cron_dialect", "cron", "`every: 5m`"),
    ("timedelta(hours=6)", "cron_dialect", "cron", "`every: 6h`"),
    ("90", "cron_dialect", "cron", "`every: 90s`"),
    ("Mon *-*-1..7 03:44", "cron_dialect", "cron", 'write `{cron: "44 3 1-7 * mon", dayMatch: all}`'),
    ("daily", "cron_dialect", "cron", "write `@daily`"),
    ("0 " * 501, "cron_too_long", "cron", "ranges and steps"),
    ("9" * 900 + " * * * *", "cron_field_range", "minute", "0 to 59"),
]


@pytest.mark.parametrize(("text", "code", "field", "fix"), REFUSED, ids=[row[0][:30] for row in REFUSED])
def test_refusal_names_the_field_and_the_fix(text: str, code: str, field: str, fix: str) -> None:
    with pytest.raises(ScheduleError) as caught:
        parse({"cron": text})
    assert (caught.value.code, caught.value.field) == (code, field)
    assert fix in caught.value.fix


# The intent cannot be inferred.
UNKNOWN = {
    "", "garbage", "0 *", "@once", "0 0 0 * *", "0 0 0 1 0", "0 9 JAN * 1", "0 0 13 ? * MON12345", "0 0 0 ? / 2-6",
    "0 9 8 * */0", "15/0 * * * * *", "0/0 9 8 * *", "* * * 1/00 *", "0 /0 * * * *",
    "solar('dawn_civil', 40.7128, -74.0060)", "solar('sunset', 48.8566, 2.3522)",
    "solar('sunrise', 53.9045, 27.5615)", "solar('sunrise', -36.848461, 174.763336)",
}  # fmt: skip


def _offered(text: str) -> str:
    with pytest.raises(ScheduleError) as caught:
        parse(text)
    offered = re.match(r"write `([^`]+)`", caught.value.fix)
    assert offered, f"no value in {caught.value.fix!r}"
    return offered[1]


@pytest.mark.slow
@pytest.mark.parametrize(
    "text",
    [row["expression"] for row in ROWS if not _accepted(row) and row["expression"] not in UNKNOWN],
)
def test_suggestions_for_collected_rows_are_accepted_unchanged(text: str) -> None:
    assert describe(typed(_offered(text)))


def test_only_the_listed_rows_have_no_suggestion() -> None:
    rows = {row["expression"] for row in ROWS if not _accepted(row)}
    assert rows >= UNKNOWN
    for text in UNKNOWN:
        with pytest.raises(ScheduleError) as caught:
            parse(text)
        assert not re.match(r"write `[^`]{3,}`", caught.value.fix)


@pytest.mark.parametrize(
    "text",
    [text for text, code, *_ in REFUSED if code in ("cron_step", "cron_reversed") and "*/0" not in text],
)
def test_value_that_a_fix_offers_is_accepted(text: str) -> None:
    assert len(_offered(text).split()) == len(text.split())
    parse(_offered(text))


# Another dialect's text, and the equivalent that the fix suggests.
MEANT = [
    ("cron(0 8 ? * 3#1,6#3 *)", "0 8 * * tue#1,fri#3"),
    ("cron(0/15 8-17 ? * 2-6 *)", "*/15 8-17 * * mon-fri"),
    ("cron(59 23 ? * L *)", "59 23 * * sat"),
    ("cron(0 12 15 * ? 2027-2029)",
     '{cron: "0 12 15 * *", start: "2027-01-01T00:00:00Z", end: "2029-12-31T23:59:59Z"}'),
    ("0 12 ? * 2 *", "0 12 * * mon"),
    ("0 0 12 LW * ?", "0 12 LW * *"),
    ("0 0 12 15W * ?", "0 12 15W * *"),
    ("cron(0 12 L-3 * ? *)", "0 12 L-3 * *"),
    ("0 0 2 ? * 6L", "0 2 * * friL"),
    ("0 0 ? * 6L", "0 0 * * friL"),
    ("0 0 ? * 0-5", "0 0 * * 0-5"),
    ("0 0/5 21-3 ? * MON-FRI", "*/5 21-23,0-3 * * MON-FRI"),
    ("30 0 9 ? * 7", "30 0 9 * * sat"),
    ("rate(2 days)", "every: 48h"),
    ("crontab()", "* * * * *"),
    ("crontab(0, 4)", "0 4 * * *"),
    ("crontab(minute=[0, 30], hour='8-18', day_of_week='monday-friday')", "0,30 8-18 * * mon-fri"),
    ("crontab(minute=0, hour=9, day_of_week=1, day_of_month='1-7')", '{cron: "0 9 1-7 * 1", dayMatch: all}'),
    ("timedelta(days=1)", "every: 24h"),
    ("timedelta(hours=1, minutes=30)", "every: 1h30m"),
    ("datetime.timedelta(0, 45)", "every: 45s"),
    ("60 * 60", "every: 1h"),
    ("@every 1d", "every: 24h"),
    ("@every 10 minutes", "every: 10m"),
    ("@every5m", "every: 5m"),
    ("@dayly", "@daily"),
    ("CRON_TZ=Europe/Berlin 0 9 * * monday", '{cron: "0 9 * * mon", timeZone: Europe/Berlin}'),
    ("Mon,Wed *-*-* 07:30:15", "15 30 7 * * mon,wed"),
    ("Mon..Fri 9:00 Europe/Berlin", '{cron: "0 9 * * mon-fri", timeZone: Europe/Berlin}'),
    ("*-01,07-01 00:00", "0 0 1 1,7 *"),
    ("weekly", "0 0 * * 1"),
    ("0 9 * * Monday-Friday", "0 9 * * mon-fri"),
    ("0 22-5 * * fri-mon", "0 22-23,0-5 * * 5-6,0-1"),
    ("0-60/10 0-24 1-31 * *", "0-59/10 0-23 1-31 * *"),
    ("/10 * * * *", "*/10 * * * *"),
    ("H(0-29)/10 * * * *", "6-29/10 * * * *"),
    ("“0 4 * * *”", "0 4 * * *"),
    ("at(2027-01-01T00:00:00)", "at 2027-01-01T00:00:00Z"),
    ("2027-01-01T00:00:00+01:00", "at 2027-01-01T00:00:00+01:00"),
    ("2027-12-25", "at 2027-12-25T00:00:00Z"),
    ("2027-01-01 10:30", "at 2027-01-01T10:30:00Z"),
    ("OnCalendar=daily", "@daily"),
    ("OnCalendar = Mon..Fri 9:00", "0 9 * * mon-fri"),
    ("5 minutes", "every: 5m"),
    ("PT1H30M", "every: 1h30m"),
    ("every 5 minutes", "every 5m"),
    ("every: 1d", "every 24h"),
    ("every hour", "every 1h"),
    ("every 400d", "every 8784h"),
    ("at 2027-01-01T10:30", "at 2027-01-01T10:30:00Z"),
    ("٠ ٤ * * 1—5", "0 4 * * 1-5"),
]  # fmt: skip


@pytest.mark.parametrize(("text", "meant"), MEANT, ids=[row[0] for row in MEANT])
def test_foreign_dialect_is_rejected_with_its_translation(text: str, meant: str) -> None:
    if text.startswith("@every "):
        with pytest.raises(ScheduleError) as caught:
            parse({"cron": text})
        assert caught.value.fix.startswith(f"write `{meant}`")
    else:
        assert _offered(text) == meant
    typed(meant)


def test_inexact_translation_is_marked() -> None:
    with pytest.raises(ScheduleError) as caught:
        parse("at(2027-01-01T00:00)")
    assert caught.value.fix == "write `at 2027-01-01T00:00:00Z`, or an offset such as `+01:00`"


# The first Monday, the last Monday, and similar days that many crontabs write with a star in one day field.
@pytest.mark.parametrize(
    ("text", "same"),
    [
        ("5 4 */100,1-7 * MON", "5 4 * * MON#1"),
        ("5 4 */32,8-14 * 1", "5 4 1,8-14 * *"),
        ("0 0 */100 * MON", "0 0 1 * MON"),
        ("0 0 1-7 * */7", "0 0 * * SUN#1"),
        ("*/90,30 * * * *", "0,30 * * * *"),
        ("0 1-5/10,8 * * *", "0 1,8 * * *"),
    ],
)
def test_step_beyond_the_range_leaves_the_first_value(text: str, same: str) -> None:
    table, other = (
        schedule.plan.table for schedule in (parse(text), parse(same)) if isinstance(schedule, CronSchedule)
    )
    assert table.fields[1].mask == other.fields[1].mask
    assert table.fields[2].mask == other.fields[2].mask
    if "#" in same:
        assert table.day_masks == other.day_masks


def test_first_monday_in_crontab_style() -> None:
    schedule = parse({"cron": "5 4 */100,1-7 * MON", "timeZone": "Europe/Berlin"})
    times = preview(schedule, datetime(2026, 1, 1, tzinfo=UTC), 3)
    assert [f"{time.astimezone(ZoneInfo('Europe/Berlin')):%F %R}" for time in times] == [
        "2026-01-05 04:05", "2026-02-02 04:05", "2026-03-02 04:05",
    ]  # fmt: skip


SAME = [
    ("00 07 * * MON-FRI", "0 7 * * 1-5"),
    ("0 0 1 DEC *", "0 0 1 12 *"),
    ("0 0 * * 7", "0 0 * * 0"),
    ("0 0 * * sunL,SUN#2", "0 0 * * 0L,0#2"),
    ("0 0 l * *", "0 0 L * *"),
    ("  5\t4  * * * ", "5 4 * * *"),
    ("@daily", "0 0 * * *"),
    ("@midnight", "@daily"),
    ("@annually", "@yearly"),
    ("@hourly", "0 * * * *"),
    ("@weekly", "0 0 * * sun"),
    ("@monthly", "0 0 1 * *"),
    ("000005 * * * *", "5 * * * *"),
]


@pytest.mark.parametrize(("text", "other"), SAME)
def test_two_spellings_of_one_schedule_are_equal(text: str, other: str) -> None:
    assert parse(text) == parse(other)
    assert hash(parse(text)) == hash(parse(other))


def test_star_with_a_step_is_not_the_same_as_its_values() -> None:
    # `0-59/15` has a fixed time, `*/15` follows elapsed time: they differ when the clock changes.
    assert parse("*/15 1 * * *") != parse("0-59/15 1 * * *")
