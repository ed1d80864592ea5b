"""The judge's rule for jobs with `after`, on constructed histories: "report" runs every 10 s after "extract" (every 5 s)."""

from __future__ import annotations

from dataclasses import replace

import pytest

from chaos.history import STOPPED, Change, Fault, History, Job, instant
from tests.ops.chaos.histories import EVERY, START, arrival, run, scheduled_us, sound, verdicts

EXTRACT = "1" * 32
TIMES = (5, 10, 15, 20, 25, 30)
TAKES = 0.8  # seconds until the receiver answers a run of "extract"


def dependent(every: int = 5) -> History:
    """Each run of "report" arrives 1 s after its scheduled time."""
    history = sound("after", after=("extract",))
    extract = Job("extract", "upstream", EXTRACT, seconds=TAKES)
    schedule = {"every": f"{every}s", "anchor": instant(START).isoformat()}
    extract.changes = [
        Change("create", schedule, START, START + 0.5),
        Change("pause", STOPPED, START + 39, START + 39.5),
    ]
    history.jobs[0].changes[0] = Change("create", EVERY, START + 6, START + 7)
    history.jobs.append(extract)
    history.arrivals = [arrival(second, delay=1) for second in (10, 20, 30)]
    times = [second for second in (*TIMES, 35) if second % every == 0]
    history.arrivals += [replace(arrival(second), job_id=EXTRACT) for second in times]
    history.runs += [replace(run(second), job_id=EXTRACT) for second in times]
    return history


def delay(history: History, second: int, seconds: float, attempt: int = 1) -> None:
    """Let the successful attempt of "extract" arrive later."""
    arrivals, runs = history.arrivals, history.runs
    place = next(i for i, a in enumerate(arrivals) if a.run == (EXTRACT, scheduled_us(second)))
    late = replace(arrival(second, delay=seconds, attempt=attempt), job_id=EXTRACT)
    arrivals[place : place + 1] = [late] if attempt == 1 else [arrivals[place], late]
    place = next(
        i for i, r in enumerate(runs) if (r.job_id, r.scheduled_us) == (EXTRACT, scheduled_us(second))
    )
    runs[place] = replace(runs[place], attempt=attempt)


def test_runs_that_wait_for_their_period_are_green() -> None:
    assert verdicts(dependent()) == set()


@pytest.mark.parametrize("second", [15, 20])
def test_run_before_the_end_of_any_upstream_run_of_its_period(second: int) -> None:
    history = dependent()
    delay(history, second, 21 - second - TAKES + 0.1)
    assert "premature" in verdicts(history)


def test_upstream_run_counts_from_its_successful_attempt() -> None:
    history = dependent()
    delay(history, 20, 1.5, attempt=2)
    assert "premature" in verdicts(history)


@pytest.mark.parametrize("status", ["failed", "skipped", "running"])
def test_run_after_an_upstream_run_without_success(status: str) -> None:
    history = dependent()
    history.runs = [
        replace(each, status=status)
        if (each.job_id, each.scheduled_us) == (EXTRACT, scheduled_us(15))
        else each
        for each in history.runs
    ]
    assert "premature" in verdicts(history)


def test_without_a_time_in_the_period_the_last_one_before_counts() -> None:
    """With "extract" at 15 and 30, the run of "report" at 20 waits for the one at 15, and the run at 10 for none."""
    history = dependent(every=15)
    assert verdicts(history) == set()
    delay(history, 15, 5.5)
    assert "premature" in verdicts(history)


def test_run_is_late_from_the_success_of_its_last_upstream_run() -> None:
    history = dependent()
    history.faults = [Fault(kind="kill-worker", target="worker0", start=START + 20, end=START + 21)]
    delay(history, 20, 6)
    place = next(i for i, a in enumerate(history.arrivals) if a == arrival(20, delay=1))
    history.arrivals[place] = arrival(20, delay=8)
    assert verdicts(history) == set()
    history.arrivals[place] = arrival(20, delay=14)
    assert verdicts(history) == {"late"}


@pytest.mark.parametrize(("status", "verdict"), [("skipped", "missed"), ("scheduled", "stuck")])
def test_run_that_gave_up_or_waits_for_ever(status: str, verdict: str) -> None:
    history = dependent()
    history.runs[1] = run(20, status, reason="upstream")
    history.arrivals.remove(arrival(20, delay=1))
    assert verdict in verdicts(history)
