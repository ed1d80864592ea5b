"""Activities in a worker that serves two teams."""

from __future__ import annotations

from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from tests.api.teams import OTHER_TEAM, colliding_name, other_team, start_workflow
from tests.support.api import Api
from tests.support.attempt import attempt
from tocsin.config.settings import Settings
from tocsin.workflows.errors import PermanentError
from tocsin_tasks.workflows.activities import TeamMessenger
from tocsin_tasks.workflows.local_activities import LocalActivities


def test_activity_reaches_only_the_workflows_of_its_team(api: Api, settings: Settings) -> None:
    workflow_id = colliding_name("order")
    with other_team(api, settings) as other:
        foreign_run, _ = (start_workflow(team, workflow_id) for team in (api, other))
    messenger = TeamMessenger(settings.shards, OTHER_TEAM, Mock(seal=lambda value: value))
    with pytest.raises(PermanentError, match="there is no workflow"):
        messenger.cancel(foreign_run, "no longer needed")
    messenger.signal(workflow_id, "paid", [], {})
    assert api.rows(
        "SELECT namespace FROM workflow_inbox JOIN jobs USING (job_id) WHERE kind = 'signal'"
    ) == [(OTHER_TEAM,)]


def test_local_activity_has_the_team_of_its_workflow() -> None:
    activities = Mock()
    activities._workflow.claimed = replace(attempt({}), namespace=OTHER_TEAM)
    child = Mock(seq=1, attempt=1, token=None, definition={"task": {}, "retryPolicy": {}, "timeoutSec": 1})
    assert LocalActivities._attempt(activities, child, None).claimed.namespace == OTHER_TEAM
