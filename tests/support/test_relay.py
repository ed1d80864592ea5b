"""The relay fails as networks do: dropped data leaves a gap in the stream, and no later data is delivered."""

from __future__ import annotations

import socket

from tests.support.patience import PATIENCE
from tests.support.relay import Relay


def test_data_after_a_gap_is_dropped_and_a_new_connection_works() -> None:
    server = socket.create_server(("127.0.0.1", 0))
    with server, Relay(server.getsockname()[1]) as relay:
        first = socket.create_connection(("127.0.0.1", relay.port))
        served, _ = server.accept()
        with first, served:
            served.sendall(b"a")
            assert first.recv(1) == b"a"
            relay.swallow_answers = True
            served.sendall(b"lost")
            assert relay.swallowed.wait(PATIENCE)
            relay.swallow_answers = False
            relay.swallowed.clear()
            served.sendall(b"behind the hole")
            assert relay.swallowed.wait(PATIENCE), "it was passed on"
        with socket.create_connection(("127.0.0.1", relay.port)) as second:
            again, _ = server.accept()
            with again:
                again.sendall(b"whole")
                assert second.recv(5) == b"whole"
