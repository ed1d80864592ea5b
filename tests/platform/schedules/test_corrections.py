"""Text after an expression and alternative zone names are rejected with a suggestion."""

from __future__ import annotations

import re
from datetime import UTC, datetime, timedelta
from typing import Any
from zoneinfo import ZoneInfo

import pytest

from tests.platform.schedules.recorded import typed
from tocsin.schedules import ScheduleError, canonical, parse
from tocsin.schedules.near_zones import _ABBREVIATIONS, _PLACES
from tocsin.schedules.zones import zone_names

BERLIN = {"cron": "0 3 * * *", "timeZone": "Europe/Berlin"}
YEAR = {"start": "2027-01-01T00:00:00Z", "end": "2027-12-31T23:59:59Z"}


def refusal(schedule: Any) -> ScheduleError:
    with pytest.raises(ScheduleError) as caught:
        parse(schedule)
    return caught.value


@pytest.mark.parametrize(
    ("written", "named", "meant"),
    [
        ("0 3 * * * Europe/Berlin", "`Europe/Berlin`", BERLIN),
        ("@hourly europe/berlin", "`europe/berlin`", BERLIN | {"cron": "0 * * * *"}),
        ("0 0 3 * * * Asia/Tokyo", "`Asia/Tokyo`", {"cron": "0 0 3 * * *", "timeZone": "Asia/Tokyo"}),
        ("0 3 * * * 2027", "`2027`", {"cron": "0 3 * * *"} | YEAR),
        ("0 3 * * * 2027 Europe/Berlin", "`Europe/Berlin`", BERLIN | YEAR),
        ("0 3 * * MON#2 # nightly at 3:00", "a comment", {"cron": "0 3 * * MON#2"}),
        ("@daily # x", "a comment", {"cron": "0 0 * * *"}),
        ("0 24 * * * /usr/bin/backup --all", "`/usr/bin/backup --all`", {"cron": "0 0 * * *"}),
        ("*/5 * * * * root /x.sh # often", "a comment", {"cron": "*/5 * * * *"}),
        # A suggestion for the whole schedule keeps the fields other than the expression.
        ({"cron": "rate(5 minutes)", "timeZone": "Europe/Berlin"}, "", {"every": "5m", "timeZone": "Europe/Berlin"}),
        ({"cron": "crontab(hour=3, minute=0, day_of_month=1, day_of_week=1)", "timeZone": "Europe/Berlin"}, "",
         {"cron": "0 3 1 * 1", "dayMatch": "all", "timeZone": "Europe/Berlin"}),
    ],
    ids=str,
)  # fmt: skip
def test_fix_is_the_rest_of_the_line(written: Any, named: str, meant: dict[str, str]) -> None:
    error = refusal(written)
    assert named in error.detail
    offered = re.match(r"write `([^`]+)`", error.fix)
    assert offered
    assert canonical(typed(offered[1])) == canonical(parse(meant))


@pytest.mark.parametrize(
    ("zone", "minutes"),
    [("GMT+2", 120), ("UTC-5", -300), ("+02:00", 120), ("utc+14", 840), ("-0930", -570), ("GMT+5:30", 330), ("+0000", 0)],
)  # fmt: skip
def test_offset_gets_a_zone_with_that_offset_as_suggestion(zone: str, minutes: int) -> None:
    offered = re.match(r"write `([^`]+)`", refusal({"cron": "0 3 * * *", "timeZone": zone}).fix)
    assert offered
    assert datetime(2027, 7, 1, tzinfo=ZoneInfo(offered[1])).utcoffset() == timedelta(minutes=minutes)


def test_zone_suggested_for_an_abbreviation_exists_and_has_an_abbreviation() -> None:
    for name, places in _ABBREVIATIONS.items():
        assert set(places) <= zone_names()
        assert name not in {zone.lower() for zone in zone_names()}
    for minutes, place in _PLACES.items():
        for month in (1, 7):
            offset = datetime(2027, month, 1, tzinfo=UTC).astimezone(ZoneInfo(place)).utcoffset()
            assert offset == timedelta(minutes=minutes), place
    assert "America/Los_Angeles" in refusal({"cron": "0 3 * * *", "timeZone": "PST"}).fix
