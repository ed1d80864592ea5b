"""Workflows that continue as new: no decision, signal or update is lost between two chapters."""

from __future__ import annotations

import asyncio
from collections import Counter

import pytest

from tocsin import activity, workflow
from tocsin.workflows import decorators
from tocsin.workflows.definitions import Workflow
from tocsin.workflows.history.events import Kind
from workflows.handover import HandedOver


@activity
def note(text: str) -> str:
    return f"noted {text}"


def _continue(chapter: int) -> None:
    workflow.continue_as_new(chapter + 1)


@workflow
async def from_a_group(chapter: int = 1) -> int:
    async def leave() -> None:
        _continue(chapter)

    if chapter < 3:
        async with asyncio.TaskGroup() as group:
            group.create_task(leave())
            group.create_task(asyncio.sleep(60))
    return chapter


@workflow
async def from_a_task(chapter: int = 1) -> int:
    async def leave() -> None:
        _continue(chapter)

    if chapter < 3:
        task = asyncio.create_task(leave())
        await asyncio.sleep(60)
        await task
    return chapter


@workflow
async def from_a_signal(chapter: int = 1) -> int:
    @workflow.signal
    def leave() -> None:
        _continue(chapter)

    await workflow.until(lambda: chapter == 3)
    return chapter


@pytest.mark.parametrize("flow", [from_a_group, from_a_task, from_a_signal])
def test_any_part_of_the_code_may_continue_as_new(flow: Workflow[..., int]) -> None:
    led = HandedOver(flow)
    while flow is from_a_signal and not led.ended:
        led.signal("leave")
    assert led.result() == 3


@workflow
async def counts_events(number: int = 0) -> list[int]:
    seen = []
    while not workflow.info().long:
        seen.append(workflow.info().events)
        await note(str(number))
        number += 1
    if number < 40:
        workflow.continue_as_new(number)
    return [number, *seen]


def test_events_are_counted_per_chapter(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(decorators, "WARN_EVENTS", 30)
    flow = HandedOver(counts_events)
    number, *seen = flow.result()
    assert number >= 40
    assert seen[0] == 1
    assert [event.kind for event in flow.history].count(Kind.CONTINUED) >= 2


@workflow
async def billing(month: int = 1) -> str:
    if month == 3:
        return await note("charge")
    asyncio.get_running_loop().create_task(note(f"month {month} closed"))
    await asyncio.sleep(0)
    workflow.continue_as_new(month + 1)


def test_work_begun_at_the_end_of_a_chapter_is_not_mistaken_for_that_of_the_next_one() -> None:
    flow = HandedOver(billing)
    assert flow.result() == "noted charge"
    numbers = Counter(event.seq for event in flow.history if event.kind is Kind.ACTIVITY_WANTED)
    assert set(numbers.values()) == {1}
    assert len(numbers) == 3


@workflow
async def patched(chapter: int = 1) -> list[bool]:
    way = workflow.patched("new way")
    if chapter < 3:
        workflow.continue_as_new(chapter + 1)
    await asyncio.sleep(60)
    return [way, workflow.patched("new way")]


def test_change_of_the_code_holds_in_later_chapters() -> None:
    assert HandedOver(patched).result() == [True, True]


@workflow
async def entity(waits: bool, count: int = 0, chapter: int = 1) -> int:
    begun = chapter > 1

    @workflow.update
    async def add(number: int) -> int:
        nonlocal count, begun
        begun = True
        await asyncio.sleep(0.2)
        count += number
        return count

    @workflow.signal
    async def tell(number: int) -> None:
        nonlocal count, begun
        begun = True
        await note("told")
        count += number

    await workflow.until(lambda: begun)
    if waits:
        await workflow.until(workflow.all_handlers_finished)
    if chapter < 3:
        workflow.continue_as_new(waits, count, chapter + 1)
    await asyncio.sleep(60)
    return count


@pytest.mark.parametrize("waits", [False, True])
def test_signals_and_updates_end_before_the_next_chapter(waits: bool) -> None:
    flow = HandedOver(entity, waits)
    updates = [flow.message(Kind.UPDATE, "add", 10**n) for n in range(6)]
    for number, update in enumerate(updates):
        update.data["id"] = str(number)
    flow.give(*updates, *(flow.message(Kind.SIGNAL, "tell", 10**n) for n in range(6, 9)))
    result = flow.result()
    assert result == 111_111_111 or not waits  # the next chapter gets the values from when it was requested
    answers = {event.data["id"]: event.data for event in flow.history if event.kind is Kind.UPDATED}
    assert len(answers) == 6
    assert not [answer for answer in answers.values() if "error" in answer]


@workflow
async def forgets_an_update(chapter: int = 1) -> int:
    started = False

    @workflow.update
    async def wait() -> None:
        nonlocal started
        started = True
        await asyncio.Event().wait()

    await workflow.until(lambda: started or chapter > 1)
    if chapter == 1:
        workflow.continue_as_new(2)
    return chapter


def test_update_that_cannot_end_gets_an_error() -> None:
    flow = HandedOver(forgets_an_update)
    assert "continued as new while this update was still waiting" in flow.update("wait")["error"]
    assert flow.result() == 2


@workflow
async def countdown(number: int) -> int:
    if number:
        countdown.continue_as_new(number - 1)
    return workflow.info().chapter


@workflow
async def continues_as_another() -> None:
    countdown.continue_as_new(1)


def test_workflow_continues_only_as_itself() -> None:
    assert HandedOver(countdown, 2).result() == 3
    assert "cannot continue as" in HandedOver(continues_as_another).result()
