"""Team of a parked task."""

from __future__ import annotations

import json

import pytest

from beatshard.delayed import envelope
from tests.beatshard.delayed.test_envelope import HEADERS, VALID
from tocsin.store.delayed.parking import ParkedTask


@pytest.mark.parametrize(("named_team", "expected"), [("billing", "billing"), (None, "shop")])
def test_task_belongs_to_the_named_team_or_to_that_of_the_node(named_team: str | None, expected: str) -> None:
    message = json.dumps(VALID | {"headers": HEADERS, "team": named_team}).encode() + b"\nbody\n"
    task = envelope.parse(message, "shop")
    assert isinstance(task, ParkedTask)
    assert task.namespace == expected
