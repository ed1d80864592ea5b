"""Deliveries read from frames: each message exactly once and in order, however the stream is cut."""

from __future__ import annotations

import random
import socket
from collections.abc import Iterator
from datetime import UTC, datetime
from struct import pack
from types import SimpleNamespace
from typing import Any

import pytest

from beatshard.publishing import encoding
from tocsin.clock import to_micros
from tocsin.ids import new_job_id
from tocsin.store.triggers.partitions import QueuedRun
from tocsin_tasks.messages import frames
from tocsin_tasks.messages.strategy import Delivery, frame_handler

NOW = datetime(2026, 3, 1, tzinfo=UTC)
QUEUE = "tocsin.default"
KINDS = frozenset({"http", "workflow"})


def queued(number: int, kind: str = "http") -> QueuedRun:
    job_id = new_job_id("default", f"job-{number}", NOW)
    return QueuedRun(
        partition=1,
        job_id=job_id,
        scheduled_us=to_micros(NOW),
        attempt=1 + number % 9,
        job_name=f"job-{number}",
        tier="default",
        task_kind=kind,
    )


def delivered(run: QueuedRun, tag: int, consumer: str = "None1") -> bytes:
    """The frames of a message as the broker delivers it: with the properties that the node gave it."""
    published = encoding.frames(run, QUEUE, channel=1)
    content = published[8 + int.from_bytes(published[3:7], "big") :]
    name, key = consumer.encode(), QUEUE.encode()
    arguments = bytes((len(name),)) + name + pack(">QB", tag, 0) + b"\0" + bytes((len(key),)) + key
    payload = pack(">HH", 60, 60) + arguments
    return pack(">BHI", 1, 1, len(payload)) + payload + b"\xce" + content


class Stream:
    """The worker's end of a connection: what the reader submits, and what it leaves to py-amqp."""

    def __init__(self) -> None:
        self.broker, own = socket.socketpair()
        self.transport = SimpleNamespace(sock=own, _read_buffer=b"", connected=True, written=b"")
        self.transport.write = lambda data: setattr(self.transport, "written", self.transport.written + data)
        self.left: list[tuple[int, int, bytes]] = []
        self.connection = SimpleNamespace(
            transport=self.transport, bytes_recv=0, on_inbound_frame=self.left.append
        )
        self.channel = SimpleNamespace(channel_id=1, callbacks={"None1": print}, connection=self.connection)
        self.submitted: list[Delivery] = []
        read = frames.reader(
            self.connection, frame_handler(self.channel, lambda _, runs: self.submitted.extend(runs), KINDS)
        )
        assert read is not None
        self.read = read

    def feed(self, data: bytes) -> None:
        self.broker.sendall(data)
        self.read()


@pytest.fixture
def stream() -> Iterator[Stream]:
    made = Stream()
    yield made
    made.broker.close()
    made.transport.sock.close()


def test_messages_arrive_once_in_any_chunking(stream: Stream) -> None:
    dice = random.Random(7)
    heartbeat = pack(">BHI", 8, 0, 0) + b"\xce"
    runs = [queued(number, dice.choice(["http", "workflow", "unknown"])) for number in range(300)]
    data = b"".join(delivered(run, tag) + heartbeat * (tag % 50 == 0) for tag, run in enumerate(runs, 1))
    while data:
        size = dice.choice([1, 7, 40, 300, 5000, 30_000])
        stream.feed(data[:size])
        data = data[size:]
    bodies = [payload for kind, _, payload in stream.left if kind == 3]
    seen = {str(each.key) for each in stream.submitted}
    assert len(seen) == len(stream.submitted)
    assert len(seen) + len(bodies) == len(runs)
    unknown = [run.run_id.encode() for run in runs if run.task_kind == "unknown"]
    assert all(any(run_id in body for body in bodies) for run_id in unknown)
    assert [str(each.key) for each in stream.submitted] == [run.run_id for run in runs if run.run_id in seen]
    assert [kind for kind, _, _ in stream.left].count(8) == 6


def test_delivery_equals_the_published_message(stream: Stream) -> None:
    run = queued(5, "workflow")
    stream.feed(delivered(run, 77))
    (delivery,) = stream.submitted
    assert (delivery.key, delivery.attempt, delivery.kind) == (run.key, run.attempt, "workflow")
    assert delivery.message.delivery_info == {"routing_key": QUEUE}
    delivery.message.ack()
    assert stream.transport.written == b"\x01\0\x01\0\0\0\x0d\0\x3c\0\x50" + pack(">Q", 77) + b"\0\xce"


@pytest.mark.parametrize("message", ["cancelled", "other body", "other channel"])
def test_other_messages_are_left_to_py_amqp(stream: Stream, message: str) -> None:
    frame = delivered(queued(1), 1, consumer="None2" if message == "cancelled" else "None1")
    if message == "other body":
        frame = frame.replace(b'[["run_', b'[["job_')
    if message == "other channel":
        stream.channel.channel_id = 2
    stream.feed(frame)
    assert stream.submitted == []
    assert [kind for kind, _, _ in stream.left] == [1, 2, 3]
    assert b"".join(rebuilt(*each) for each in stream.left) == frame


def rebuilt(kind: int, channel: int, payload: Any) -> bytes:
    return pack(">BHI", kind, channel, len(payload)) + payload + b"\xce"
