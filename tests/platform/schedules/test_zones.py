"""The rows of every zone agree with `zoneinfo`, change by change and far into the future."""

from __future__ import annotations

import random
from bisect import bisect_right
from datetime import UTC, datetime, timedelta
from itertools import pairwise

import pytest

from tests.platform.schedules.oracle import zone as zoneinfo_of
from tocsin.schedules.zones import SHIFT, Zone, zone_named, zone_names

EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
NAMES = sorted(zone_names())


def _offset(zone: Zone, second: int) -> int:
    starts, rows = zone.chunk(second >> SHIFT)
    start, end, offset, _ = rows[bisect_right(starts, second) - 1]
    assert start <= second < end
    return offset


def _expected(name: str, second: int) -> int:
    delta = (EPOCH + timedelta(seconds=second)).astimezone(zoneinfo_of(name)).utcoffset()
    assert delta is not None
    return delta // timedelta(seconds=1)


@pytest.mark.long
@pytest.mark.parametrize("letter", sorted({name[:3] for name in NAMES}))
def test_every_zone_at_random_instants(letter: str) -> None:
    dice = random.Random(letter)
    for name in (name for name in NAMES if name.startswith(letter)):
        zone = zone_named(name)
        for _ in range(12):
            second = dice.randrange(-3_000_000_000, 2_000_000_000)
            assert _offset(zone, second) == _expected(name, second), (name, second)
        second = dice.randrange(2_000_000_000, 9_000_000_000)
        assert _offset(zone, second) == _expected(name, second), (name, second)


@pytest.mark.parametrize(
    "name", ["Europe/Berlin", "Africa/Casablanca", "America/Juneau", "Pacific/Kwajalein"]
)
def test_rows_meet_and_end_exactly_at_a_change(name: str) -> None:
    zone = zone_named(name)
    for number in range(-24, 20):
        starts, rows = zone.chunk(number)
        assert starts == [row[0] for row in rows]
        assert rows[0][0] <= number << SHIFT
        assert rows[-1][1] == (number + 1) << SHIFT
        for before, after in pairwise(rows):
            assert before[1] == after[0]
            assert before[2] != after[2]
            assert _expected(name, after[0] - 1) == before[2]
            assert _expected(name, after[0]) == after[2]
            assert after[3] >= after[0] + before[2]


@pytest.mark.parametrize(
    ("name", "change", "shift"),
    [("America/New_York", "2026-11-01T06:00:00Z", -3600), ("Pacific/Apia", "2011-12-30T10:00:00Z", 86400)],
)
def test_chunk_that_begins_just_after_a_clock_change_includes_the_change(
    name: str, change: str, shift: int
) -> None:
    # No real chunk begins there today; the next release of the zone rules may put one there.
    second = (datetime.fromisoformat(change) - EPOCH) // timedelta(seconds=1)
    old, new = _expected(name, second - 1), _expected(name, second)
    assert new - old == shift
    for late in (0, 1, 1800):
        _, rows = zone_named(name)._build(second + late, second + 86400)
        assert rows[0] == (second, second + 86400, new, second + old)


def test_names() -> None:
    assert len(NAMES) > 500
    assert {"UTC", "Europe/Berlin", "US/Pacific", "Etc/GMT+5"} <= set(NAMES)
    assert not {"Factory", "localtime", "posixrules"} & set(NAMES)
