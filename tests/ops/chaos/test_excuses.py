"""Deviations that a fault does or does not excuse, and the catch-up guarantees, on constructed histories."""

from __future__ import annotations

import pytest

from chaos import faults
from chaos.catchup import WINDOW
from chaos.history import Change, Fault, Gap, History, instant
from chaos.times import LATE, LOSES_LEASE, REACH, recovery
from tests.ops.chaos.histories import JOB, START, arrival, lost, run, scheduled_us, sound, verdicts

EVERY = {"every": "4s", "anchor": instant(START).isoformat()}


def fault(kind: str, start: float, end: float, target: str = "beat0") -> Fault:
    return Fault(kind=kind, target=target, start=START + start, end=START + end)


def test_every_fault_has_a_reach() -> None:
    assert REACH.keys() == faults.FULL.keys() | {"none"}
    assert faults.FULL.keys() >= LOSES_LEASE


@pytest.mark.parametrize("kind", ["kill-beat", "stop-beat", "outage", "restart-postgres"])
def test_run_long_after_a_fault_is_late(kind: str) -> None:
    history = sound()
    history.arrivals[2] = arrival(30, delay=LATE + 0.5)
    history.faults = [fault(kind, 1, 30 - REACH[kind] + 1, "all")]
    assert verdicts(history) == set()
    history.faults = [fault(kind, 1, 30 - REACH[kind] - 1, "all")]
    assert verdicts(history) == {"late"}


def test_hanging_target_excuses_no_late_run() -> None:
    history = sound()
    history.arrivals[2] = arrival(30, delay=LATE + 0.5)
    history.faults = [fault("hanging-target", 20, 40, "")]
    assert verdicts(history) == {"late"}


def test_recovery_that_takes_too_long_is_late() -> None:
    """A fault excuses runs that were due during it, but only until its recovery window ends."""
    history = sound()
    history.faults = [fault("kill-beat", 9, 11)]
    history.arrivals[0] = arrival(10, delay=1 + REACH["kill-beat"] + LATE - 0.5)
    assert verdicts(history) == set()
    assert recovery(history) == pytest.approx(REACH["kill-beat"] + LATE - 0.5)
    history.arrivals[0] = arrival(10, delay=1 + REACH["kill-beat"] + LATE + 0.5)
    assert verdicts(history) == {"late"}


def test_recovery_is_measured_only_if_a_run_was_due_afterwards() -> None:
    history = sound()
    assert recovery(history) is None
    history.faults = [fault("kill-beat", 12, 14)]
    assert recovery(history) == 0
    history.faults = [fault("kill-beat", 26, 28)]
    assert recovery(history) is None


def test_wait_for_an_earlier_run_does_not_count_as_recovery() -> None:
    history = sound()
    history.faults = [fault("kill-beat", 9, 11)]
    history.arrivals[0] = arrival(10, delay=9)
    assert recovery(history) == pytest.approx(8)
    history.jobs[0].kind = "queue"
    assert recovery(history) is None


def test_fault_of_one_database_excuses_nothing_of_another() -> None:
    history = sound()
    history.shards = 2  # the job's partition is 0
    history.arrivals[0] = arrival(10, delay=5)
    history.faults = [fault("restart-postgres", 9, 11, "pg0")]
    assert verdicts(history) == set()
    history.faults = [fault("restart-postgres", 9, 11, "pg1")]
    assert verdicts(history) == {"late"}


def repeated() -> History:
    history = sound()
    history.arrivals.append(arrival(10, delay=5, attempt=2))
    history.attempts = lost(10)
    return history


@pytest.mark.parametrize(
    ("cause", "justified"),
    [
        (fault("kill-worker", 9, 11, "worker0"), True),
        (fault("kill-worker", 9, 11, "worker1"), False),
        (fault("part-worker-postgres", 9, 11, "worker0-pg answers"), True),
        (fault("outage", 9, 11, "all nodes and workers"), True),
        (fault("restart-postgres", 9, 11, "pg0"), True),
        (fault("kill-beat", 9, 11), False),
        (fault("kill-rabbitmq-leader", 9, 11, "rabbit1"), False),
        (fault("kill-worker", 1, 5, "worker0"), False),
        (fault("kill-worker", 16, 18, "worker0"), False),
    ],
)
def test_further_attempt_needs_a_fault_of_its_worker(cause: Fault, justified: bool) -> None:
    history = repeated()
    history.faults = [cause]
    assert verdicts(history) == (set() if justified else {"unjustified"})


def test_response_that_the_target_never_sent_justifies_no_retry() -> None:
    history = repeated()
    history.attempts = lost(10, reason="http_status")
    history.faults = [fault("kill-worker", 9, 11, "worker0")]
    assert verdicts(history) == {"unjustified"}


def dropped(kind: str, *, first: float, last: float, at: float) -> History:
    """Return the history of a job that runs every 4 s until 40, under a policy that drops missed times.

    No run was created in [first, last]; the gap was reported at `at`.
    """
    history = sound(kind)
    history.jobs[0].changes[0] = Change("create", EVERY, START + 1, START + 2)
    history.jobs[0].changes[1] = Change("pause", {}, START + 41, START + 42)
    times = [second for second in range(4, 41, 4) if not first <= second <= last]
    history.runs = [run(t, created_at=START + (max(t, at) if first <= t <= at else t)) for t in times]
    history.arrivals = [arrival(t, delay=max(0.0, at - t if first <= t <= at else 0.0) + 0.1) for t in times]
    history.gaps = [Gap(job_id=JOB, first=scheduled_us(first), last=scheduled_us(last), recorded=START + at)]
    history.faults = [fault("outage", first - 1, at - 1, "all")]
    return history


def test_catch_up_policies_may_drop_times_in_an_outage() -> None:
    assert verdicts(dropped("latest", first=8, last=20, at=25)) == set()
    assert verdicts(dropped("none", first=8, last=24, at=25)) == set()


def test_catch_up_latest_keeps_the_last_time() -> None:
    assert verdicts(dropped("latest", first=8, last=24, at=25)) == {"missed"}


def test_none_keeps_none() -> None:
    assert verdicts(dropped("none", first=8, last=16, at=25)) == {"wrong"}


def test_within_the_window_nothing_is_dropped() -> None:
    assert WINDOW > 9
    assert verdicts(dropped("latest", first=8, last=12, at=17)) == {"missed"}


def test_dropped_time_without_a_fault_is_a_violation() -> None:
    history = dropped("latest", first=8, last=20, at=25)
    history.faults = [fault("kill-beat", 30, 31)]
    assert "missed" in verdicts(history)


@pytest.mark.parametrize("kind", ["latest", "none"])
def test_running_a_time_that_must_be_dropped_is_a_violation(kind: str) -> None:
    history = dropped(kind, first=8, last=24, at=25)
    history.gaps = []
    missing = [8, 12, 16, 20, 24]
    history.runs += [run(second, created_at=START + 25) for second in missing]
    history.arrivals += [arrival(second, delay=25.1 - second) for second in missing]
    assert verdicts(history) == {"wrong"}


def test_catch_up_all_drops_nothing() -> None:
    history = dropped("latest", first=8, last=20, at=25)
    history.jobs[0].kind = "plain"
    history.jobs[0].changes[1:] = []
    history.ended = START + 41
    assert verdicts(history) == {"missed"}
