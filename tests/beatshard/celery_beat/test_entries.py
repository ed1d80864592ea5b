"""Entries of `beat_schedule` as jobs: Celery's semantics, real files, and rejected entries."""

from __future__ import annotations

import random
import runpy
from datetime import UTC, date, datetime, timedelta, timezone
from pathlib import Path
from typing import Any
from unittest.mock import patch
from zoneinfo import ZoneInfo

import pytest
from celery.exceptions import ImproperlyConfigured
from celery.schedules import crontab, schedule

from beatshard.celery_beat.entries import EntryError, job
from tests.support.paths import DATA
from tocsin.model.job import NAME_PATTERN
from tocsin.model.tasks.celery_task import job_of_entry
from tocsin.schedules import next_after, parse

NOW = datetime(2026, 5, 4, 3, 2, 1, 500_000, tzinfo=UTC)
REFUSED: set[str] = set()
FILES = sorted((DATA / "beat").glob("beat_*.py"))


def made(entry: dict[str, Any], name: str = "entry") -> dict[str, Any]:
    return job(name, {"task": "a.b", **entry}, app="app", zone="UTC", now=NOW).document()


def variants(count: int) -> list[dict[str, Any]]:
    """Generate realistic crontab arguments from a fixed seed."""
    dice = random.Random(3)
    fields = {
        "minute": ["*", "*/7", "*/60", "*/120", "*/15", "0", "5,35", "10-20", "*/20,3", "1-59/2", 30],
        "hour": ["*", "*/6", "*/24", "0", "9-17", "*/3,8-17", "22,23", 4],
        "day_of_month": ["*", "1", "1-7", "15,31", "*/2", "*/31", "28-31", "2-30/3"],
        "month_of_year": ["*", "*/3", "*/12", "1,6", "3-5", "2"],
        "day_of_week": ["*", "mon", "mon-fri", "sun", "0,6", "thu,fri", "*/2", "*/7", "1-5"],
    }
    return [{name: dice.choice(choices) for name, choices in fields.items()} for _ in range(count)]


def celery_times(entry: crontab, day: date) -> list[datetime]:
    """Return a day's times according to Celery's parsed sets: every field must match."""
    if (
        day.month not in entry.month_of_year
        or day.day not in entry.day_of_month
        or day.isoweekday() % 7 not in entry.day_of_week
    ):
        return []
    return [
        datetime(day.year, day.month, day.day, hour, minute, tzinfo=UTC)
        for hour in sorted(entry.hour)
        for minute in sorted(entry.minute)
    ]


@pytest.mark.slow
def test_crontabs_fire_at_the_same_times_as_in_celery() -> None:
    """Two years of days for 250 crontabs: the first and last time of each day that has any, and no other day."""
    start = date(2026, 1, 1)
    days = [start + timedelta(days=n) for n in range(730)]
    fired = 0
    for arguments in variants(250):
        entry = crontab(**arguments)
        if not any(celery_times(entry, day) for day in days):
            continue  # dates like 30 February are rejected, or fire after these two years
        ours = parse(made({"schedule": entry})["schedule"])
        at = datetime(2025, 12, 31, 23, 59, 59, tzinfo=UTC)
        for day in days:
            times = celery_times(entry, day)
            if times:
                fired += 1
                assert next_after(ours, at) == times[0], (arguments, day)
                assert next_after(ours, times[-1] - timedelta(seconds=1)) == times[-1], (arguments, day)
                at = times[-1]
        following = next_after(ours, at)
        assert following is None or following.date() >= date(2028, 1, 1), arguments
    assert fired > 5000


def test_crontab_keeps_every_time_of_a_day() -> None:
    for arguments in variants(40):
        entry = crontab(**{**arguments, "day_of_month": "*", "month_of_year": "*", "day_of_week": "*"})
        ours = parse(made({"schedule": entry})["schedule"])
        at, fire_times = datetime(2026, 3, 10, tzinfo=UTC) - timedelta(seconds=1), []
        while (at := next_after(ours, at)) < datetime(2026, 3, 11, tzinfo=UTC):  # type: ignore[operator, assignment]
            fire_times.append(at)
        assert fire_times == celery_times(entry, date(2026, 3, 10)), arguments


