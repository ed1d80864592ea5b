"""Parking queues and destinations in Redis, in the format of kombu's transport.

kombu's consumer pops a message before it notes it as unacknowledged, so a process that dies in between loses it. Here
messages are read in place, and removed after they are stored.
"""

from __future__ import annotations

import json
from base64 import b64decode
from collections.abc import Iterator, Mapping, Sequence
from hashlib import sha1
from typing import Any

from kombu.utils.json import dumps as dump_json
from redis import Redis

from beatshard.delayed.broker import BATCH_BYTES, BATCH_SIZE, NO_QUEUE, Broker, Refusal
from beatshard.delayed.envelope import CONTENT_TYPE, TaskMessage
from tocsin.config import topology

_READ = """
local items, size = {}, 0
while #items < tonumber(ARGV[1]) and size < tonumber(ARGV[2]) do
    local item = redis.call('LINDEX', KEYS[1], -1 - #items)
    if not item then break end
    table.insert(items, item)
    size = size + #item
end
return items
"""
# The comparison skips the messages that another node has removed during a takeover.
_REMOVE = """
for _, digest in ipairs(ARGV) do
    local item = redis.call('LINDEX', KEYS[1], -1)
    if item and redis.sha1hex(item) == digest then redis.call('RPOP', KEYS[1]) end
end
"""


class RedisBroker(Broker):
    """Connection to Redis. kombu encodes and routes each message, and one pipeline writes a whole batch."""

    def __init__(self, connection: Any) -> None:
        super().__init__(connection)
        channel = self._channel = connection.channel()
        # Without kombu's prefix, which scripts would not get.
        self._redis = Redis(connection_pool=channel.pool)
        # EVALSHA, which kombu needs too; a user of a managed Redis may lack EVAL.
        self._read, self._remove = map(self._redis.register_script, (_READ, _REMOVE))
        self._producer = connection.Producer(channel, auto_declare=False)
        self._prefix: str = channel.global_keyprefix
        self._default_layout = {"sep": type(channel).sep, "priority_steps": type(channel).priority_steps}
        self._routed: list[tuple[str, str]] = []  # keys and items that kombu has produced
        self._last_read: list[bytes] = []
        channel._put = self._collect

    def _collect(self, queue: str, message: dict[str, Any], **_: Any) -> None:
        key = self._channel._q_for_pri(queue, self._channel._get_message_priority(message, reverse=False))
        self._routed.append((self._prefix + key, dump_json(message)))  # type: ignore[no-untyped-call]

    def depth(self, queue: str) -> int:
        return int(self._redis.llen(self._prefix + queue))

    def read(self, queue: str) -> list[bytes]:
        self._last_read = self._read([self._prefix + queue], [BATCH_SIZE, BATCH_BYTES])
        if not self._last_read:  # a former primary may no longer receive the new one's data
            self.check_writable()
        return [_body(item) for item in self._last_read]

    def settle(self, queue: str, postponed: Sequence[bytes]) -> None:
        self.park(queue, postponed)
        digests = [sha1(item, usedforsecurity=False).hexdigest() for item in self._last_read]
        self._remove([self._prefix + queue], digests)

    def park(self, queue: str, messages: Sequence[bytes]) -> None:
        self._routed = []
        for body in messages:
            self._producer.publish(body, routing_key=queue, content_type=CONTENT_TYPE)
        if messages:
            self._redis.lpush(self._prefix + queue, *(item for _, item in self._routed))

    def check_writable(self) -> None:
        topology.check_redis_primary(self._channel)

    def publish(self, messages: Mapping[int, TaskMessage]) -> Iterator[tuple[int, Refusal | None]]:
        pipeline = self._redis.pipeline(transaction=False)
        keys: list[int] = []  # of the message that each command belongs to
        declared: set[str] = set()
        for key, message in messages.items():
            if error := self._route(message, declared):
                yield key, Refusal(error, is_final=True)
                continue
            for list_name, item in self._routed:
                pipeline.lpush(list_name, item)
                keys.append(key)
        replies = zip(keys, pipeline.execute(raise_on_error=False), strict=True)
        errors = {key: str(reply) for key, reply in replies if isinstance(reply, Exception)}
        for key in dict.fromkeys(keys):
            yield key, Refusal(errors[key], is_final=False) if key in errors else None

    def _route(self, message: TaskMessage, declared: set[str]) -> str | None:
        """Fill `_routed` for one message; return the error if it has no destination."""
        self._routed = []
        try:
            for option, default in self._default_layout.items():
                setattr(self._channel, option, message.redis_layout.get(option, default))
            # Redis loses bindings with its other data, and only kombu's memory has the type of an exchange.
            if message.exchange and (declaration := repr(message.declarations)) not in declared:
                for entity in message.entities():
                    entity(self._channel).declare()
                declared.add(declaration)
            message.publish(self._producer)
        except (*self.connection.connection_errors, *self.connection.channel_errors):
            raise
        except Exception as error:
            return f"{type(error).__name__}: {error}"
        return None if self._routed else NO_QUEUE.format(message)


def _body(item: bytes) -> bytes:
    """Return the body of kombu's message; any other item as it is, to become a dead message."""
    try:
        return b64decode(json.loads(item)["body"])
    except ValueError, TypeError, LookupError, RecursionError:
        return item
