"""A runner with the queues of the shop app."""

from __future__ import annotations

import pytest

from celery_beat.shop_app import app
from tocsin.config.settings import Settings
from tocsin_tasks.celery_tasks.runner import CeleryRunner


@pytest.fixture(scope="module")
def runner() -> CeleryRunner:
    runner = CeleryRunner(Settings(celery_app="celery_beat.shop_app:app"))
    runner._loaded()
    with app.connection() as connection:
        for queue in app.amqp.queues.values():
            queue(connection.default_channel).declare()
    return runner
