"""Histories that earlier releases have written are replayed and continued with the same results."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from datetime import datetime

import pytest

from tests.support import previous
from tocsin.workflows.history.events import INPUTS, Event, Kind
from workflows import previous_histories
from workflows.handover import taken_over
from workflows.previous_histories import WORKFLOWS

pytestmark = pytest.mark.gate

_, *OLDER, NEWEST = previous.RELEASES  # the first release has no workflows


@pytest.fixture(
    scope="module", params=[*(pytest.param(name, marks=pytest.mark.slow) for name in OLDER), NEWEST]
)
def release(request: pytest.FixtureRequest) -> str:
    return str(request.param)


@pytest.fixture(scope="module")
def histories(release: str) -> dict[str, list[Event]]:
    env = {**os.environ, **previous.unpack(release)}
    output = subprocess.check_output([sys.executable, "-P", previous_histories.__file__], env=env)
    return {
        name: [Event(kind=Kind(kind), at=datetime.fromisoformat(at), data=data) for kind, at, data in events]
        for name, events in json.loads(output).items()
    }


# By the rules of 4ec3814, a generator that is left early cannot await anything while it cleans up.
@pytest.mark.filterwarnings("ignore:.*async_generator:pytest.PytestUnraisableExceptionWarning")
@pytest.mark.parametrize("name", WORKFLOWS)
def test_current_release_can_take_over_before_any_input(
    histories: dict[str, list[Event]], name: str, release: str
) -> None:
    history = histories[name]
    assert ("rules" in history[0].data) == (release != "4ec3814")
    assert taken_over(WORKFLOWS[name], history).ended
    inputs = [place for place, event in enumerate(history) if event.kind in INPUTS]
    for place in inputs[1:]:
        execution = taken_over(WORKFLOWS[name], history[:place])
        events = execution.answer([history[later] for later in inputs if later >= place])
        assert list(map(str, events)) == list(map(str, history[place:]))
        assert events[-1].data == history[-1].data
