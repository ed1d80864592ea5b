"""Times as people type them."""

from __future__ import annotations

import random
from contextlib import suppress
from datetime import UTC, datetime

import pytest

from tocsin.errors import ScheduleError
from tocsin.schedules.typed_times import bounds_of, parse_time

NOW = datetime(2026, 3, 29, 22, 30, tzinfo=UTC)  # 00:30 on the 30th in Berlin, after a day of 23 hours


@pytest.mark.parametrize(
    ("text", "first", "last"),
    [
        ("now", "03-29 22:30:00", None),
        ("0:15", "03-29 22:15:00", None),
        ("07:00", "03-29 05:00:00", None),
        ("today 07:00:30", "03-30 05:00:30", None),
        ("Yesterday", "03-28 23:00:00", "03-29 21:59:59"),
        ("2026-01-05", "01-04 23:00:00", "01-05 22:59:59"),
        ("2026-01-05 07:00", "01-05 06:00:00", None),
        ("2026-01-05T07:00Z", "01-05 07:00:00", None),
    ],
)
def test_time_is_resolved_in_the_zone(text: str, first: str, last: str | None) -> None:
    bounds = bounds_of(parse_time(text), "Europe/Berlin", NOW)
    assert [f"{time.astimezone(UTC):%m-%d %T}" for time in bounds] == [first, last or first]


@pytest.mark.parametrize("text", ["", "24:00", "today07:00", "2026-02-30", "soon"])
def test_other_text_is_refused_with_examples(text: str) -> None:
    with pytest.raises(ScheduleError, match="07:00, yesterday or now"):
        parse_time(text)


def test_random_text_is_resolved_or_refused() -> None:
    draw = random.Random(1)
    pieces = [
        "0001-01-01",
        "9999-12-31",
        "2026-03-29",
        "T",
        " ",
        "02:30",
        ":59",
        "+14:00",
        "Z",
        "today",
        "now",
    ]
    for _ in range(3000):
        with suppress(ScheduleError):
            first, last = bounds_of(
                parse_time("".join(draw.choices(pieces, k=draw.randint(1, 4)))), "Europe/Berlin", NOW
            )
            assert first.astimezone(UTC) <= last
