"""Guarantees for workflow code: children, chapters, patches, reproducible random values, and ordered sets."""

from __future__ import annotations

import asyncio
import random
from dataclasses import replace
from datetime import timedelta
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tocsin import activity, workflow
from tocsin.ids import own_run, parse_run_id
from tocsin.workflows.engine.execution import Execution
from tocsin.workflows.errors import ActivityError, DeterminismError
from tocsin.workflows.history.events import INPUTS, Event, Kind
from tocsin.workflows.testing import START, Slow, run, start

RUN = "run_" + "0" * 46


@activity(retryPolicy={"maxAttempts": 1})
def double(number: int) -> int:
    if number < 0:
        raise ValueError(number)
    return 2 * number


@workflow
async def part(number: int) -> int:
    await asyncio.sleep(10)
    return int(await double(number))


@workflow
async def parent() -> list[Any]:
    inlined = await part(1)
    children = await asyncio.gather(part.child(2), part.child(3))
    run_id = part.detached(4)
    try:
        await part.child(-1)
    except ActivityError as error:
        failed = error.error
    return [inlined, *children, run_id[:4], failed]


def test_children() -> None:
    done = run(parent)
    assert done.result == [2, 4, 6, "run_", "ActivityError: test_code.double failed: ValueError: -1".replace(
        "test_code.", f"{__name__}.")]  # fmt: skip
    assert done.took == timedelta(seconds=30)


def test_runs_of_a_workflow_have_a_job_of_their_own_in_its_partition() -> None:
    key = parse_run_id("run_01932f0aa0007abc8def0123456789ab" + "06291234567890")
    assert key is not None
    own = own_run(key, 3)
    assert (own.partition, own.scheduled_us) == (key.partition, key.scheduled_us + 3)
    assert own.job_id not in (key.job_id, own_run(own, 3).job_id)
    assert own.job_id == own_run(key, 4).job_id


@workflow
async def poll(seen: int = 0, first: str = "") -> str:
    reasons: list[str] = []
    first = first or str(workflow.uuid4())

    @workflow.signal
    def stop(word: str) -> None:
        reasons.append(word)

    for _ in range(10):
        await double(seen)
        await asyncio.sleep(60)
        seen += 1
        if reasons:
            return f"{reasons[0]} after {seen} in chapter {workflow.info().chapter}, {first[:8]}"
    workflow.continue_as_new(seen, first=first)


@pytest.mark.slow
def test_workflow_that_continues_as_new_keeps_a_short_history() -> None:
    flow = start(poll)
    flow.advance("1h")
    flow.signal("stop", "enough")
    done = flow.finish()
    assert str(done.result).startswith("enough after 61 in chapter 7")
    numbers = [n for n, event in enumerate(done.history) if event.kind is Kind.CONTINUED]
    assert len(numbers) == 6
    again = Execution(poll, RUN)
    again.events = numbers[-1]
    again.replay(done.history[numbers[-1] :])  # the last chapter is enough
    assert again.ended
    assert again.events == len(done.history)


@workflow
async def too_soon(chapter: int = 1) -> int:
    if chapter == 1:
        await asyncio.sleep(5)
        workflow.continue_as_new(2)
    got: list[int] = []

    @workflow.signal
    def number(value: int) -> None:
        got.append(value)

    await workflow.until(lambda: got)
    return got[0]


def test_unread_signal_is_passed_to_the_next_chapter() -> None:
    flow = start(too_soon)
    flow.signal("number", 42)
    assert flow.finish().result == 42


@workflow
async def before(number: int) -> int:
    await asyncio.sleep(5)
    return int(await double(number))


@workflow
async def after(number: int) -> int:
    if workflow.patched("no sleep"):
        number += 1
    else:
        await asyncio.sleep(5)
    return int(await double(number))


def test_patched_code_keeps_the_old_branch_for_old_workflows() -> None:
    old = run(before, 1).history
    Execution(after, RUN).replay(old)
    with pytest.raises(DeterminismError, match=r"event 2 is 'timer scheduled 1', .* workflow.patched"):
        Execution(part_without_sleep, RUN).replay(old)
    new = run(after, 1)
    assert new.result == 4
    Execution(after, RUN).replay(new.history)
    with pytest.raises(DeterminismError, match=r"event 2 is the patch 'no sleep'.*deprecate_patch"):
        Execution(cleaned, RUN).replay(new.history)
    start_event, marker, *later = new.history
    of_earlier_release = replace(marker, data={"name": "no sleep"})
    Execution(cleaned, RUN).replay([start_event, of_earlier_release, *later])


@workflow
async def part_without_sleep(number: int) -> int:
    return int(await double(number))


@workflow
async def cleaned(number: int) -> int:
    return int(await double(number + 1))


@workflow
async def by_chance() -> list[Any]:
    looked = workflow.side_effect(random.random)
    await asyncio.sleep(1)
    again = workflow.side_effect(random.random)
    return [looked, again, workflow.random().random(), str(workflow.uuid4()), workflow.now().isoformat()]


