"""A reset continues in another run, from a copy of the history."""

from __future__ import annotations

import asyncio

import pytest

from tocsin import activity, workflow
from tocsin.workflows.history.events import Event, Kind
from workflows.handover import RUN, HandedOver, stored, taken_over

SECOND, THIRD = "run_" + "1" * 46, "run_" + "2" * 46


@activity
def register(run_id: str) -> str:
    return run_id


@workflow
async def callbacks(chapter: int = 1) -> None:
    for _ in range(5):
        await register(workflow.info().run_id)
    if chapter < 3:
        await asyncio.sleep(1)
        workflow.continue_as_new(chapter + 1)


@pytest.mark.parametrize("ended", [1, 6])  # activities; the sixth is in the second chapter
def test_run_id_is_that_of_the_original_run(ended: int) -> None:
    flow = HandedOver(callbacks)
    while [event.kind for event in flow.history].count(Kind.ACTIVITY_ENDED) < ended:
        flow.go_on()
    history, before = list(flow.history), RUN
    for run_id in (SECOND, THIRD):
        execution = taken_over(callbacks, history, run_id)
        reset = Event(kind=Kind.RESET, at=flow.now, data={"from": before, "to": run_id})
        history += map(stored, execution.answer([reset]))
        seq = execution.pending[0].seq
        again = Event(kind=Kind.ACTIVITY_ENDED, at=flow.now, data={"seq": seq, "result": ""})
        history += map(stored, execution.answer([again]))
        taken_over(callbacks, history, run_id)
        assert history[-1].data["args"] == [run_id]
        before = run_id
