"""Firing order, the recovery rate of late runs, and when that rate rises."""

from __future__ import annotations

from collections import Counter

from beatshard.firing.due_batches import LATE_S, PATIENCE_S, TOGETHER, DueBatches

NOW = 1000.0
OLD = NOW - LATE_S - 1


def fire(due: DueBatches, now: float, batch: int = 2000) -> Counter[int]:
    """Pick until nothing may be fired, as if every pick returned a full batch."""
    fired: Counter[int] = Counter()
    while (pick := due.pick(now, batch, 1000)) is not None:
        for partition in pick.due:
            fired[partition] += pick.limit if pick.late else 1
        if pick.late:
            due.spend(pick.limit * len(pick.due))
    return fired


def test_on_time_triggers_go_first_and_are_not_rate_limited() -> None:
    due = DueBatches(10)
    due.replace([(OLD, 1, 1000), (NOW - 1, 2, 1), (NOW + 1, 3, 1)], NOW)
    first = due.pick(NOW, 2000, 1000)
    assert first is not None
    assert (first.due, first.late) == ({2: NOW - 1}, False)
    assert fire(due, NOW) == {1: 10}
    assert fire(due, NOW + 1) == {3: 1, 1: 10}


def test_late_partition_is_entirely_in_the_late_lane() -> None:
    due = DueBatches(10)
    due.replace([(OLD, 1, 500), (NOW, 1, 5)], NOW)
    due.add(NOW, 1, NOW)
    due.add(OLD, 2, NOW)
    pick = due.pick(NOW, 2000, 1000)
    assert pick is not None
    assert (pick.late, set(pick.due), pick.limit) == (True, {1, 2}, 5)


def test_late_triggers_come_at_the_rate() -> None:
    due = DueBatches(100)
    due.replace([(OLD - n, n, 1000) for n in range(200)], NOW)
    total = sum(sum(fire(due, NOW + step / 20).values()) for step in range(201))
    assert 1000 <= total <= 1100, "ten seconds at 100 and the second it began with"


def test_oldest_triggers_go_first_in_small_batches() -> None:
    due = DueBatches(1000)
    due.replace([(OLD - n, n, 9) for n in range(200)], NOW)
    pick = due.pick(NOW, 2000, 1000)
    assert pick is not None
    assert set(pick.due) == set(range(200 - TOGETHER, 200))
    assert pick.limit == 1000 // TOGETHER


def test_loop_sleeps_until_there_are_tokens() -> None:
    due = DueBatches(10)
    assert due.wake_at(NOW) is None
    due.replace([(NOW + 5, 2, 1)], NOW)
    assert due.wake_at(NOW) == NOW + 5
    due.replace([(OLD, 1, 100), (NOW + 5, 2, 1)], NOW)
    fire(due, NOW)
    woken = due.wake_at(NOW)
    assert woken is not None
    assert NOW < woken < NOW + 1


def test_recovery_rate_doubles_while_lateness_grows() -> None:
    due = DueBatches(10)
    rates = []
    for second in range(int(3 * PATIENCE_S)):
        due.replace([(OLD, 1, 1000)], NOW + second)
        rates.append(due.recovery_rate)
    assert rates[0] == 10
    assert rates[-1] == 40
    due.replace([], NOW + 1000)
    assert due.recovery_rate == 10


def test_rate_stays_while_the_backlog_grows_younger() -> None:
    due = DueBatches(10)
    for second in range(int(3 * PATIENCE_S)):
        due.replace([(OLD - 1000 + 3.0 * second, 1, 1000)], NOW + second)
    assert due.recovery_rate == 10


def test_burst_that_takes_long_is_not_late() -> None:
    """Runs that became due while the node owned the partition and kept firing wait only for earlier runs."""
    due = DueBatches(10)
    due.own([1], NOW - 100)
    for second in range(30):
        due.pick(NOW + second, 1, 1000)
        due.replace([(NOW, 1, 1000)], NOW + second)
        pick = due.pick(NOW + second, 1, 1000)
        assert pick is not None
        assert not pick.late


def test_triggers_due_before_a_takeover_are_late() -> None:
    due = DueBatches(10)
    due.own([1, 2], NOW - 100)
    due.pick(NOW - 1, 1, 1)
    due.own([2, 3], NOW)
    due.replace([(OLD, 3, 1)], NOW)
    pick = due.pick(NOW, 1, 1)
    assert pick is not None
    assert pick.late
    due.own([1, 3], NOW + 1)
    due.replace([(OLD, 1, 1)], NOW + 1)
    pick = due.pick(NOW + 2, 1, 1)
    assert pick is not None
    assert pick.late, "given up and taken again"


def test_triggers_due_before_a_stall_ended_are_late() -> None:
    due = DueBatches(10)
    due.own([1], NOW - 100)
    due.pick(NOW - LATE_S - 5, 1, 1)
    due.replace([(OLD, 1, 1)], NOW)
    pick = due.pick(NOW, 1, 1)
    assert pick is not None
    assert pick.late
