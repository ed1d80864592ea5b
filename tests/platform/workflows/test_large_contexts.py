"""`record_args=False` and `workflow.info().long` in replays."""

from __future__ import annotations

from dataclasses import replace

import pytest
from pydantic import BaseModel, field_serializer

from tocsin import PermanentError, activity, workflow
from tocsin.workflows.engine import execution
from tocsin.workflows.engine.execution import Execution
from tocsin.workflows.history.events import MAX_VALUE_BYTES, Kind
from tocsin.workflows.history.rules import CURRENT_RULES, Rules
from tocsin.workflows.simulator.flow import RUN_ID
from tocsin.workflows.testing import no_worker, replay, run, start

encoded: list[str] = []
settings = {"record_args": False, "prefix": ""}


class Message(BaseModel):
    text: str

    @field_serializer("text")
    def _note(self, text: str) -> str:
        encoded.append(text)
        return text


@activity(record_args=False)
def count(message: Message) -> int:
    return len(message.text)


@workflow
async def chat(texts: list[str]) -> list[int]:
    call = count.with_options(record_args=settings["record_args"])
    return [await call(Message(text=settings["prefix"] + text)) for text in texts]


def test_replay_encodes_only_the_arguments_of_unfinished_activities() -> None:
    done = run(chat, ["a", "bb", "ccc"])
    assert done.result == [1, 2, 3]
    assert done.history[1].data.keys() == {"seq", "name", "recordArgs", "digest"}
    encoded.clear()
    replay(chat, done.history[:6])
    assert set(encoded) == {"ccc"}


@pytest.mark.parametrize(("before", "after"), [(False, False), (False, True), (True, False)])
def test_option_and_arguments_can_change_for_a_running_workflow(
    monkeypatch: pytest.MonkeyPatch, before: bool, after: bool
) -> None:
    monkeypatch.setitem(settings, "record_args", before)
    history = [
        replace(event, arguments=None) for event in start(chat, ["a"], activities={count: no_worker}).history
    ]
    monkeypatch.setitem(settings, "record_args", after)
    monkeypatch.setitem(settings, "prefix", "new ")
    restored = Execution(chat, RUN_ID)
    restored.replay(history)
    request = restored.with_current_arguments(history[1]).with_arguments()
    assert request.data["args"] == [{"text": "a" if before else "new a"}]
    restored.close()


@workflow
async def shortens(length: int) -> list[int]:
    text = "x" * length
    while True:
        try:
            return [await count(Message(text=text)), len(text)]
        except PermanentError:
            text = text[:10]


@pytest.mark.slow
@pytest.mark.parametrize(("rules", "limit"), [(Rules(5), 4 * 1024 * 1024), (CURRENT_RULES, MAX_VALUE_BYTES)])
def test_replay_repeats_the_error_of_arguments_that_are_too_large(monkeypatch, rules, limit) -> None:
    monkeypatch.setattr(execution, "CURRENT_RULES", rules)
    assert run(shortens, limit - 1000).result == [limit - 1000] * 2
    assert run(shortens, limit).result == [10, 10]


@workflow
async def calls_a_url() -> None:
    await workflow.task(http={"url": "https://example.org/"}, options={"record_args": False})


def test_task_of_another_kind_refuses_the_option() -> None:
    assert "always records its task" in run(calls_a_url).error


@activity
def page() -> str:
    return "x" * 3_000_000


@workflow
async def reads(chapters: list[int]) -> list[int]:
    pages = 0
    while pages < 9 and not workflow.info().long:
        await page()
        pages += 1
    if not chapters:
        workflow.continue_as_new([pages])
    return [*chapters, pages]


@pytest.mark.slow
def test_each_chapter_is_long_after_20_megabytes() -> None:
    assert run(reads, []).result == [8, 8]


def test_history_that_was_written_without_the_limit_keeps_its_decisions(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    with monkeypatch.context() as earlier_release:
        earlier_release.setattr(execution, "WARN_BYTES", 10**12)
        history = run(reads, [0]).history
    assert [event.kind for event in history].count(Kind.ACTIVITY_ENDED) == 9
    replay(reads, history)


@pytest.mark.slow
def test_agent_of_the_examples_continues_its_conversation_in_new_chapters(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    from workflows.long_agent import agent

    monkeypatch.setenv("AGENT_CALLS", "5")
    monkeypatch.setattr(agent, "CHAPTER_EVENTS", 8)
    done = run(agent.research, "What is a tocsin?")
    assert (done.result, done.stream) == ("5 calls", ("5 calls",))
    assert [event.kind for event in done.history].count(Kind.CONTINUED) == 2
