"""Rejected messages are retried in order, with a backoff that resets after a quiet period."""

from __future__ import annotations

from beatshard.publishing.rabbitmq import FIRST_PAUSE, MAX_PAUSE, ReturnedMessages


def test_returned_messages_are_resent_together_in_order() -> None:
    returned: ReturnedMessages[int] = ReturnedMessages()
    for item in (1, 2, 3):
        returned.add(item, 100.0)
    assert returned.due(100.0 + FIRST_PAUSE / 2) == []
    assert returned.due(100.0 + FIRST_PAUSE) == [1, 2, 3]
    assert (returned.due(200.0), len(returned)) == ([], 0)


def test_backoff_grows_during_rejections_and_then_resets() -> None:
    returned: ReturnedMessages[int] = ReturnedMessages()
    now, pauses = 0.0, []
    for _ in range(10):
        returned.add(1, now)
        began = now
        while not returned.due(now):
            now += 0.01
        pauses.append(round(now - began, 1))
    assert pauses[:4] == [0.1, 0.2, 0.4, 0.8]
    assert pauses[-1] == MAX_PAUSE
    now += 3 * MAX_PAUSE
    returned.add(1, now)
    assert returned.due(now + FIRST_PAUSE) == [1]
