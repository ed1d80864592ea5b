"""Conditions name exactly their days, and a scan visits each day once."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from uuid import uuid4

import pytest

from tests.support.databases import scalar
from tests.support.table import Table
from tocsin.store.runs.manual import key_of
from tocsin.store.schema import days
from tocsin.store.shards.day_ranges import MAX_DAYS, Days, groups, scan

NOON = datetime(2027, 3, 1, 12, tzinfo=UTC)
DAY = timedelta(days=1)


def test_neighbouring_days_are_one_range() -> None:
    assert Days.of([NOON + 9 * DAY, NOON, NOON + DAY]).bind("ON_DAYS(at)") == (
        "(at >= timestamptz '2027-03-01 UTC' AND at < timestamptz '2027-03-03 UTC'"
        " OR at >= timestamptz '2027-03-10 UTC' AND at < timestamptz '2027-03-11 UTC' OR at < timestamptz '-infinity')"
    )
    assert Days.of([]).bind("ON_DAYS(at)") == "(false)"


def test_children_of_a_workflow_before_midnight_may_be_in_the_next_day() -> None:
    late, early = (key_of(uuid4(), NOON.replace(hour=hour, minute=30)) for hour in (23, 22))
    assert (Days.with_children([late]), Days.with_children([early])) == (
        Days.of([NOON, NOON + DAY]),
        Days.of([NOON]),
    )


def test_groups_have_few_days_and_every_item() -> None:
    keys = [key_of(uuid4(), NOON - age * DAY) for age in range(MAX_DAYS + 1) for _ in range(2)]
    assert groups(keys, lambda key: key) == [keys[:-2], keys[-2:]]


@pytest.mark.slow
@pytest.mark.parametrize("oldest_first", [False, True])
def test_scan_reads_each_day_once_and_releases_its_locks(table: Table, oldest_first: bool) -> None:
    ages = [0, 1, 3, 2 + MAX_DAYS, 3 + MAX_DAYS, 300]
    days.ensure(table.conn, [days.day_of(table.now() - age * DAY) for age in ages])
    job = table.job()
    times = [table.run(job, back=age * 86_400).scheduled_at for age in ages]
    statement = f"SELECT scheduled_at FROM runs WHERE ON_DAYS(scheduled_at) ORDER BY 1 {'' if oldest_first else 'DESC'}"
    with table.conn.transaction():
        rows = scan(
            table.conn, lambda window: table.conn.execute(window.bind(statement)), oldest_first=oldest_first
        )
        assert [at for (at,) in rows] == sorted(times, reverse=not oldest_first)
        is_locked = "SELECT count(*) FROM pg_locks WHERE pid = pg_backend_pid() AND relation = %s::regclass"
        assert scalar(table.conn, is_locked, days.name_of("runs", days.day_of(times[-1]))) == 0
