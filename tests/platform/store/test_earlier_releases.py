"""Support for processes and rows of earlier releases."""

from __future__ import annotations

import os
import subprocess
import sys
from uuid import uuid4

import pytest

from tests.api.teams import OTHER_TEAM, other_team
from tests.support.api import Api
from tests.support.patience import PATIENCE
from tests.support.previous import unpack
from tests.support.run_rows import run_of
from tocsin.config.settings import Settings
from tocsin.store import earlier_releases
from tocsin.store.cluster import features
from tocsin.store.concurrency.permits import home_of
from tocsin.store.notifications import events

REQUIRED_NAMES = (
    "from tocsin.store.cluster.features import FEATURES; print(*(item.name for item in FEATURES))"
)


@pytest.mark.slow
def test_features_that_the_previous_release_requires_are_reported() -> None:
    output = subprocess.check_output(
        [sys.executable, "-c", REQUIRED_NAMES], env={**os.environ, **unpack()}, text=True, timeout=PATIENCE
    )
    required = {*output.split(), "bundles"}  # which the nodes ask for
    assert required == set(earlier_releases.FEATURE_NAMES)
    assert required <= set(features.names())
    assert required.isdisjoint(feature.name for feature in features.FEATURES)


def test_cursor_of_release_0_3_deletes_only_the_events_of_its_team(api: Api, settings: Settings) -> None:
    with other_team(api, settings) as other:
        for team in (api, other):
            team.job(notify="alerts")
    run_of(api, "nightly", "failed", 5, "timeout")  # one for each team
    shard, home = uuid4(), home_of("default")

    def teams_with_events(team: str) -> list[str]:
        earlier_releases.delete_read_events(api.db, shard, team, home_conn=api.db, home=home)
        return events.teams(api.db)

    api.db.execute("INSERT INTO notice_cursors VALUES (%s, 'default', %s, now(), now())", (home, shard))
    assert teams_with_events("default") == ["default", OTHER_TEAM]
    api.db.execute("UPDATE notice_cursors SET batch = NULL")
    assert teams_with_events(OTHER_TEAM) == ["default", OTHER_TEAM]
    assert teams_with_events("default") == [OTHER_TEAM]
