"""Exceptions of any type end a workflow with their text; queries and validators cannot change it."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from tocsin import activity, workflow
from tocsin.workflows.errors import ReadOnlyError
from tocsin.workflows.history.events import Kind
from workflows.handover import HandedOver


@activity
def note(value: Any) -> Any:
    return value


class BrokenTextError(Exception):
    """Exception that cannot be converted to a string."""

    def __str__(self) -> str:
        return 404  # type: ignore[return-value]  # noqa: PLE0307


class OutOfPaperError(BaseException):
    """Not an Exception."""


ERRORS = {
    "text": (BrokenTextError(), "BrokenTextError: its text cannot be made (TypeError)"),
    "base": (OutOfPaperError("no paper"), "OutOfPaperError: no paper"),
    "half": (ValueError("a\udce2b"), "ValueError: a\\udce2b"),
    "group": (BaseExceptionGroup("all", [OutOfPaperError("no ink")]), "no ink"),
}


@workflow
async def fails(how: str, where: str) -> None:
    @workflow.signal
    def fail() -> None:
        raise ERRORS[how][0]

    if where == "code":
        await note(how)
        fail()
    await asyncio.Event().wait()


@pytest.mark.parametrize("where", ["code", "signal"])
@pytest.mark.parametrize("how", list(ERRORS))
def test_any_exception_ends_the_workflow_with_its_text(
    how: str, where: str, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level("CRITICAL")  # pytest-xdist cannot send a log line with half a character
    flow = HandedOver(fails, how, where)
    if where == "signal":
        flow.signal("fail")
    assert ERRORS[how][1] in flow.result()
    assert flow.history[-1].kind is Kind.FAILED


@workflow
async def draws(how: str) -> Any:
    can_proceed = False

    @workflow.query
    def look() -> Any:
        match how:
            case "side effect":
                return workflow.side_effect(lambda: "of the query")
            case "random":
                return workflow.random().random()
            case _:
                return workflow.patched("way")

    @workflow.signal
    def proceed() -> None:
        nonlocal can_proceed
        can_proceed = True

    first = workflow.random().random()
    await workflow.until(lambda: can_proceed)
    drawn = [first, workflow.random().random(), workflow.side_effect(lambda: "of the workflow")]
    return [drawn, await note(drawn), workflow.patched("way")]


@pytest.mark.parametrize("how", ["side effect", "random", "patched"])
def test_refused_query_changes_nothing(how: str) -> None:
    queried, not_queried = HandedOver(draws, how), HandedOver(draws, how)
    with pytest.raises(ReadOnlyError):
        queried.query("look")
    for flow in (queried, not_queried):
        flow.signal("proceed")
    drawn, noted, way = queried.result()
    assert [drawn, noted, way] == not_queried.result()
    assert drawn == noted
    assert (drawn[2], way) == ("of the workflow", True)


limit = 10


@workflow(trusted=[__name__])
async def basket() -> list[int]:
    counts: list[int] = []

    @workflow.update
    def add(count: int) -> int:
        counts.append(count)
        return len(counts)

    @add.validator
    def _small(count: int) -> None:
        if count > limit:
            raise ValueError(f"at most {limit}")

    await asyncio.sleep(60)
    return counts


def test_stricter_validator_does_not_affect_accepted_updates(monkeypatch: pytest.MonkeyPatch) -> None:
    flow = HandedOver(basket)
    assert flow.update("add", 7)["result"] == 1
    monkeypatch.setitem(globals(), "limit", 5)
    assert "at most 5" in flow.update("add", 7)["error"]
    monkeypatch.setitem(globals(), "limit", 10)
    assert flow.result() == [7]


@workflow
async def listens_late() -> str:
    await note("first")
    task: asyncio.Task[Any] | None = None

    @workflow.update
    async def wait() -> None:
        nonlocal task
        task = asyncio.current_task()
        await asyncio.sleep(3600)

    await workflow.until(lambda: task)
    await asyncio.sleep(1)
    assert task is not None
    task.cancel()
    await asyncio.sleep(1)
    return "done"


def test_update_waits_for_its_function_and_gets_a_reply_on_cancellation() -> None:
    flow = HandedOver(listens_late)
    assert flow.update("wait")["error"].startswith("CancelledError")
    assert flow.result() == "done"


@workflow
async def never_waits() -> list[str]:
    received: list[str] = []

    @workflow.signal
    def tell(text: str) -> None:
        received.append(text)

    return received


def test_code_that_never_waits_receives_the_signals_from_before_its_start() -> None:
    before = HandedOver(listens_late)
    signals = [before.message(Kind.SIGNAL, "tell", text) for text in ("a", "b")]
    assert HandedOver(never_waits, signals=signals).result() == ["a", "b"]
