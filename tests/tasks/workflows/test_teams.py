"""Activities in a worker that serves two teams."""

from __future__ import annotations

from contextvars import copy_context
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from tests.api.teams import OTHER_TEAM, colliding_name, other_team, start_workflow
from tests.support.api import Api
from tests.support.attempt import attempt
from tocsin.config.settings import Settings
from tocsin.workflows.activity_context import running
from tocsin.workflows.errors import PermanentError
from tocsin_tasks.workflows.activities import TeamMessenger
from tocsin_tasks.workflows.local_activities import LocalActivities


def test_activity_reaches_only_the_workflows_of_its_team(api: Api, settings: Settings) -> None:
    workflow_id = colliding_name("order")
    with other_team(api, settings) as other:
        foreign_run, _ = (start_workflow(team, workflow_id) for team in (api, other))
    messenger = TeamMessenger(settings.shards, OTHER_TEAM, Mock(seal=lambda value: value))
    context = copy_context()
    context.run(running.set, Mock(info=Mock(run_id="run_1"), variants=[]))
    with pytest.raises(PermanentError, match="there is no workflow"):
        context.run(messenger.cancel, foreign_run, "no longer needed")
    context.run(messenger.signal, workflow_id, "paid", [], {})
    assert api.rows(
        "SELECT namespace FROM workflow_inbox JOIN jobs USING (job_id) WHERE kind = 'signal'"
    ) == [(OTHER_TEAM,)]


def test_local_activity_has_the_team_of_its_workflow() -> None:
    activities = Mock()
    activities._workflow.claimed = replace(attempt({}), namespace=OTHER_TEAM)
    child = Mock(seq=1, attempt=1, token=None, definition={"task": {}, "retryPolicy": {}, "timeoutSec": 1})
    assert LocalActivities._attempt(activities, child, None).claimed.namespace == OTHER_TEAM


def test_team_reads_and_moves_only_its_own_workflows(api: Api, settings: Settings) -> None:
    api.rows(
        "INSERT INTO releases (name, pools, functions, sources) VALUES ('v2', '{default}', '{}', '{}') RETURNING 1"
    )
    api.rows(
        "INSERT INTO workers (worker_id, tiers, slots, expires_at, release)"
        " VALUES ('w', '{}', 1, 'infinity', 'v2') RETURNING 1"
    )
    with other_team(api, settings) as other:
        own, foreign = (start_workflow(team, colliding_name("order")) for team in (api, other))
    page = api.http.get("/workflow-histories").json()
    assert ([item["runId"] for item in page["items"]], page["total"]) == ([own], 1)
    assert api.http.post("/releases/v2/workflows", json={"runs": {own: 0, foreign: 0}}).json()["moved"] == [
        own
    ]
