"""A window admits a task for each one that is recorded."""

from __future__ import annotations

from functools import partial

from tests.beatshard.celery_beat.sending import due_run
from tocsin_tasks.celery_tasks.windows import MAX_UNRECORDED_TASKS, Window
from tocsin_tasks.execution.attempts import Attempt


def test_only_an_attempt_with_a_place_passes_one_on():
    window, sent = Window(), []
    attempts = [
        Attempt(claimed=due_run("tick"), deadline=0, lease_end=0) for _ in range(MAX_UNRECORDED_TASKS + 3)
    ]
    for attempt in attempts:
        window.enter(attempt, partial(sent.append, attempt))
    *admitted, timed_out, next_attempt, _ = attempts
    timed_out.on_removed()
    assert sent == admitted
    admitted[0].on_removed()
    assert sent == [*admitted, next_attempt]
