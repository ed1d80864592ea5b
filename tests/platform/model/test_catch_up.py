"""One table of missed times, for an outage of the nodes, of the workers and of the broker."""

from __future__ import annotations

from datetime import timedelta

import pytest

from tests.beatshard.celery_beat.sending import NOW, claimed
from tests.platform.store.attempts.test_overdue import missed, queued
from tocsin import schedules
from tocsin.model.catch_up import decide_catch_up
from tocsin.model.job import CatchUpPolicy
from tocsin_tasks.celery_tasks.missed_times import MissedTimes

HOUR = 3600
SCHEDULE = {"everySec": 2 * HOUR, "anchor": (NOW - timedelta(hours=5)).isoformat()}
# The ages of the due times in hours, and of those that run.
CASES = pytest.mark.parametrize(
    ("policy", "due", "kept"),
    [
        ({"mode": "latest", "windowSec": 4 * HOUR}, [5, 3, 1], [1]),
        ({"mode": "none", "windowSec": 4 * HOUR}, [5, 3, 1], []),
        ({"mode": "all", "windowSec": 4 * HOUR}, [5, 3, 1], [5, 3, 1]),
        ({"mode": "latest", "windowSec": 4 * HOUR}, [3, 1], [3, 1]),
        ({"mode": "none", "windowSec": 4 * HOUR}, [3, 1], [3, 1]),
        ({}, [1], [1]),
        ({"mode": "none"}, [1], []),
    ],
)


@CASES
def test_outage_of_the_nodes(policy, due, kept):
    schedule, at, fired = schedules.parse(SCHEDULE), NOW - timedelta(hours=due[0]), []
    while at <= NOW:
        decision = decide_catch_up(schedule, CatchUpPolicy.model_validate(policy), at, NOW)
        fired += [(NOW - decision.fire) / timedelta(hours=1)] if decision.fire else []
        at = decision.next
    assert fired == kept


@CASES
def test_outage_of_the_workers(database_url, table, policy, due, kept):
    keys = queued(table, [age * HOUR for age in due], catchUp=policy)
    assert missed(database_url, keys) == [age not in kept for age in due]


@CASES
def test_outage_of_the_broker(policy, due, kept):
    times = MissedTimes()
    assert [
        age for age in due if not times.has(claimed(age * HOUR, catchUp=policy, schedule=SCHEDULE), NOW)
    ] == kept
