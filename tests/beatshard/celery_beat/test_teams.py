"""Beats of two teams whose apps have the same name."""

from __future__ import annotations

from contextlib import ExitStack

from celery import Celery

from beatshard.celery_beat import django_state
from beatshard.celery_beat.entries import SOURCE
from beatshard.celery_beat.lease_scheduler import LeaseScheduler
from beatshard.celery_beat.synchronize import existing_jobs, synchronize
from tests.api.teams import OTHER_TEAM, TEAMS
from tests.support.api import TASK, Api
from tests.support.run_rows import run_of
from tocsin.clock import now
from tocsin.config.settings import Settings
from tocsin.model.problems import parse_job
from tocsin.model.tasks.celery_task import ROW_JOB


def test_jobs_and_unsent_tasks_of_another_team_are_ignored(api: Api, settings: Settings) -> None:
    shards, name = settings.shards, f"{ROW_JOB}1"
    document = parse_job({"name": name, "task": TASK, "labels": {"source": SOURCE, "app": "shop"}})
    assert synchronize(shards, OTHER_TEAM, "shop", [document]).created == 1
    run_of(api, name, "queued", 5)
    assert [list(django_state.read(shards, team, "shop")) for team in TEAMS] == [[], [1]]
    assert [django_state.has_unsent(shards, team, "shop", now()) for team in TEAMS] == [False, True]
    assert [len(existing_jobs(shards, team)) for team in TEAMS] == [0, 1]
    assert synchronize(shards, "default", "shop", [document]).created == 1
    assert synchronize(shards, "default", "shop", []).removed == 1
    assert len(existing_jobs(shards, OTHER_TEAM)) == 1


def test_each_team_has_its_own_lease(api: Api) -> None:
    with Celery("shop", set_as_current=False) as app, ExitStack() as stack:
        acquired = []
        for team in (*TEAMS, "default"):
            scheduler = LeaseScheduler(app, lazy=True)
            scheduler._settings = Settings(database_url=api.url, namespace=team, node_lease=60)
            scheduler._synchronize()
            assert scheduler._lease is not None
            stack.callback(scheduler._lease.release)
            acquired.append(scheduler._lease.acquire())
    assert acquired == [True, True, False]
