"""Both the implementation and the oracle must reproduce the recorded instants."""

from __future__ import annotations

import pytest

from tests.platform.schedules import oracle
from tests.platform.schedules.recorded import FiresCase, fires_cases
from tocsin.schedules import CronSchedule, count_between, latest_at_or_before, next_after, parse

CASES = fires_cases()


@pytest.mark.parametrize("case", CASES, ids=str)
def test_next_after_gives_the_recorded_instants(case: FiresCase) -> None:
    schedule = parse({"cron": case.expression, "timeZone": case.zone})
    assert isinstance(schedule, CronSchedule)
    assert schedule.plan.table.wildcard == case.wildcard
    fire_times, at = [], case.start
    while (at := next_after(schedule, at)) is not None and at <= case.end:
        fire_times.append(at)
    assert fire_times == case.fires
    assert count_between(schedule, case.start, case.end, 10**6) == (len(case.fires), False)
    latest = case.fires[-1] if case.fires else None
    assert latest_at_or_before(schedule, case.end, case.start) == latest


@pytest.mark.long
@pytest.mark.parametrize("case", CASES, ids=str)
def test_judge_gives_the_recorded_instants(case: FiresCase) -> None:
    assert oracle.fires(case.expression, case.zone, case.start, case.end) == case.fires


def test_recorded_cases_cover_every_kind() -> None:
    assert len(CASES) == 250
    assert sum(case.around in ("spring-forward", "fall-back") for case in CASES) >= 150
