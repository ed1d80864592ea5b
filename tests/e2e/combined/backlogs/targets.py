"""HTTP targets that are slow, hang and restart. Each connection is a socket pair, whose data arrives without delay."""

from __future__ import annotations

import socket
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import datetime
from http.client import parse_headers
from io import BytesIO
from typing import Any

from tests.e2e.combined.deployment import START


@dataclass(frozen=True)
class Behaviour:
    """Behaviour of a target for one job."""

    seconds: float
    fails_first: bool = False


@dataclass(eq=False, kw_only=True)
class Call:
    """Request that a target has received. Times are seconds since START."""

    run_id: str
    job: str
    scheduled_at: float
    attempt: int
    host: int  # its port
    worker: str
    began: float
    concurrent: list[Call] = field(repr=False)  # in progress at any target when this one began
    # The judge adds the version of the job, and the rank of the tier, with which the call began.
    version: Any = field(default=None, repr=False)
    rank: int = 0
    ended: float | None = None
    status: int | None = None  # None if the worker has closed the connection


@dataclass(eq=False)
class _Connection:
    socket: socket.socket
    host: int
    worker: str
    call: Call | None = None


class Targets:
    """All hosts. A host in `down` refuses connections and closes idle ones, but finishes its calls."""

    def __init__(self) -> None:
        self.behaviours: dict[str, Behaviour] = {}
        self.down: set[int] = set()
        self.calls: list[Call] = []
        self.refusals: list[tuple[float, int]] = []  # time and host
        self._connections: list[_Connection] = []

    def connect(self, host: int, worker: str, now: float) -> socket.socket:
        """Return the worker's end of a new connection."""
        if host in self.down:
            self.refusals.append((now, host))
            raise ConnectionRefusedError("connection refused")
        client, server = socket.socketpair()
        server.setblocking(False)
        self._connections.append(_Connection(server, host, worker))
        return client

    def in_progress(self) -> list[Call]:
        return [connection.call for connection in self._connections if connection.call]

    def receive(self, now: float) -> None:
        """Record the calls that workers have given up, and then the new ones."""
        received = {}
        for connection in self._connections:
            with suppress(BlockingIOError):
                received[connection] = connection.socket.recv(65_536)
        for connection, request in sorted(received.items(), key=lambda item: bool(item[1])):
            if request:
                connection.call = self._record(connection, request, now)
            else:
                self._close(connection, now)

    def _record(self, connection: _Connection, request: bytes, now: float) -> Call:
        headers = parse_headers(BytesIO(request.partition(b"\r\n")[2]))
        call = Call(
            run_id=headers["Tocsin-Run-Id"],
            job=headers["Tocsin-Job"],
            scheduled_at=seconds_of(headers["Tocsin-Nominal-Time"]),
            attempt=int(headers["Tocsin-Attempt"]),
            host=connection.host,
            worker=connection.worker,
            began=now,
            concurrent=self.in_progress(),
        )
        self.calls.append(call)
        return call

    def respond(self, now: float) -> bool:
        """End the calls that have lasted long enough; return whether there were any."""
        has_responded = False
        for connection in list(self._connections):
            call = connection.call
            if call and now >= call.began + (behaviour := self.behaviours[call.job]).seconds:
                call.ended = now
                call.status = 503 if behaviour.fails_first and call.attempt == 1 else 200
                connection.socket.send(b"HTTP/1.1 %d -\r\nContent-Length: 0\r\n\r\n" % call.status)
                connection.call = None
                has_responded = True
            if connection.call is None and connection.host in self.down:
                self._close(connection, now)
        return has_responded

    def _close(self, connection: _Connection, now: float) -> None:
        if connection.call:
            connection.call.ended = now
        connection.socket.close()
        self._connections.remove(connection)

    def close(self) -> None:
        for connection in self._connections:
            connection.socket.close()


def seconds_of(time: str) -> float:
    """Return the seconds from START to a time in ISO 8601."""
    return (datetime.fromisoformat(time) - START).total_seconds()
