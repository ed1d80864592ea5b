"""Signals, queries, updates, cancellation and timeouts, without services."""

from __future__ import annotations

import asyncio
from datetime import timedelta

import pytest
from pydantic import BaseModel

from tocsin import activity, workflow
from tocsin.workflows.errors import ActivityError, OutsideError, PermanentError
from tocsin.workflows.history.events import Kind
from tocsin.workflows.testing import Flow, Slow, UpdateError, no_worker, run, start


class Decision(BaseModel):
    by: str
    yes: bool


@activity
def remind(order: str) -> str:
    return f"reminded of {order}"


@workflow
async def approval(order: str) -> str:
    decisions: list[Decision] = []
    reminders = 0

    @workflow.signal
    def decide(decision: Decision) -> None:
        decisions.append(decision)

    @workflow.query
    def status() -> dict[str, int]:
        return {"reminders": reminders, "decisions": len(decisions)}

    while not decisions:
        try:
            async with asyncio.timeout(86_400):
                await workflow.until(lambda: decisions)
        except TimeoutError:
            reminders += 1
            await remind(order)
    return f"{decisions[0].by}: {'yes' if decisions[0].yes else 'no'}"


YES = {"by": "Ada", "yes": True}


def test_signals_and_queries() -> None:
    flow = start(approval, "7")
    flow.advance("60h")
    assert flow.query("status") == {"reminders": 2, "decisions": 0}
    flow.signal("decide", YES)
    done = flow.finish()
    assert (done.result, done.took) == ("Ada: yes", timedelta(days=2, hours=12))


def test_unknown_queries_are_refused() -> None:
    flow = start(approval, "7")
    with pytest.raises(LookupError, match=r"no query state; it has: stack, status"):
        flow.query("state")
    (task,) = flow.query("stack")
    assert "in approval" in task["waitsIn"][0]
    assert "test_messages.py" in task["waitsIn"][0]


def test_invalid_signals_are_ignored() -> None:
    flow = start(approval, "7")
    flow.signal("decide", {"by": "Ada"})
    flow.signal("decide", YES, "too many")
    with pytest.raises(AssertionError, match="approval has no signal decided; its signals so far: decide"):
        flow.signal("decided", YES)
    assert flow.query("status")["decisions"] == 0
    flow.signal("decide", YES)
    assert flow.finish().result == "Ada: yes"


@workflow
async def listens_late() -> list[str]:
    await asyncio.sleep(60)
    received: list[str] = []

    @workflow.signal
    async def say(word: str) -> None:
        await asyncio.sleep(1)
        received.append(word)

    await workflow.until(lambda: len(received) == 3)
    return received


def test_early_signals_are_delivered_in_order() -> None:
    flow = start(listens_late)
    for word in ("one", "two"):
        flow.signal("say", word)
    flow.advance("2m")
    flow.signal("say", "three")
    assert flow.finish().result == ["one", "two", "three"]


@workflow
async def deaf() -> None:
    @workflow.signal
    def shout() -> None:
        raise ValueError("too loud")

    await asyncio.sleep(60)


def test_signal_whose_function_raises_ends_the_workflow() -> None:
    flow = start(deaf)
    flow.signal("shout")
    assert flow.finish().error == "signal shout: ValueError: too loud"


@workflow
async def basket() -> list[str]:
    items: list[str] = []
    open_ = True

    @workflow.update
    async def add(item: str) -> int:
        await remind(item)
        items.append(item)
        return len(items)

    @add.validator
    def _known(item: str) -> None:
        if item == "air":
            raise ValueError("there is no air to be had")

    @workflow.update
    def close() -> None:
        nonlocal open_
        open_ = False

    @workflow.update
    def cheat() -> None: ...

    @cheat.validator
    def _asks() -> None:
        remind("from a validator")

    await workflow.until(lambda: not open_)
    return items


