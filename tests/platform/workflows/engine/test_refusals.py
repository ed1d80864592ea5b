"""A replay follows the recorded refusals of values, whatever the checks of its release are."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest
from pydantic import SecretStr

from tocsin import activity, workflow
from tocsin.workflows.engine import decisions
from tocsin.workflows.engine.execution import Execution
from tocsin.workflows.errors import NotJsonError, PermanentError
from tocsin.workflows.history.events import Kind
from tocsin.workflows.testing import run
from tocsin.workflows.values import data, refusals


@activity
def store(value: Any) -> int:
    return len(value)


@workflow
async def sender(is_recorded: bool) -> list[Any]:
    """Return the refusals and the sizes of values that are sent in one step."""
    send, outcomes = store.with_options(record_args=is_recorded), []

    async def attempt(value: Any) -> None:
        try:
            outcomes.append(await send(value))
        except PermanentError as error:
            outcomes.append([type(error).__name__, str(error)])

    await asyncio.gather(*map(attempt, [{"a": [1]}, [float("nan")], {"b": [2]}, [SecretStr("key")]]))
    return outcomes


def refuse_everything(value: Any, place: str, contents: Any) -> None:
    if not data.is_accepted.get():
        raise NotJsonError("refused in other words")


@pytest.mark.parametrize("is_recorded", [True, False])
def test_stricter_checks_and_other_words_change_no_replay(is_recorded, monkeypatch) -> None:
    flow = run(sender, is_recorded)
    assert [item if item == 1 else item[0] for item in flow.result] == ["NotJsonError"] * 2 + [1, 1]
    monkeypatch.setattr(refusals, "refuse_secrets", refuse_everything)
    monkeypatch.setattr(refusals, "with_place", lambda error, place: NotJsonError("other words"))
    monkeypatch.setattr(decisions, "MAX_VALUE_BYTES", 1)
    execution = Execution(sender, "")
    execution.replay(flow.history)  # compares the result
    assert (execution.ended, flow.history[-1].kind) == (True, Kind.SUCCEEDED)
