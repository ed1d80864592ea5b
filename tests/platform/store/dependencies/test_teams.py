"""Order in which the waiting runs of several teams are examined."""

from __future__ import annotations

from uuid import uuid4

import pytest

from tests.api.teams import OTHER_TEAM, TEAMS
from tests.support.builder import Bench
from tests.support.node_and_worker import MINUTE
from tocsin.store.dependencies import waits


def test_teams_take_turns(bench: Bench, monkeypatch: pytest.MonkeyPatch) -> None:
    for minutes, team in enumerate(("default", "default", OTHER_TEAM)):
        bench.conn.execute(
            "INSERT INTO upstream_waits VALUES (0, %s, now() + %s, %s, now(), '{extract}', false, now())",
            (uuid4(), minutes * MINUTE, team),
        )
    monkeypatch.setattr(waits, "MAX_WAITS", 2)
    assert {wait.namespace for wait in waits.open_waits(bench.conn, [0])} == set(TEAMS)
