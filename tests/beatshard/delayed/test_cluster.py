"""Delayed tasks in a RabbitMQ cluster."""

from __future__ import annotations

import uuid
from contextlib import ExitStack

import pytest
from kombu import Connection

from tests.beatshard.delayed.conftest import DAY, SIGNAL, Shop
from tests.support.platform import Platform


@pytest.mark.long
def test_task_waits_while_the_server_of_its_classic_queue_is_down(rabbitmq_cluster, database_url):
    survivor, home, _ = rabbitmq_cluster.nodes
    vhost = f"delayed-{uuid.uuid4().hex[:8]}"
    with Platform(database_url, survivor.add_vhost(vhost)) as platform, ExitStack() as stack:
        stack.callback(rabbitmq_cluster.heal)
        platform.database.execute(SIGNAL)
        platform.node()
        shop = Shop(platform, stack)
        with Connection(home.url_of(vhost)) as connection:
            shop.app.amqp.queues[shop.queue](connection.default_channel).declare()
        task_id = shop.app.send_task("same", countdown=DAY).id
        shop.wait_for(task_id, "waiting")
        home.kill()
        shop.client.change_delayed_tasks("send", [task_id])
        task = platform.wait(
            lambda: next((t for t in shop.client.delayed_tasks(task_id=task_id) if t.error), None)
        )
        assert task.status == "waiting", task.error
        rabbitmq_cluster.heal()
        shop.wait_for(task_id, "sent")
        assert [message.headers["id"] for message in shop.take(1)] == [task_id]
