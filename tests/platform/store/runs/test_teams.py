"""Filters by team that the API reaches only after another one."""

from __future__ import annotations

import pytest

from tests.api.teams import OTHER_TEAM, TEAMS, start_run
from tests.support.api import Api
from tests.support.node_and_worker import RETENTION
from tocsin.errors import NotFoundError
from tocsin.ids import parse_run_id
from tocsin.store.concurrency.permits import home_of
from tocsin.store.runs import reading, wait_causes
from tocsin.store.shards import engine_for


def test_run_and_its_permit_are_visible_only_to_their_team(api: Api) -> None:
    api.job()
    key, home = parse_run_id(start_run(api, "nightly")), home_of("default")
    assert key is not None
    api.db.execute(
        "INSERT INTO permits (partition_id, job_id, scheduled_at, gate, rated) VALUES (%s, %s, %s, 'default/', false)",
        (home, key.job_id, key.scheduled_at),
    )
    with engine_for(api.url).begin() as conn:
        assert reading.kind(conn, key, "default", RETENTION) == "http"
        with pytest.raises(NotFoundError):
            reading.kind(conn, key, OTHER_TEAM, RETENTION)
        (holder,) = wait_causes.permit_holders(conn, home, "default/")
        assert wait_causes.permit_holders(conn, home, f"{OTHER_TEAM}/") == []
        assert [wait_causes.named(conn, holder, team) is not None for team in TEAMS] == [True, False]
