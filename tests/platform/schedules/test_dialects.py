"""`dialect`: every collected expression of another scheduler has the right times, or is refused with its reason."""

from __future__ import annotations

import json
import random
import re
from collections import Counter
from datetime import UTC, datetime, timedelta
from itertools import pairwise

import pytest
from celery.schedules import crontab

from tests.platform.schedules import dialect_judge, oracle
from tests.platform.schedules.recorded import expression_rows, typed
from tests.support.paths import DATA
from tocsin.schedules import EverySchedule, Schedule, ScheduleError, canonical, parse, preview
from tocsin.schedules.faults import faults_of

ROWS = expression_rows()
START = datetime(2026, 3, 1, tzinfo=UTC)
# Dialects without a name here: their texts are accepted as they are, or refused.
OWN = (
    "vixie",
    "k8s",
    "celery",
)
# Recorded by `TZ=UTC systemd-analyze calendar --base-time='2026-03-01 00:00:00 UTC' --iterations=12`, systemd 252.
SYSTEMD = json.loads((DATA / "systemd_fires.json").read_text())


def _parse(row: dict[str, str]) -> Schedule:
    spring = row["kind_of_source"] in ("spring-scheduled", "db-scheduler")
    if row["dialect"] in OWN or (spring and "?" not in row["expression"]):
        return parse(row["expression"])
    return parse({"cron": row["expression"], "dialect": row["dialect"]}, "nightly")


def _times(schedule: Schedule, count: int) -> list[datetime]:
    start = schedule.start - timedelta(seconds=1) if schedule.start else START
    return preview(schedule, start, count)


def _expected(row: dict[str, str], schedule: Schedule, count: int) -> list[datetime]:
    """Return the first times, from the other engine or from a reference implementation of its rules."""
    text = row["expression"]
    if isinstance(schedule, EverySchedule):
        return _by_interval(_interval(text), count)
    match row["dialect"]:
        case "systemd":
            return [datetime.fromisoformat(at) for at in SYSTEMD[text]][:count]
        case "eventbridge":
            return dialect_judge.first(dialect_judge.eventbridge(text, START), count)
        case "quartz" if "?" in text:
            return dialect_judge.first(dialect_judge.quartz(text, START), count)
        case _:
            return _by_days(text, count)


def _by_interval(interval: timedelta, count: int) -> list[datetime]:
    latest = START - (START - datetime(1970, 1, 1, tzinfo=UTC)) % interval
    return [latest + n * interval for n in range(1, count + 1)]


def _interval(text: str) -> timedelta:
    units = {"h": "hours", "m": "minutes", "s": "seconds"}
    amount = text.removeprefix("@every ").removeprefix("rate(").removesuffix(")")
    if " " in amount:
        number, unit = amount.split()
        return timedelta(**{unit.rstrip("s") + "s": int(number)})
    span, number = timedelta(), ""
    for char in amount:
        if char.isdigit():
            number += char
        else:
            span, number = span + timedelta(**{units[char]: int(number)}), ""
    return span


def _by_days(text: str, count: int) -> list[datetime]:
    """The first times in UTC of an expression in the syntax of tocsin."""
    cron, times, day = oracle.parse(text), [], START
    while len(times) < count:
        if day.month in cron.months and cron.day(day.date()):
            times += [
                at
                for h in sorted(cron.hours)
                for m in sorted(cron.minutes)
                for s in sorted(cron.seconds)
                if (at := day + timedelta(hours=h, minutes=m, seconds=s)) > START
            ]
        day += timedelta(days=1)
    return times[:count]


@pytest.mark.slow
def test_collected_expressions_have_the_right_times_or_a_reason() -> None:
    outcomes: Counter[tuple[str, str]] = Counter()
    refused: Counter[str] = Counter()
    reasons: dict[str, tuple[str, str]] = {}
    for row in ROWS:
        try:
            schedule = _parse(row)
        except ScheduleError as error:
            reasons[row["expression"]] = (error.detail, error.fix)
            outcomes[row["valid"], "refused"] += 1
            refused.update([row["dialect"]] if row["valid"] == "dialect" else [])
            continue
        outcomes[row["valid"], "right"] += 1
        assert row["valid"] != "no", row
        assert parse(canonical(schedule)) == schedule
        if row["dialect"] == "jenkins":
            times = _times(schedule, 200)
            assert all(dialect_judge.jenkins_allows(row["expression"], at) for at in times), row
        else:
            assert _times(schedule, 12) == _expected(row, schedule, 12), row
    assert outcomes == {
        ("yes", "right"): 393, ("dialect", "right"): 90, ("dialect", "refused"): 92, ("no", "refused"): 39,
    }  # fmt: skip
    assert all(map(all, reasons.values())), reasons
    # Celery's calls, `CRON_TZ=` and `5/15`, two aliases of Airflow, and Spring's `0/10`.
    assert refused == {"celery": 81, "k8s": 8, "vixie": 2, "quartz": 1}


