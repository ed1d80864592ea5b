"""Hosts that take time and sometimes fail, and record how late each run arrives.

`witness.py CERTIFICATE KEY` prints the HTTP ports in one line, and the HTTPS ports in the next.

- `GET /count` returns the number of first attempts. `GET /delays` returns their delays in seconds, and forgets them.
- `GET /jobs` returns the number of jobs that were called. `GET /calls` returns the job, delay and status of every
  call, and the number of connections, and forgets them.
"""

from __future__ import annotations

import asyncio
import asyncio.sslproto
import itertools
import json
import random
import re
import resource
import ssl
import sys
import time
from datetime import datetime
from typing import Any

HOSTS = 20
MEDIAN_SECONDS = 0.3  # of a log-normal distribution, whose p99 is ten times as long
FAILING = 0.01  # share of the first attempts that get a 503
_LENGTH = re.compile(rb"(?i)\r\ncontent-length: *(\d+)")
_SCHEDULED_AT = re.compile(rb"(?i)\r\ntocsin-nominal-time: *([^\r]+)")
_FIRST_ATTEMPT = re.compile(rb"(?i)\r\ntocsin-attempt: *1(\r|$)")
_JOB = re.compile(rb"[A-Z]+ /tenants/(\d+)")
_delays: list[float] = []
_calls: list[tuple[int, float, int]] = []
_jobs: set[int] = set()
_connections: set[int] = set()
_numbers = itertools.count()
_random = random.Random(0)


class Witness(asyncio.Protocol):
    """Connection with one request at a time."""

    def connection_made(self, transport: Any) -> None:
        self._transport, self._buffer = transport, b""
        self._number = next(_numbers)

    def data_received(self, data: bytes) -> None:
        self._buffer += data
        head, separator, content = self._buffer.partition(b"\r\n\r\n")
        length = _LENGTH.search(head)
        if not separator or len(content) < (int(length[1]) if length else 0):
            return
        self._buffer = b""
        if head.startswith(b"GET /count"):
            self._respond(200, b"%d" % len(_delays))
        elif head.startswith(b"GET /delays"):
            self._respond(200, json.dumps(_delays).encode())
            _delays.clear()
        elif head.startswith(b"GET /jobs"):
            self._respond(200, b"%d" % len(_jobs))
        elif head.startswith(b"GET /calls"):
            self._respond(200, json.dumps({"calls": _calls, "connections": len(_connections)}).encode())
            for records in (_calls, _jobs, _connections):
                records.clear()
        elif (job := _JOB.match(head)) and (at := _SCHEDULED_AT.search(head)):
            delay = time.time() - datetime.fromisoformat(at[1].decode()).timestamp()
            self._serve(int(job[1]), delay, is_first=bool(_FIRST_ATTEMPT.search(head)))
        else:
            self._respond(200)

    def _serve(self, job: int, delay: float, *, is_first: bool) -> None:
        seconds, status = 0.0, 200
        if is_first:
            _delays.append(delay)
            seconds = MEDIAN_SECONDS * _random.lognormvariate(0, 1)
            status = 503 if _random.random() < FAILING else 200
        _calls.append((job, delay, status))
        _jobs.add(job)
        _connections.add(self._number)
        asyncio.get_running_loop().call_later(seconds, self._respond, status)

    def _respond(self, status: int, body: bytes = b"ok") -> None:
        if self._transport.is_closing():  # the worker was killed
            return
        self._transport.write(b"HTTP/1.1 %d -\r\nContent-Length: %d\r\n\r\n%b" % (status, len(body), body))


async def serve(certificate: str, key: str) -> None:
    """Serve requests until the process is terminated."""
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    asyncio.sslproto.SSLProtocol.max_size = 16_384  # the default would make this process the bottleneck
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    context.load_cert_chain(certificate, key)
    loop = asyncio.get_running_loop()
    for tls in (None, context):
        servers = [
            await loop.create_server(Witness, "127.0.0.1", 0, backlog=4096, ssl=tls) for _ in range(HOSTS)
        ]
        print(*(server.sockets[0].getsockname()[1] for server in servers), flush=True)
    await asyncio.Event().wait()


if __name__ == "__main__":
    asyncio.run(serve(*sys.argv[1:]))
