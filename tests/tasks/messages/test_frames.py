"""Bulk reads of AMQP frames."""

from __future__ import annotations

import random
import socket
from struct import pack
from types import SimpleNamespace

from tocsin_tasks.messages import frames


def test_frames_arrive_once_and_in_order_however_the_stream_is_cut():
    chance, received = random.Random(7), []
    sent = [
        (chance.choice([1, 2, 3, 8]), chance.randrange(4), chance.randbytes(chance.randrange(200)))
        for _ in range(900)
    ]
    data = b"".join(
        pack(">BHI", kind, channel, len(payload)) + payload + b"\xce" for kind, channel, payload in sent
    )
    broker, worker = socket.socketpair()
    with broker, worker:
        transport = SimpleNamespace(sock=worker, _read_buffer=b"")
        read = frames.reader(
            SimpleNamespace(transport=transport, bytes_recv=0, on_inbound_frame=received.append)
        )
        while data:
            size = chance.choice([1, 7, 40, 300, 5000, 30_000])
            broker.sendall(data[:size])
            read()
            data = data[size:]
    assert received == sent
