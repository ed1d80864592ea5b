"""The agent of examples/agent.py with a scripted model that calls its tool many times, one call after the other."""

from __future__ import annotations

import json
import os
import random
import string
import sys
from collections.abc import AsyncIterator
from pathlib import Path

from pydantic_ai import ModelMessage
from pydantic_ai.models.function import AgentInfo, DeltaToolCall, DeltaToolCalls, FunctionModel

sys.path.append(str(Path(__file__).parents[3] / "examples"))
import agent

from tocsin import activity


def text(size: int, seed: int = 0) -> str:
    """Return text that the database cannot compress."""
    return "".join(random.Random(seed).choices(string.ascii_letters, k=size))


async def respond(messages: list[ModelMessage], info: AgentInfo) -> AsyncIterator[str | DeltaToolCalls]:
    """Call the tool `AGENT_CALLS` times; the tool repeats the query, so each call adds 2 kB."""
    calls = len(messages) // 2
    if os.environ.get("AGENT_DIES_AFTER") == str(calls):
        os._exit(5)
    if activity.info().attempt > 1:
        activity.emit("continued")
    if calls < int(os.environ["AGENT_CALLS"]):
        yield {0: DeltaToolCall("search", json.dumps({"query": text(1000, calls)}))}
    else:
        yield f"{calls} calls"


agent.model = FunctionModel(stream_function=respond)