def _by_celery(text: str, count: int) -> list[datetime]:
    """The first times that Celery's own parser gives."""
    value = eval(text, {"crontab": crontab, "timedelta": timedelta})
    if not isinstance(value, crontab):
        return _by_interval(value if isinstance(value, timedelta) else timedelta(seconds=value), count)
    times, at = [], START
    while len(times) < count:
        at += timedelta(minutes=1)
        day = at.day in value.day_of_month and at.isoweekday() % 7 in value.day_of_week
        if not (day and at.month in value.month_of_year):
            at = at.replace(hour=23, minute=59)
        elif at.hour in value.hour and at.minute in value.minute:
            times.append(at)
    return times


@pytest.mark.slow
def test_translation_that_a_refused_celery_schedule_offers_has_its_times() -> None:
    texts = {row["expression"] for row in ROWS if row["dialect"] == "celery"}
    offered = 0
    for text in texts - {text for text in texts if text.startswith("solar")}:
        with pytest.raises(ScheduleError) as caught:
            parse(text)
        translation = re.match(r"write `([^`]+)`", caught.value.fix)
        assert translation, text
        assert preview(typed(translation[1]), START, 12) == _by_celery(text, 12), text
        offered += 1
    assert offered == len(texts) - 4


@pytest.mark.parametrize("text", SYSTEMD)
def test_systemd_expressions_have_the_times_that_systemd_computes(text: str) -> None:
    schedule = parse({"cron": text, "dialect": "systemd"})
    expected = [datetime.fromisoformat(at) for at in SYSTEMD[text]]
    assert preview(schedule, START if schedule.start is None else schedule.start, 12) == expected


QUARTZ = [
    "0 0 8 ? * 3#1", "0 0 12 L-3 * ?", "0 0 12 L-3W * ?", "0 0 12 LW * ?", "0 0 12 1W,15W,31W * ?",
    "0 0/7 22-2 ? * FRI-MON", "0 5/20 6 ? 11-2 5L", "30 * 4 1-7/3 * ?", "0 0 0/5 ? * 2/2", "* 0 9 ? * 2-6",
    "10 4 * * * ?", "0 30 1 ? * 7L 2028",
]  # fmt: skip


@pytest.mark.parametrize("text", QUARTZ)
def test_quartz_expressions_have_the_times_of_its_rules(text: str) -> None:
    schedule = parse({"cron": text, "dialect": "quartz"})
    assert _times(schedule, 40) == dialect_judge.first(dialect_judge.quartz(text, START), 40)


def test_number_for_h_comes_from_the_name_of_the_job() -> None:
    mapping = {"cron": "H H(0-7)/2 * * *", "dialect": "jenkins"}
    schedules = [parse(mapping, f"job-{n}") for n in range(50)]
    assert schedules == [parse(mapping, f"job-{n}") for n in range(50)]
    assert len({str(canonical(schedule)["cron"]).split()[0] for schedule in schedules}) > 25
    for schedule in schedules:
        hours = [at.hour for at in preview(schedule, START, 4)]
        assert {b - a for a, b in pairwise(hours)} == {2}
        assert max(hours) <= 7
    assert canonical(parse({"cron": "@midnight", "dialect": "jenkins"}, "a"))["cron"].split()[1] in (
        "0",
        "1",
        "2",
    )
    both = parse({"cron": "0 0 1-7 * 1", "dialect": "jenkins"})
    assert [at.day for at in preview(both, START, 3)] == [2, 6, 4]  # the first Mondays


REFUSED = [
    ("quartz", "0 8 ? * 3#1", "not a quartz expression: it has 5 fields"),
    ("quartz", "0 0 8 * * *", "exactly one of day of month and day of week must be `?`"),
    ("quartz", "0 0 8 ? * 8", "`8` is not a value of dayOfWeek"),
    ("quartz", "0 0 8 ? * MON 2027,2029", "its years `2027,2029` have no equivalent"),
    ("quartz", "15/0 * * * * ?", "`15/0` has a step of zero"),
    ("eventbridge", "cron(0 8 * * 1)", "not an eventbridge expression: it has 5 fields"),
    ("eventbridge", "cron(0 8 ? * 3#1,6#3 *)", "it has a list with `#`"),
    ("eventbridge", "cron(0 8 ? * */2 *)", "it has a step in day of week"),
    ("eventbridge", "rate(soon)", "its rate is unknown"),
    ("jenkins", "H H * *", "not a jenkins expression: it has 4 fields"),
    ("jenkins", "H/0 * * * *", "`H/0` is not a value of minute"),
    ("jenkins", "H(50-70) * * * *", "`H(50-70)` is not a value of minute"),
    ("jenkins", "H(30-10) * * * *", "`H(30-10)` is not a value of minute"),
    ("jenkins", "0 H(1-3)/4 * * *", "`H(1-3)/4` is not a value of hour"),
    ("systemd", "whenever", "not a systemd expression: its syntax is unknown"),
    ("cronie", "0 8 * * 1", "`cronie` is not one of the allowed values"),
]


