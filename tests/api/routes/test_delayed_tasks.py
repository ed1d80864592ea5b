"""Delayed Celery tasks over HTTP."""

from __future__ import annotations

from datetime import timedelta

from tests.api.teams import TEAMS, listed
from tests.support.api import Api
from tocsin.clock import now
from tocsin.store.delayed import parking, partition_of_task
from tocsin.store.delayed.parking import ParkedTask
from tocsin.store.delayed.sql import SHARD_COUNTS


def test_tasks_of_other_teams_are_not_listed_or_changed(api: Api, other: Api) -> None:
    due_at = now() + timedelta(days=1)
    tasks = [
        ParkedTask(partition_of_task("a"), "a", sequence, team, "shop.pay", "celery", "()", "{}", 0, None, due_at, None, b"")
        for sequence, team in enumerate(TEAMS)
    ]  # fmt: skip
    parking.insert(api.db, tasks)
    assert listed(api, "/delayed-tasks", "taskId") == ["a"]
    assert listed(api, "/delayed-tasks/summary", "waiting") == [1]
    assert dict(row[:2] for row in api.db.execute(SHARD_COUNTS)) == {"waiting": 2}, (
        "the metric counts each task once"
    )
    assert api.http.post("/delayed-tasks/cancel", json={"taskIds": ["a"]}).json()["count"] == 1
    assert [listed(team, "/delayed-tasks?taskId=a", "status") for team in (api, other)] == [
        ["cancelled"],
        ["waiting"],
    ]