def test_day_of_month_and_day_of_week_are_both_asked() -> None:
    schedule_ = made({"schedule": crontab(minute=0, hour=0, day_of_month="1-7", day_of_week="mon")})[
        "schedule"
    ]
    assert (schedule_["cron"], schedule_["dayMatch"]) == ("0 0 1,2,3,4,5,6,7 * 1", "all")
    assert next_after(parse(schedule_), datetime(2026, 12, 1, tzinfo=UTC)) == datetime(
        2026, 12, 7, tzinfo=UTC
    )


@pytest.mark.parametrize("value", [30, 30.0, timedelta(seconds=30), schedule(timedelta(seconds=30))])
def test_intervals_run_from_now(value: Any) -> None:
    interval = made({"schedule": value})["schedule"]
    assert (interval["everySec"], interval["anchor"]) == (30, "2026-05-04T03:02:01Z")


def test_options_and_arguments_are_kept() -> None:
    options = {"queue": "q", "priority": 3, "expires": timedelta(minutes=1), "headers": {"tenant": "x"}}
    task = made({"schedule": 5, "args": (1, "two"), "kwargs": {"three": [3]}, "options": options})["task"][
        "celery"
    ]
    assert task["args"] == [1, "two"]
    assert task["kwargs"] == {"three": [3]}
    assert (task["queue"], task["priority"], task["expiresSec"]) == ("q", 3, 60)
    assert task["headers"] == {"tenant": "x"}


def test_unsupported_options_are_reported_with_the_name_of_the_entry() -> None:
    with pytest.raises(EntryError) as refused:
        made({"schedule": 5, "options": {"queue": "q" * 300, "exchange": "x" * 300}}, "nightly")
    lines = str(refused.value).splitlines()
    assert len(lines) == 2
    assert all(line.startswith("beat_schedule['nightly']: #/task/celery/") for line in lines)


def solar_like() -> Any:
    class Eclipse(schedule):  # type: ignore[misc]
        """Schedule that is due by rules of its own."""

        def is_due(self, last_run_at: datetime) -> tuple[bool, float]:
            return False, 60.0

    return Eclipse(timedelta(hours=1))


@pytest.mark.parametrize(
    ("entry", "words"),
    [
        ({"schedule": 0.5}, "use an interval of at least one second"),
        ({"schedule": solar_like()}, "schedules of type Eclipse are not supported"),
        (
            {"schedule": None},
            "the entry has no schedule; set `schedule` to seconds, a timedelta or a crontab",
        ),
        ({"schedul": 5}, "`schedul` is not a key of an entry; write `schedule`"),
        ({"schedule": 5, "kwarg": {}}, "write `kwargs`"),
        ({"schedule": crontab(nowfun=lambda: NOW)}, "which is not the present time with a time zone"),
        ({"schedule": 5, "task": None}, "set `task` to the task's name"),
        ({"schedule": 5, "args": "ab"}, "args or kwargs have the wrong type"),
        ({"schedule": 5, "options": {"queue": "q" * 300}}, "#/task/celery/queue: "),
        ({"schedule": timedelta(days=400)}, "the duration is outside 1s to 8784h; write `"),
        ({"schedule": 5, "enabled": False}, "remove `enabled` and run: tocsin job pause beat.nightly"),
        ({"schedule": 5, "relative": True}, "`relative` is not supported; write the times as a crontab"),
        (
            {"schedule": schedule(5, relative=True)},
            "`relative` is not supported; write the times as a crontab",
        ),
        ({"schedule": schedule(5, nowfun=lambda: NOW)}, "or start beat with -S beatshard.LeaseScheduler"),
    ],
)
def test_unsupported_entry_is_rejected_with_its_name(entry: dict[str, Any], words: str) -> None:
    with pytest.raises(EntryError) as refused:
        made(entry, "nightly")
    assert "beat_schedule['nightly']" in str(refused.value)
    assert words in str(refused.value)


