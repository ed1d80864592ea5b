"""Messages that wait behind the end of a workflow, of a chapter, or for a function of another release."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from datetime import timedelta

import pytest

from tocsin import activity, workflow
from tocsin.workflows.errors import DeterminismError
from tocsin.workflows.history.events import Kind
from workflows.handover import HandedOver, taken_over


@activity
def echo(text: str) -> str:
    return text


@workflow
async def collect(received: list[str], wait: float = 60) -> list[str]:
    closed = asyncio.Event()

    @workflow.signal
    def close() -> None:
        closed.set()

    @workflow.signal
    async def add(text: str) -> None:
        received.append(text)

    @workflow.signal
    def roll_over() -> None:
        workflow.continue_as_new(received, 0)

    @workflow.update
    def deposit(text: str) -> None:
        received.append(text)

    @deposit.validator
    def _is_open(text: str) -> None:
        assert not closed.is_set(), "closed"

    try:
        async with asyncio.timeout(wait):
            await closed.wait()
    except TimeoutError:
        pass
    finally:
        await asyncio.sleep(0 if closed.is_set() or not received else 1)
    return received


def marked(flow: HandedOver, *messages: tuple[str, ...]):
    """Return messages as the store has marked them."""
    events = [
        flow.message(Kind.UPDATE if name == "deposit" else Kind.SIGNAL, name, *args)
        for name, *args in messages
    ]
    return [replace(event, precedes=1, data=event.data | {"id": str(n)}) for n, event in enumerate(events)]


def test_functions_begin_in_order_before_the_main_code_continues() -> None:
    flow = HandedOver(collect, [])
    flow.give(*marked(flow, ("deposit", "a"), ("close",), ("add", "b"), ("deposit", "c"), ("add", "d")))
    assert flow.history[-1].data["result"] == ["a", "b", "d"]
    assert [event.data.get("refused") for event in flow.history if event.kind is Kind.UPDATED] == [None, True]


def test_marked_message_precedes_an_expired_timer() -> None:
    flow = HandedOver(collect, [])
    flow.now += timedelta(hours=1)
    flow.give(*marked(flow, ("add", "a")), *flow.execution.due(flow.now))
    assert flow.result() == ["a"]


@pytest.mark.parametrize("is_marked", [True, False])
def test_message_after_continue_as_new_reaches_the_next_chapter(is_marked: bool) -> None:
    flow = HandedOver(collect, ["a"])
    messages = marked(flow, ("roll_over",), ("add", "b"))
    flow.give(*(replace(event, precedes=is_marked) for event in messages))
    assert flow.result() == ["a", "b"]


def release(*, has_handler: bool):
    async def old(received: list[str], chapters: int) -> list[str]:
        await echo(await echo("".join(received)))
        if chapters > 1:
            workflow.continue_as_new(received, chapters - 1)
        return received

    async def new(received: list[str], chapters: int) -> list[str]:
        @workflow.signal
        def remark(text: str) -> None:
            received.append(text)
            workflow.set_labels(remarked="yes")

        return await old(received, chapters)

    return workflow(new if has_handler else old)


@pytest.mark.parametrize("inputs", [0, 1, 2, 3])
def test_signal_that_old_code_has_recorded_reaches_the_new_function_once(inputs: int) -> None:
    flow = HandedOver(release(has_handler=False), [], 2)
    flow.signal("remark", "a")
    for _ in range(inputs):
        flow.go_on()
    flow.workflow = release(has_handler=True)
    flow.execution = taken_over(flow.workflow, flow.history)
    assert flow.result() == ["a"]


def test_old_code_does_not_ignore_a_signal_that_new_code_has_received() -> None:
    flow = HandedOver(release(has_handler=True), [], 1)
    flow.signal("remark", "a")
    history = [event for event in flow.history if event.kind is not Kind.LABELLED]
    with pytest.raises(DeterminismError, match="another release has received the signal 'remark'"):
        taken_over(release(has_handler=False), history)


def with_flag(is_enabled: bool):
    async def flagged() -> list[str]:
        received: list[str] = []
        if is_enabled:

            @workflow.signal
            def remark(text: str) -> None:
                received.append(text)

        await workflow.until(lambda: received)
        return received

    return workflow(flagged)


def test_signal_reaches_a_function_that_a_flag_enables_later() -> None:
    flow = HandedOver(with_flag(False))
    flow.signal("remark", "a")
    flow.workflow = with_flag(True)
    flow.execution = taken_over(flow.workflow, flow.history)
    flow.give()
    assert flow.result() == ["a"]


def test_update_of_a_later_release_is_refused_by_code_without_updates() -> None:
    flow = HandedOver(with_flag(False))
    assert flow.update("deposit", "a")["error"] == "this workflow has no update deposit; it has: none"


def with_handler_at(place: str):
    async def approval() -> list[str]:
        received: list[str] = []

        def approve(text: str) -> None:
            received.append(text)

        if place == "top":
            workflow.signal(approve)
        await asyncio.sleep(1)
        workflow.signal(approve)
        await echo("approved" if received else "refused")
        await asyncio.sleep(1)
        return received

    return workflow(approval)


@pytest.mark.parametrize("is_known", [True, False], ids=["moved up", "moved into the package"])
@pytest.mark.parametrize("later", [[], ["b"]])
@pytest.mark.parametrize("inputs", [0, 1, 2])
def test_moved_function_receives_each_signal_once(inputs: int, later: list[str], is_known: bool) -> None:
    flow = HandedOver(with_handler_at("middle"))
    flow.signal("approve", "a")
    for _ in range(inputs):
        flow.go_on()
    for text in later:
        flow.signal("approve", text)
    for event in flow.history:
        if event.kind is Kind.SIGNAL:
            event.data["known"] = is_known
    flow.workflow = with_handler_at("top" if is_known else "middle")
    flow.execution = taken_over(flow.workflow, flow.history)
    assert flow.result() == ["a", *later]


def with_quorum(needed):
    async def quorum() -> int:
        votes = []

        @workflow.signal
        def vote() -> None:
            votes.append(True)

        await workflow.until(lambda: votes and len(votes) >= needed())
        await asyncio.sleep(1)
        return len(votes)

    return workflow(quorum)


def test_condition_can_ask_for_a_patch() -> None:
    old = HandedOver(with_quorum(lambda: 1))
    old.signal("vote")
    old.workflow = with_quorum(lambda: 2 if workflow.patched("two") else 1)
    new = HandedOver(old.workflow)
    new.signal("vote")
    assert new.execution.wakes_at is None
    new.signal("vote")
    assert (old.result(), new.result()) == (1, 2)


@workflow
async def confirming() -> None:
    asked, confirmed = asyncio.Event(), asyncio.Event()

    @workflow.update
    async def confirm(starts_child: bool) -> str:
        asked.set()
        await confirmed.wait()
        return confirming.detached() if starts_child else "confirmed"

    await asked.wait()
    confirmed.set()


def test_update_that_finishes_in_the_last_step_is_answered() -> None:
    flow = HandedOver(confirming)
    assert (flow.update("confirm", False)["result"], flow.ended) == ("confirmed", True)
    assert taken_over(confirming, [event for event in flow.history if event.kind is not Kind.UPDATED]).ended


def test_update_whose_request_follows_the_end_is_not_answered() -> None:
    flow = HandedOver(confirming)
    flow.give(flow.message(Kind.UPDATE, "confirm", True))
    assert [event.kind for event in flow.history[1:]] == [Kind.UPDATE, Kind.SUCCEEDED]


def with_discount(kind: str | None):
    """Return a release in which `discount` is this kind of message, from its second step on."""

    async def checkout(define=lambda: None) -> str:
        await echo("first")
        workflow.patched("marker")  # an event that is no decision in a replay
        define()

        @workflow.query
        def total() -> None: ...

        await echo("second")
        return await echo("paid")

    async def discounted_checkout() -> str:
        def discount() -> None: ...

        return await checkout(lambda: getattr(workflow, kind)(discount))

    async def plain_checkout() -> str:
        def pay() -> None: ...

        return await checkout(lambda: workflow.signal(pay))

    return workflow(discounted_checkout if kind else plain_checkout)


def deploy(flow: HandedOver, definition) -> None:
    flow.workflow, flow.execution = definition, taken_over(definition, flow.history)


def answers(flow: HandedOver) -> list[dict]:
    return [event.data for event in flow.history if event.kind is Kind.UPDATED]


@pytest.mark.parametrize("next_kind", [None, "update"])
def test_waiting_update_is_refused_once_after_a_rollback_of_its_function(next_kind: str | None) -> None:
    flow = HandedOver(with_discount("update"))
    flow.give(flow.message(Kind.UPDATE, "discount"))
    deploy(flow, with_discount(None))
    flow.go_on()
    deploy(flow, with_discount(next_kind))
    assert flow.result() == "paid"
    assert [answer["error"] for answer in answers(flow)] == [
        "this workflow has no update discount; it has: none"
    ]


@pytest.mark.parametrize("next_kind", [None, "update", "signal", "query"])
@pytest.mark.parametrize("is_early", [False, True])
@pytest.mark.parametrize("kind", ["signal", "query"])
def test_refusal_of_a_misdirected_update_survives_a_deployment(
    kind: str, is_early: bool, next_kind: str | None
) -> None:
    flow = HandedOver(with_discount(kind))
    if not is_early:
        flow.go_on()
    assert f"discount is a {kind}" in flow.update("discount")["error"]
    deploy(flow, with_discount(next_kind))
    assert (flow.result(), len(answers(flow))) == ("paid", 1)


def test_late_refusal_of_release_0_3_is_replayed() -> None:
    flow = HandedOver(with_discount("signal"))
    flow.update("discount")["unknown"] = True
    flow.history[0].data["rules"] = 4
    deploy(flow, flow.workflow)
    assert flow.result() == "paid"


def till(*, has_currency: bool):
    async def payments() -> list[int]:
        amounts: list[int] = []

        def pay(cents: int) -> None:
            amounts.append(cents)

        def pay_in(cents: int, currency: str = "USD") -> None:
            amounts.append(cents)

        pay_in.__name__ = "pay"
        workflow.signal(pay_in if has_currency else pay)
        await asyncio.sleep(1)
        return amounts

    return workflow(payments)


def test_refused_signal_stays_refused_when_new_code_accepts_its_arguments() -> None:
    flow = HandedOver(till(has_currency=False))
    flow.signal("pay", 1)
    flow.signal("pay", 2, "EUR")
    deploy(flow, till(has_currency=True))
    flow.signal("pay", 3, "EUR")
    assert flow.result() == [1, 3]