def test_random_values_are_reproducible() -> None:
    done = run(by_chance)
    assert done.result[0] != done.result[1]
    assert done.result[4] == (START + timedelta(seconds=1)).isoformat()
    execution = Execution(by_chance, RUN)
    execution.replay(done.history)
    assert execution.ended


@workflow
async def first_ones() -> list[int]:
    waiting = {asyncio.ensure_future(double(number)) for number in range(20)}
    order = []
    while waiting:
        done, waiting = await asyncio.wait(waiting, return_when=asyncio.FIRST_COMPLETED)
        for task in done:
            order.append(int(await double(task.result())))  # noqa: PERF401
    return order


def test_sets_of_tasks_have_an_order() -> None:
    assert sorted(run(first_ones, order=random.Random(7)).result) == [4 * n for n in range(20)]


def test_cached_execution_replays_new_events() -> None:
    history = run(parent).history
    kept = Execution(parent, RUN)
    inputs = [n for n, event in enumerate(history) if event.kind in INPUTS]
    for begin, end in zip(inputs, [*inputs[1:], len(history)], strict=True):
        kept.replay(history[begin:end])
    assert kept.ended
    assert kept.events == len(history)


def test_reset_repeats_activities_in_progress() -> None:
    flow = start(first_ones, activities={double: Slow("5s", lambda number: 2 * number)})
    execution = Execution(first_ones, RUN)
    execution.replay(flow.history)
    again = execution.answer([Event(kind=Kind.RESET, at=START, data={"from": RUN})])
    assert [event.seq for event in again[1:]] == list(range(1, 21))
    anew = Execution(first_ones, RUN)
    anew.replay([*flow.history, *again])


@workflow
async def has_a_finally() -> None:
    try:
        async with asyncio.TaskGroup() as group:
            group.create_task(asyncio.sleep(60))
            group.create_task(asyncio.sleep(60))
    finally:
        cleaned_up.append(1)
        await double(1)
        cleaned_up.append(2)


cleaned_up: list[int] = []


def test_closed_execution_takes_no_decisions() -> None:
    execution = Execution(has_a_finally, RUN)
    began = execution.answer([Event(kind=Kind.STARTED, at=START, data={"args": [], "kwargs": {}})])
    execution.close()
    assert len(began) == 3
    assert cleaned_up == [1]
    assert execution.answer([Event(kind=Kind.CANCEL, at=START)]) == []


# Random programs: their result must not depend on the order in which activities end, nor on the worker that continues.

PROGRAMS = st.recursive(
    st.tuples(st.just("double"), st.integers(-2, 9)) | st.tuples(st.just("sleep"), st.integers(0, 5)),
    lambda inner: st.tuples(
        st.sampled_from(["after", "together", "child", "first"]), st.lists(inner, min_size=1, max_size=4)
    ),
    max_leaves=12,
)


@workflow
async def program(steps: Any) -> int:
    kind, about = steps
    match kind:
        case "double":
            try:
                return int(await double(about))
            except ActivityError:
                return 1000
        case "sleep":
            await asyncio.sleep(about)
            return int(about)
        case "after":
            total = 0
            for step in about:
                total = total * 3 + await program(step)
            return total
        case "together":
            return sum(await asyncio.gather(*(program(step) for step in about)))
        case "child":
            return 7 + int(await program.child(["after", about]))
        case _:  # start all, and abandon one that ends late
            first = await program(about[0])
            tasks = [asyncio.ensure_future(program(step)) for step in about[1:]]
            await asyncio.sleep(0)
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
            return first


def expected_result(steps: Any) -> int:
    """Return the expected result of a program."""
    kind, about = steps
    match kind:
        case "double":
            return 1000 if about < 0 else 2 * about
        case "sleep":
            return int(about)
        case "after":
            total = 0
            for step in about:
                total = total * 3 + expected_result(step)
            return total
        case "together":
            return sum(map(expected_result, about))
        case "child":
            return 7 + expected_result(("after", about))
        case _:
            return expected_result(about[0])


@pytest.mark.slow
@settings(max_examples=200)
@given(steps=PROGRAMS, seed=st.integers(0, 1000))
def test_random_programs_have_the_expected_result(steps: Any, seed: int) -> None:
    assert run(program, steps, order=random.Random(seed)).result == expected_result(steps)


@workflow
async def counts_its_tasks() -> list[str]:
    sleepers = [asyncio.create_task(asyncio.sleep(60), name=name) for name in "ab"]
    await asyncio.sleep(0)
    names = sorted(task.get_name() for task in asyncio.all_tasks())
    for task in sleepers:
        task.cancel()
    return names


def test_workflow_sees_its_own_tasks_only() -> None:
    start(counts_its_tasks)  # another workflow in this process
    assert run(counts_its_tasks).result[1:] == ["b", "task 1"]
