"""A backlog on Redis is read in batches, whose messages kombu treats like its own."""

from __future__ import annotations

import pytest
from kombu import Connection, Queue

from tocsin_tasks.messages import redis_batches

PREFETCH = 30


@pytest.mark.parametrize("prefix", ["", "shop:"])
def test_batch_stays_within_the_prefetch_count_and_can_be_restored(redis_url, prefix):
    with Connection(redis_url, transport_options={"global_keyprefix": prefix}) as connection:
        channel, messages = connection.default_channel, []
        for number in range(100):
            connection.Producer().publish({"number": number, "text": "é/\\"}, routing_key="backlog")
        handler = redis_batches.with_backlog(messages.append, {"application/json"})
        with connection.Consumer([Queue("backlog")], on_message=handler, prefetch_count=PREFETCH):
            connection.drain_events()
        assert [message.decode()["number"] for message in messages] == list(range(PREFETCH))
        assert channel.qos.can_consume() is False

        redis_batches.acknowledge(channel, messages[:-2])
        messages[-2].requeue()
        channel.qos.restore_by_tag(messages[-1].delivery_tag)  # as after the death of the worker
        remaining = [
            message.decode() for message in iter(lambda: channel.basic_get("backlog", no_ack=True), None)
        ]
        assert sorted(body["number"] for body in remaining) == list(range(PREFETCH - 2, 100))
        assert {body["text"] for body in remaining} == {"é/\\"}
        with channel.conn_or_acquire() as client:
            assert client.keys("*unacked*") == []
