"""A tick that began before ownership became uncertain does not confirm ownership."""

from __future__ import annotations

from beatshard.coordination.held_partitions import HeldPartitions, View

HELD = frozenset({1, 2, 3})


def view(valid_until: float = 10.0) -> View:
    return View(
        partitions=HELD, assigned=frozenset({1, 2}), members=frozenset({"me"}), valid_until=valid_until
    )


def test_doubt_outdates_the_tick_that_is_under_way() -> None:
    held = HeldPartitions(lambda: 0.0)
    before = held._doubts
    held._doubt()
    held._publish(view(), before)
    assert held.held() == frozenset()
    assert held.members() == {"me"}, "what was seen is not forgotten"
    held._publish(view(), held._doubts)
    assert held.held() == HELD


def test_forgetting_is_a_doubt_as_well() -> None:
    held = HeldPartitions(lambda: 0.0)
    before = held._doubts
    held._publish(view(), before)
    held.release({1})
    held._forget()
    held._publish(view(), before)
    assert held.held() == frozenset()
    assert held._releasing() == frozenset(), "what was released belonged to what is forgotten"


def test_release_asks_for_a_tick_and_is_never_held_in_between() -> None:
    now = 0.0
    held = HeldPartitions(lambda: now)
    held._publish(view(), held._doubts)
    assert held.surplus() == {3}
    held.release({3, 7})
    assert held.changes.is_set()
    assert held._releasing() == {3}, "7 was never held"
    assert held.held() == {1, 2}
    held._remove_released({3})
    assert held.held() == {1, 2}
    assert held.surplus() == frozenset()
    now = 10.0
    assert held.held() == frozenset()
    assert held.surplus() == frozenset(), "nothing to release that is not held"
