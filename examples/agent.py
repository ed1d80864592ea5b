"""Durable pydantic-ai agent: model requests and tool calls are activities, and tokens are streamed to the caller.

    pip install pydantic-ai-slim
    TOCSIN_WORKFLOWS=agent tocsin dev
    tocsin workflow start agent.research "What is a tocsin?" --id question-1

`AGENT_MODEL` names the model for pydantic-ai, such as `openai:gpt-5`. The default is its test model, which needs no
key.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from functools import wraps
from typing import Any, cast

from pydantic_ai import (
    Agent,
    ModelMessage,
    ModelMessagesTypeAdapter,
    ModelResponse,
    ModelRetry,
    ModelSettings,
    RunUsage,
    Tool,
    ToolFailed,
    UsageLimits,
    UserContent,
)
from pydantic_ai.messages import PartDeltaEvent, PartStartEvent, TextPart, TextPartDelta
from pydantic_ai.models import Model, ModelRequestParameters, infer_model

from tocsin import ActivityError, PermanentError, activity, workflow
from tocsin.workflows.activity_context import ActivityInfo
from tocsin.workflows.definitions import Activity

model = infer_model(os.environ.get("AGENT_MODEL", "test"))
# pydantic-ai reads the whole conversation in each step, also in a replay. A new chapter after about 50 tool calls
# keeps replays short.
CHAPTER_EVENTS = 200
# pydantic-ai takes these fields from the clock, so they differ in a replay.
VOLATILE: Any = {
    "__all__": {
        "timestamp": True,
        "run_id": True,
        "conversation_id": True,
        "parts": {"__all__": {"timestamp"}},
    }
}
# A tool raises these exceptions to send a message to the model.
TOOL_ERRORS: dict[str, type[ModelRetry | ToolFailed]] = {"ModelRetry": ModelRetry, "ToolFailed": ToolFailed}


# Each request contains the whole conversation, which the history already has as results.
@activity(record_args=False, timeout="10m")
async def request_model(
    messages: list[ModelMessage], settings: dict[str, Any], parameters: ModelRequestParameters
) -> ModelResponse:
    """Send a request to the model, and emit its text as it arrives."""
    messages = model.prepare_messages(messages, parameters)
    async with model.request_stream(messages, cast(ModelSettings, settings), parameters) as stream:
        async for event in stream:
            match event:
                case (
                    PartStartEvent(part=TextPart(content=text))
                    | PartDeltaEvent(delta=TextPartDelta(content_delta=text))
                ) if text:
                    activity.emit(text)
    return stream.get()


class DurableModel(Model):
    """Model for the workflow's code, whose requests are activities."""

    @property
    def model_name(self) -> str:
        return model.model_name

    @property
    def system(self) -> str:
        return model.system

    def prepare_messages(self, messages: list[ModelMessage], *args: Any, **kwargs: Any) -> list[ModelMessage]:
        """Leave this pass over the conversation to the activity, so that a replay does not repeat it."""
        return messages

    async def request(
        self,
        messages: list[ModelMessage],
        model_settings: ModelSettings | None,
        model_request_parameters: ModelRequestParameters,
    ) -> ModelResponse:
        return await request_model(messages, dict(model_settings or {}), model_request_parameters)


@activity.around
def report_tool_errors(info: ActivityInfo) -> Iterator[None]:
    """End an activity without a retry if its exception is meant for the model."""
    try:
        yield
    except (ModelRetry, ToolFailed) as error:
        name = "ModelRetry" if isinstance(error, ModelRetry) else "ToolFailed"
        raise PermanentError(name, details={"tool_error": name, "message": error.message}) from error


def as_tool(work: Activity[..., Any]) -> Tool[None]:
    """Return a tool with the name, parameters and docstring of an activity."""

    @wraps(work.function)
    async def call(*args: Any, **kwargs: Any) -> Any:
        try:
            return await work(*args, **kwargs)
        except ActivityError as error:
            match error.details:
                case {"tool_error": name, "message": message}:
                    raise TOOL_ERRORS[name](message) from error
            raise

    return Tool(call)


@activity(timeout="30s")
def search(query: str) -> str:
    """Look up a word in the glossary."""
    glossary = {"tocsin": "an alarm bell", "shard": "a part of a database"}
    return glossary.get(query.lower(), f"no entry for {query}")


agent = Agent(
    DurableModel(profile=model.profile),
    instructions="Answer the question. Look up the words that you do not know.",
    tools=[as_tool(search)],
)


@workflow
async def research(question: str | list[UserContent] | None, conversation: str = "[]") -> str:
    """Answer a question, or continue a conversation, with up to 1,000 requests to the model."""
    messages = ModelMessagesTypeAdapter.validate_json(conversation)
    usage, limits = RunUsage(requests=len(messages) // 2), UsageLimits(request_limit=1000)
    async with agent.iter(question, message_history=messages, usage=usage, usage_limits=limits) as run:
        async for node in run:
            if agent.is_model_request_node(node) and workflow.info().events > CHAPTER_EVENTS:
                messages = [*run.all_messages(), node.request]
                break
    if run.result is not None:
        return run.result.output
    workflow.continue_as_new(None, ModelMessagesTypeAdapter.dump_json(messages, exclude=VOLATILE).decode())
