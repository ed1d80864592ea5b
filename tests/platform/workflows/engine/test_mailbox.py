"""Messages that arrive before their functions, limits of values, and exceptions in logs; in the test environment."""

from __future__ import annotations

import asyncio
from decimal import Decimal
from typing import Any

import pytest

from tocsin import activity, workflow
from tocsin.workflows.history.events import MAX_VALUE_BYTES, Event, Kind
from tocsin.workflows.testing import UpdateError, replay, run, start


@workflow
async def cart(is_async: bool) -> list[str]:
    items: list[str] = []
    await asyncio.sleep(60)

    async def add_later(item: str) -> None:
        items.append(item)

    def add(item: str) -> None:
        items.append(item)

    add_later.__name__ = "add"
    workflow.signal(add_later if is_async else add)

    @workflow.signal
    def clear() -> None:
        items.clear()

    if is_async:
        await asyncio.sleep(60)
    return items


@pytest.mark.parametrize("is_async", [False, True])
def test_waiting_signals_keep_their_order(is_async: bool) -> None:
    flow = start(cart, is_async)
    unknown = Event(kind=Kind.SIGNAL, at=flow.now, data={"name": "misspelled", "args": [], "kwargs": {}})
    flow._run.receive([unknown], flow.now)  # `signal` would fail the test
    for signal in (("add", "tea"), ("clear",), ("add", "milk")):
        flow.signal(*signal)
    assert flow.finish().result == ["milk"]


@workflow
async def staged() -> None:
    @workflow.update
    def rename(name: str) -> None: ...

    await asyncio.sleep(60)

    @workflow.update
    def settle(amount: Decimal) -> str:
        return str(amount)

    @settle.validator
    def _is_typed(amount: Any) -> None:
        assert isinstance(amount, Decimal)

    _is_typed.__annotations__.clear()
    await asyncio.sleep(60)


def test_update_waits_for_its_function_and_an_unknown_one_is_refused() -> None:
    flow = start(staged)
    with pytest.raises(UpdateError, match="has no update setle; it has: rename"):
        flow.update("setle", "5")
    assert flow.update("settle", "5.10") == "5.10"
    assert flow.finish().error is None


@workflow
async def async_validator() -> None:
    @workflow.update
    def withdraw(cents: int) -> None: ...

    @withdraw.validator
    async def covered(cents: int) -> None: ...


def test_async_validator_is_refused() -> None:
    assert run(async_validator).error == "TypeError: a validator cannot be async: write `def covered`"


@workflow
async def query_with_default() -> list[int]:
    numbers = [2, 1]

    @workflow.query
    def largest(numbers: Any = numbers) -> int:
        numbers.sort()
        return int(numbers[-1])

    await asyncio.sleep(60)
    return numbers


def test_change_through_a_default_argument_is_undone() -> None:
    flow = start(query_with_default)
    assert flow.query("largest") == 2
    assert flow.finish().result == [2, 1]


@workflow
async def continues_after_a_cancellation() -> str:
    try:
        await asyncio.sleep(float("inf"))
    except asyncio.CancelledError:
        asyncio.current_task().uncancel()
    await asyncio.sleep(float("inf"))
    return "never"


def test_code_that_has_taken_back_a_cancellation_can_be_cancelled_again() -> None:
    flow = start(continues_after_a_cancellation)
    flow.cancel()
    assert not flow.ended
    flow.cancel()
    assert flow.finish().cancelled


@activity
def length(text: str) -> int:
    return len(text)


@workflow
async def large(where: str, size: int) -> Any:
    text = "x" * size
    if where == "chapter":
        workflow.continue_as_new(text, 0)
    return await length(text) if where == "argument" else text


@pytest.mark.parametrize("where", ["argument", "result", "chapter"])
def test_value_over_the_limit_is_refused_before_any_work(where: str) -> None:
    done = run(large, where, MAX_VALUE_BYTES)
    assert f"more than the limit of {MAX_VALUE_BYTES}" in str(done.error)
    assert [event.kind for event in done.history] == [Kind.STARTED, Kind.NOTED, Kind.FAILED]
    assert run(large, where, MAX_VALUE_BYTES - 200).error is None


@workflow
async def forgets_a_task() -> None:
    async def background() -> None:
        raise KeyError("total")

    task = asyncio.create_task(background())
    await asyncio.sleep(60)
    assert task.done()
    raise ValueError("late")


def test_exceptions_are_logged_once_with_their_tracebacks(caplog: pytest.LogCaptureFixture) -> None:
    done = run(forgets_a_task)
    logged = [(record.getMessage().split()[0], record.exc_info[0]) for record in caplog.records]
    assert logged == [("background_task_failed", KeyError), ("workflow_failed", ValueError)]
    assert 'raise ValueError("late")' in done.history[-1].data["traceback"]


def test_signal_with_the_name_of_an_update_is_refused() -> None:
    flow = start(staged)
    flow.signal("rename", "tea")
    assert (flow.history[-1].kind, flow.history[-1].data["error"]) == (
        Kind.REFUSED,
        "it is an update: send it as one",
    )


@workflow
async def defines_late(has_update: bool) -> str:
    await asyncio.sleep(60)

    @workflow.signal
    def put() -> None: ...

    @workflow.query
    def look() -> None: ...

    if has_update:

        @workflow.update
        def other() -> None: ...

    await asyncio.sleep(60)
    return "ended"


@pytest.mark.parametrize("has_update", [False, True])
@pytest.mark.parametrize("is_early", [False, True])
@pytest.mark.parametrize(("name", "kind"), [("put", "signal"), ("look", "query")])
def test_update_with_the_name_of_another_message_is_refused_and_replays(
    name: str, kind: str, is_early: bool, has_update: bool
) -> None:
    flow = start(defines_late, has_update)
    if not is_early:
        flow.advance("61s")
    with pytest.raises(UpdateError, match=f"{name} is a {kind}, not an update: send it as one"):
        flow.update(name)
    assert flow.finish().result == "ended"


def test_keyword_name_is_that_of_the_message_or_one_of_its_arguments() -> None:
    flow = start(staged)
    assert flow.update("rename", name="tea") is None
    assert flow.query(name="stack") != []
    with pytest.raises(AssertionError, match="has no signal unknown"):
        flow.signal(name="unknown")
    with pytest.raises(UpdateError, match="missing a required argument: 'name'"):
        flow.update(name="rename")


def test_signal_that_was_refused_after_waiting_stays_refused_in_code_that_accepts_it() -> None:
    def release(*, takes_comment: bool):
        async def approval() -> list[bool]:
            await asyncio.sleep(60)
            decisions: list[bool] = []

            def decide(yes: bool, *comments: str) -> None:
                decisions.append(yes)

            def decide_briefly(yes: bool) -> None:
                decisions.append(yes)

            decide_briefly.__name__ = "decide"
            workflow.signal(decide if takes_comment else decide_briefly)
            await asyncio.sleep(60)
            return decisions

        return workflow(approval)

    flow = start(release(takes_comment=False))
    for arguments in ((True,), (False, "looks wrong"), (True,)):
        flow.signal("decide", *arguments)
    assert flow.finish().result == [True, True]
    replay(release(takes_comment=True), flow.history)
