"""Batches of messages and acknowledgements on Redis, where kombu makes three round trips for each message.

Without batches a worker reads a few hundred messages a second, so the runs of a hanging host would delay all others.
The script moves messages to kombu's own keys of unacknowledged messages, so kombu requeues and restores them.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Sequence
from functools import lru_cache
from typing import Any

from kombu.transport.virtual import QoS

from tocsin import clock

MAX_BATCH = 200
LEFT_IN_QUEUE = 16  # these are read one by one, so that idle workers share them
# A message without a readable tag ends the batch, and is left to kombu.
_TAKE = """
local items = {}
for i = 1, math.min(tonumber(ARGV[1]), redis.call('LLEN', KEYS[1]) - tonumber(ARGV[2])) do
    local item = redis.call('LINDEX', KEYS[1], -1)
    local is_json, tag = pcall(function() return cjson.decode(item).properties.delivery_tag end)
    if not is_json or type(tag) ~= 'string' then break end
    redis.call('HSET', KEYS[2], tag, '[' .. item .. ', "", ' .. ARGV[4] .. ']')
    redis.call('ZADD', KEYS[3], ARGV[3], tag)
    items[i] = redis.call('RPOP', KEYS[1])
end
return items
"""
_IN_MEMORY: Any = QoS  # the methods of this base class do not write to Redis
OnMessage = Callable[[Any], None]


@lru_cache(1)
def _take_script(pool: Any) -> Any:
    """Return the script for EVALSHA, on a client without kombu's prefix; a user of a managed Redis may lack EVAL."""
    from redis import Redis  # workers with RabbitMQ do without redis-py

    return Redis(connection_pool=pool).register_script(_TAKE)


def with_backlog(on_message: OnMessage, accept: Any) -> OnMessage:
    """Return a handler that also receives the backlog behind each message, within the prefetch count."""

    def receive(message: Any) -> None:
        on_message(message)
        channel = message.channel
        queue = message.delivery_info.get("routing_key")
        if count := min(MAX_BATCH, channel.qos.can_consume_max_estimate()) if queue else 0:
            keys = [
                channel.global_keyprefix + key
                for key in (queue, channel.unacked_key, channel.unacked_index_key)
            ]
            arguments = [count, LEFT_IN_QUEUE, clock.now().timestamp(), json.dumps(queue)]
            items = _take_script(channel.pool)(keys, arguments)
            for item in items:
                following = channel.Message(json.loads(item), channel=channel)
                following.accept = accept
                _IN_MEMORY.append(channel.qos, following, following.delivery_tag)
                on_message(following)

    return receive


def acknowledge(channel: Any, messages: Sequence[Any]) -> None:
    """Acknowledge these messages in one round trip."""
    tags = [message.delivery_tag for message in messages]
    with channel.conn_or_acquire() as client:
        client.pipeline().zrem(channel.unacked_index_key, *tags).hdel(channel.unacked_key, *tags).execute()
    for tag in tags:
        _IN_MEMORY.ack(channel.qos, tag)
