"""Messages of the agent in examples/agent.py, compared with those of an agent without tocsin."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator, Callable
from typing import Any

import pytest
from pydantic_ai import Agent, BinaryContent, ModelMessage, ModelRetry, ToolFailed, ToolReturn
from pydantic_ai.messages import ModelRequest, ToolReturnPart, UserPromptPart
from pydantic_ai.models.function import AgentInfo, DeltaToolCall, DeltaToolCalls, FunctionModel

from tocsin import activity
from tocsin.workflows.history.events import Kind
from tocsin.workflows.testing import run
from workflows.long_agent import agent as example

PNG = b"\x89PNG\r\n\x1a\n\xff\x00"
IMAGE = BinaryContent(PNG, media_type="image/png")
NAMED_IMAGE = BinaryContent(PNG, media_type="image/png", identifier="logo")
CALLS = 3
calls: list[int] = []


class UnknownWord(ModelRetry): ...


def text(n: int) -> str:
    return "tea"


def image(n: int) -> BinaryContent:
    return IMAGE


def images(n: int) -> list[BinaryContent]:
    return [IMAGE, NAMED_IMAGE]


def document(n: int) -> BinaryContent:
    return BinaryContent(b"%PDF\xff", media_type="application/pdf")


def attachment(n: int) -> ToolReturn:
    return ToolReturn("see", content=["this", NAMED_IMAGE])


def retry(n: int) -> str:
    calls.append(n)
    if n == 0:
        raise UnknownWord("use 1: not 0")
    return "tea"


def failure(n: int) -> str:
    calls.append(n)
    raise ToolFailed("no such word")


def broken(n: int) -> str:
    calls.append(n)
    raise OSError("disk full")


def described(content: Any) -> Any:
    if isinstance(content, list):
        return list(map(described, content))
    if isinstance(content, BinaryContent):
        return content.data, content.media_type, content.identifier
    return content


def scripted(tool: Callable[..., Any], requests: list[Any]) -> FunctionModel:
    """Return a model that calls the tool `CALLS` times, and adds the content of each request to `requests`."""

    async def respond(messages: list[ModelMessage], info: AgentInfo) -> AsyncIterator[str | DeltaToolCalls]:
        parts = [part for message in messages if isinstance(message, ModelRequest) for part in message.parts]
        requests.append([
            (part.part_kind, described(part.content), getattr(part, "outcome", None))
            for part in parts
            if isinstance(part, UserPromptPart | ToolReturnPart)
        ])  # fmt: skip
        n = len(messages) // 2
        yield (
            {0: DeltaToolCall(tool.__name__, json.dumps({"n": n}), tool_call_id=f"c{n}")}
            if n < CALLS
            else "done"
        )

    return FunctionModel(stream_function=respond)


def use_tool(monkeypatch: pytest.MonkeyPatch, tool: Callable[..., Any], requests: list[Any]) -> None:
    model = scripted(tool, requests)
    durable = Agent(example.DurableModel(profile=model.profile), tools=[example.as_tool(activity(tool))])
    monkeypatch.setattr(example, "model", model)
    monkeypatch.setattr(example, "agent", durable)
    calls.clear()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("prompt", "tool"),
    [
        (["look", IMAGE, NAMED_IMAGE], text),
        *(("go", tool) for tool in (image, images, document, attachment, retry, failure)),
    ],
)
def test_model_receives_the_same_conversation_in_all_chapters(
    monkeypatch: pytest.MonkeyPatch, prompt: Any, tool: Callable[..., Any]
) -> None:
    async def ignore(context: Any, events: Any) -> None:
        async for _ in events:
            pass

    expected: list[Any] = []
    calls.clear()
    plain = Agent(scripted(tool, expected), tools=[tool])
    asyncio.run(plain.run(prompt, event_stream_handler=ignore))
    expected_calls = calls.copy()

    requests: list[Any] = []
    use_tool(monkeypatch, tool, requests)
    monkeypatch.setattr(example, "CHAPTER_EVENTS", 8)
    done = run(example.research, prompt)
    assert (done.result, requests, calls) == ("done", expected, expected_calls)
    assert Kind.CONTINUED in [event.kind for event in done.history]


def test_other_exception_of_a_tool_is_retried_and_fails_the_workflow(monkeypatch: pytest.MonkeyPatch) -> None:
    use_tool(monkeypatch, broken, [])
    assert "OSError: disk full" in str(run(example.research, "go").error)
    assert calls == [0, 0, 0]