@pytest.mark.parametrize(("dialect", "text", "reason"), REFUSED)
def test_text_that_the_other_scheduler_rejects_is_refused_with_the_reason(
    dialect: str, text: str, reason: str
) -> None:
    with pytest.raises(ScheduleError) as caught:
        parse({"cron": text, "dialect": dialect})
    assert reason in caught.value.detail
    assert caught.value.fix


def test_year_becomes_bounds_in_local_time() -> None:
    schedule = parse({"cron": "cron(0 0 1 1 ? 2030)", "dialect": "eventbridge", "timeZone": "Europe/Berlin"})
    assert [at.isoformat() for at in preview(schedule, START, 5)] == ["2029-12-31T23:00:00+00:00"]
    with pytest.raises(ScheduleError, match="sets `start` as well"):
        parse({"cron": "0 0 0 1 1 ? 2030", "dialect": "quartz", "start": "2030-01-01T00:00:00Z"})


TRANSLATED = [
    ("systemd", "Sat..Sun 08:00", "0 8 * * 6-7"),
    ("systemd", "Mon..Sun", "0 0 * * 1-7"),
    ("systemd", "Wed, 17:48", "48 17 * * 3"),
    ("systemd", "*:11:13", "13 11 */1 * * *"),
    ("systemd", "10..20/30:00", "0 10 * * *"),
    ("systemd", "Mon *-05~03/1", {"cron": "0 0 L,L-1,L-2 5 1", "dayMatch": "all"}),
    ("quartz", "0 0/60 8 ? JAN/3 MON/2", "0 8 * 1 1"),
    ("quartz", "0 0 8 ? 1/3 2/2", "0 8 * */3 1-6/2"),
    ("jenkins", "*/60 H(3-3)/1 * * *", "0 3 * * *"),
    (
        "jenkins",
        "TZ=Asia/Tokyo\r\n# nightly\n0 3 * * *\n\n0 4 1-7 * 1",
        {"any": ["0 3 * * *", "0 4 1-7 * 1"], "timeZone": "Asia/Tokyo", "dayMatch": "all"},
    ),
    ("eventbridge", ["cron(0 8 ? * 2 *)", "rate(1 day)"], {"any": ["0 8 * * 1", "every 24h"]}),
]


@pytest.mark.parametrize(("dialect", "text", "expected"), TRANSLATED)
def test_valid_expression_is_translated(dialect: str, text: str | list[str], expected: object) -> None:
    assert parse({"any" if isinstance(text, list) else "cron": text, "dialect": dialect}) == parse(expected)


def test_expressions_with_different_zones_are_refused() -> None:
    with pytest.raises(ScheduleError, match="different time zones"):
        parse({"any": ["08:00 Asia/Tokyo", "09:00"], "dialect": "systemd"})


def test_correction_in_the_syntax_of_tocsin_removes_the_dialect() -> None:
    with pytest.raises(ScheduleError) as caught:
        parse({"cron": "Fri..Mon 08:00", "dialect": "systemd"})
    assert caught.value.fix == "remove `dialect` and write `0 8 * * 5-6,0-1`"


@pytest.mark.slow
@pytest.mark.parametrize("dialect", ["quartz", "eventbridge", "jenkins", "systemd"])
def test_changed_expressions_are_translated_or_refused(dialect: str) -> None:
    draw = random.Random(1)
    texts = [row["expression"] for row in ROWS if row["dialect"] == dialect]
    texts += [text for name, text, _ in TRANSLATED if name == dialect and isinstance(text, str)]
    for _ in range(500):
        text = draw.choice(texts)
        position = draw.randrange(len(text))
        text = (
            text[:position]
            + draw.choice([*"019*/,-~ \nH(#²", "..", ""])
            + text[position + draw.randint(0, 1) :]
        )
        if not faults_of({"cron": text, "dialect": dialect}):
            schedule = parse({"cron": text, "dialect": dialect})
            assert parse(canonical(schedule)) == schedule
