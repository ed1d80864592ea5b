"""A task that RabbitMQ refuses repeats neither itself nor the tasks that are sent together with it."""

from __future__ import annotations

from collections import Counter

import pytest
from kombu import Exchange, Queue

from tests.beatshard.delayed.conftest import DAY, Shop, only_rabbitmq

pytestmark = only_rabbitmq


def test_second_queue_that_is_full_does_not_repeat_the_task(shop: Shop):
    orders, full = Exchange(shop.queue, "topic"), {"x-max-length": 0, "x-overflow": "reject-publish"}
    queues = [
        Queue(shop.queue, orders, "order.#"),
        Queue(f"{shop.queue}-audit", orders, "#", queue_arguments=full),
    ]
    app = shop.make_app(task_queues=queues)
    task_id = app.send_task("same", countdown=0.01, routing_key="order.paid", declare=queues).id
    shop.wait_for(task_id, "failed")
    assert "other queues of the message may have it" in next(shop.client.delayed_tasks(task_id=task_id)).error
    assert len(shop.take(1)) == 1


@pytest.mark.slow
@pytest.mark.parametrize(
    "options", [{"headers": {"CC": "boss@example.com"}}, {"exchange": "gone", "routing_key": "k"}]
)
def test_refused_task_does_not_repeat_its_neighbours(shop: Shop, options):
    task_ids = [shop.app.send_task("same", countdown=DAY, **options if n == 10 else {}).id for n in range(21)]
    shop.wait_for(task_ids[-1], "waiting")
    together = "UPDATE delayed_tasks SET release_at = sent_at - interval '1 hour' WHERE task_id = ANY(%s)"
    shop.platform.database.execute(together, [task_ids])
    shop.wait_for(task_ids.pop(10), "failed")
    for task_id in task_ids:
        shop.wait_for(task_id, "sent")
    assert Counter(message.headers["id"] for message in shop.take(20)) == Counter(task_ids)


def test_task_with_the_user_of_the_caller_stays_with_celery(shop: Shop, caplog):
    shop.app.send_task("same", countdown=DAY, user_id=shop.app.connection_for_write().userid)
    assert len(shop.take(1)) == 1
    assert "valid only on the caller's connection" in caplog.text
