"""Idempotency keys in replays, and in histories of earlier releases. The random ledgers test restores."""

from __future__ import annotations

from dataclasses import replace

from tocsin import activity, workflow
from tocsin.ids import parse_run_id
from tocsin.workflows.engine.execution import Execution
from tocsin.workflows.engine.repair import corrected_key
from tocsin.workflows.history.events import Event, Kind, without
from tocsin.workflows.simulator.flow import RUN_ID, START


@activity
def charge(cents: int) -> None: ...


@workflow
async def instalments(cents: int) -> None:
    for _ in range(3):
        await charge(cents)


def started(cents: int = 5, origin: str = "start") -> tuple[Execution, list[Event]]:
    execution, data = Execution(instalments, RUN_ID), {"args": [cents], "kwargs": {}, "origin": origin}
    return execution, execution.answer([Event(kind=Kind.STARTED, at=START, data=data)])


def next_key(execution: Execution) -> str:
    ended = Event(kind=Kind.ACTIVITY_ENDED, at=START, data={"seq": execution.pending[0].seq, "result": None})
    return str(execution.answer([ended])[-1].data["runId"])


def replayed(history: list[Event]) -> Execution:
    execution = Execution(instalments, RUN_ID)
    execution.replay(history)
    return execution


def test_key_depends_on_the_start_the_arguments_and_the_count() -> None:
    execution, history = started()
    keys = [events[-1].data["runId"] for _, events in (started(), started(cents=6), started(origin="other"))]
    assert keys[0] == history[-1].data["runId"]
    assert len({*keys, next_key(execution), next_key(execution)}) == 5
    assert all(map(parse_run_id, keys))


def test_keys_do_not_change_between_releases() -> None:
    """After a restore of the database, a newer release must compute the keys that the work already had."""
    execution, history = started()
    assert history[-1].data["runId"] == "run_b03401b38b2d3f2174bfe16d0e19591000000000000000"
    assert history[-1].data["firstRun"] == "run_000000000000800de800ecd7a4fb200000000000000001"
    assert next_key(execution) == "run_429d8dd285c78e7f721d50a6444f07ce00000000000000"


def test_replay_continues_with_the_same_keys() -> None:
    execution, history = started()
    other = replayed(history)
    assert other.pending == execution.pending
    assert next_key(other) == next_key(execution)


def test_step_of_an_earlier_release_keeps_its_run_id_as_key() -> None:
    execution = replayed(
        [replace(event, data=without(event.data, "runId", "firstRun")) for event in started()[1]]
    )
    assert "runId" not in execution.pending[0].data


def test_corrected_call_keeps_its_key_and_recognizes_restored_arguments() -> None:
    first, second = (started(cents)[1][-1].data for cents in (5, 6))
    restored = corrected_key(second | corrected_key(first, second), first)
    assert restored["runId"] == first["runId"]
    assert restored["variants"][0] == restored["variants"][2] != restored["variants"][1]
