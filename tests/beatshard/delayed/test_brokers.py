"""Delayed tasks of two apps with their own brokers, and one database of tocsin."""

from __future__ import annotations

import json
from contextlib import ExitStack

import pytest
import redis
from celery import Celery

import tocsin_tasks
from tests.beatshard.celery_beat.beat_processes import beat
from tests.support.patience import eventually
from tocsin.embedded import EmbeddedBroker


@pytest.mark.gate
@pytest.mark.long
def test_each_app_gets_its_own_delayed_tasks(database_url: str) -> None:
    with ExitStack() as stack:
        own, *urls = (stack.enter_context(EmbeddedBroker()).url for _ in range(3))
        brokers = dict(zip(("web", "crm"), urls, strict=True))
        for team, url in brokers.items():
            stack.enter_context(beat(database_url, url, TOCSIN_NAMESPACE=team, TOCSIN_BROKER_URL=own))
        for team, url in brokers.items():
            app = stack.enter_context(Celery(team, broker=url, set_as_current=False))
            tocsin_tasks.delay(app, after=0, team=team).send_task(f"{team}.remind", countdown=0.1)
        lists = [stack.enter_context(redis.Redis.from_url(url)) for url in urls]
        eventually(lambda: sum(client.llen("celery") for client in lists) == 2)
        names = [
            [json.loads(item)["headers"]["task"] for item in client.lrange("celery", 0, -1)]
            for client in lists
        ]
        assert names == [["web.remind"], ["crm.remind"]]