@pytest.mark.parametrize(
    ("entry", "shown"),
    [
        ({"args": [NOW]}, {"args": [str(NOW)], "appEntry": True}),
        ({"kwargs": {"a": {1}}}, {"kwargs": {"a": "{1}"}, "appEntry": True}),
        ({"options": {"countdown": 3, "priority": 1}}, {"priority": 1, "appEntry": True}),
        ({"options": {"expires": NOW}}, {"expiresSec": None, "appEntry": True}),
        ({"args": ["a ${secret:b}"]}, {"args": ["a $ {secret:b}"], "appEntry": True}),
        (
            {"args": (("a", 1),), "options": {"expires": 5}},
            {"args": [["a", 1]], "expiresSec": 5, "appEntry": False},
        ),
    ],
)
def test_job_shows_the_json_serializable_values(entry: dict[str, Any], shown: dict[str, Any]) -> None:
    task = made({"schedule": 5, **entry})["task"]["celery"]
    assert {name: task[name] for name in shown} == shown


def test_nowfun_of_a_crontab_gives_it_a_time_zone() -> None:
    def in_tokyo() -> datetime:
        return datetime.now(ZoneInfo("Asia/Tokyo"))

    assert made({"schedule": crontab(hour=4, nowfun=in_tokyo)})["schedule"]["timeZone"] == "Asia/Tokyo"
    assert made({"schedule": schedule(5, nowfun=in_tokyo)})["schedule"]["everySec"] == 5
    for nowfun in (datetime.now, lambda: datetime.now(timezone(timedelta(hours=9)))):
        with pytest.raises(EntryError, match="ZoneInfo"):
            made({"schedule": crontab(nowfun=nowfun)})


def test_zone_without_a_region_and_a_free_name_are_accepted() -> None:
    document = job("n", {"task": "reports:daily", "schedule": crontab()}, app="a", zone="Singapore", now=NOW)
    assert next_after(document.schedule, NOW) is not None


def test_names_stay_apart() -> None:
    import re

    names = ["a", "a b", "a-b", "Ärger", "", "x" * 300, "every day at 9:30"]
    job_names = [job_of_entry(name) for name in names]
    assert len(set(job_names)) == len(names)
    assert all(re.fullmatch(NAME_PATTERN, name) for name in job_names)
    assert job_of_entry("report.daily") == "beat.report.daily"


def entries_of(path: Path) -> dict[str, Any]:
    """Return the entries of a file; reading one with solar schedules requires a library."""
    entries: dict[str, Any] = {}
    try:
        # Celery would register the file's tasks in every app of later tests, and make its app their current one.
        with patch("celery._state._on_app_finalizers", set()), patch("celery._state._tls.current_app", None):
            variables = runpy.run_path(str(path))
        for value in variables.values():
            if type(value) is dict and value and all("schedule" in each for each in value.values()):
                entries |= value
    except ImproperlyConfigured, ModuleNotFoundError:  # the latter before Celery 5.7
        assert "solar(" in path.read_text()
    return entries


def taken(name: str, entry: dict[str, Any]) -> Any:
    """Return the job, or the error that rejects the entry."""
    try:
        return job(name, entry, app="app", zone="UTC", now=NOW)
    except EntryError as refused:
        return refused


def test_real_schedules_are_taken_or_refused_with_a_reason() -> None:
    entries = [(name, entry) for path in FILES for name, entry in entries_of(path).items()]
    results = [taken(name, entry) for name, entry in entries]
    jobs = [each for each in results if not isinstance(each, EntryError)]
    assert len(entries) == 95
    assert all(next_after(each.schedule, NOW) is not None for each in jobs)
    assert {str(reason).partition(": ")[2] for reason in results if isinstance(reason, EntryError)} == REFUSED
