"""Ports for servers that cannot be given port 0."""

from __future__ import annotations

import sys

import pytest

from tests.support.paths import ROOT
from tests.support.ports import reserve_port
from tests.support.processes import Process

pytestmark = pytest.mark.integration

_TAKES_MANY = """
import signal
from tests.support.ports import reserve_port
print('took', *(reserve_port() for _ in range(4000)), flush=True)
signal.pause()
"""


def _child(name: str) -> Process:
    return Process([sys.executable, "-c", _TAKES_MANY], cwd=ROOT, name=name)


@pytest.mark.long
def test_processes_side_by_side_are_never_given_the_same_port() -> None:
    with (
        _child("one") as first_child,
        _child("other") as second_child,
    ):
        taken = [set(child.wait_for_line(r"took (.*)")[1].split()) for child in (first_child, second_child)]
        parent_ports = {str(reserve_port()) for _ in range(1000)}
    assert not taken[0] & taken[1]
    assert not parent_ports & (taken[0] | taken[1])
    assert len(parent_ports) == 1000