def test_updates_are_validated_accepted_and_replied_to() -> None:
    flow = start(basket)
    assert [flow.update("add", "tea"), flow.update("add", "milk")] == [1, 2]
    with pytest.raises(UpdateError, match="ValueError: there is no air"):
        flow.update("add", "air")
    with pytest.raises(UpdateError, match="this workflow has no update remove; it has: add, cheat, close"):
        flow.update("remove", "tea")
    with pytest.raises(UpdateError, match="ReadOnlyError: a query or validator cannot start or wait"):
        flow.update("cheat")
    with pytest.raises(UpdateError, match="missing a required argument"):
        flow.update("add")
    assert flow.update("close") is None
    assert flow.finish().result == ["tea", "milk"]


@workflow
async def cleans_up(stubborn: bool) -> str:
    try:
        await asyncio.sleep(3600)
    except asyncio.CancelledError:
        await remind("refund")
        if not stubborn:
            raise
    return "went on"


def test_cancelled_workflow_cleans_up_first() -> None:
    flow = start(cleans_up, False)
    flow.advance("1m")
    flow.cancel("out of stock")
    done = flow.finish()
    assert done.cancelled
    assert done.error == "out of stock"
    assert [event.data.get("name", "") for event in done.history if event.kind is Kind.ACTIVITY_WANTED] == [
        remind.name
    ]
    flow = start(cleans_up, True)
    flow.cancel()
    assert flow.finish().result == "went on"


def test_concurrent_signal_and_cancellation_keep_their_order() -> None:
    flow = start(approval, "7")
    flow.signal("decide", YES)
    assert flow.ended
    flow = start(approval, "7")
    flow.cancel()
    assert flow.finish().cancelled


@activity(timeout="10s", retryPolicy={"maxAttempts": 3, "initial": "5s", "factor": 1.0})
def ship(order: str) -> str:
    return f"shipped {order}"


@workflow
async def limits(of: str) -> str:
    options = {"start": {"scheduleToStart": "1m"}, "close": {"scheduleToClose": "25s"}, "none": {}}[of]
    try:
        return str(await ship.with_options(**options)("7"))
    except ActivityError as error:
        return error.reason


@pytest.mark.parametrize(
    ("of", "instead", "reason", "took"),
    [
        ("start", no_worker, "schedule_to_start", 60),
        ("start", Slow("9s", lambda order: "late"), "late", 9),
        ("close", Slow("11s"), "schedule_to_close", 25),
        ("none", Slow("11s"), "timeout", 3 * 10 + 2 * 5),
        ("none", Slow("2s", lambda order: "in time"), "in time", 2),
    ],
)
def test_activity_timeouts(of: str, instead: object, reason: str, took: int) -> None:
    done = run(limits, of, activities={ship: instead})  # type: ignore[dict-item]
    assert (done.result, done.took) == (reason, timedelta(seconds=took))


def test_failures_are_retried_unless_permanent() -> None:
    tries: list[int] = []

    def fails(order: str) -> str:
        tries.append(activity.info().attempt)
        raise (PermanentError if order == "never" else ValueError)("no")

    assert run(limits, "none", activities={ship: fails}).result == "raised"
    assert tries == [1, 2, 3]

    def never(order: str) -> str:
        tries.append(0)
        raise PermanentError("no such order")

    assert run(limits, "none", activities={ship: never}).result == "permanent"
    assert tries == [1, 2, 3, 0]


@workflow
async def gives_up() -> str:
    slow = asyncio.ensure_future(ship("slow"))
    await asyncio.sleep(3)
    slow.cancel()
    try:
        await slow
    except asyncio.CancelledError:
        await asyncio.sleep(1)
        return "gave up"
    return "no"


def test_cancelled_activity_is_dropped() -> None:
    done = run(gives_up, activities={ship: Slow("9s")})
    assert done.result == "gave up"
    assert [event.seq for event in done.history if event.kind is Kind.DROPPED] == [2]  # after the timer


def test_workflow_functions_raise_outside_of_a_workflow() -> None:
    for ask in (workflow.now, workflow.info, workflow.uuid4, activity.info, activity.heartbeat):
        with pytest.raises(OutsideError, match="is only available in"):
            ask()
    with pytest.raises(AssertionError, match="waits forever"):
        _ = start(basket).finish()
    assert isinstance(start(basket), Flow)
