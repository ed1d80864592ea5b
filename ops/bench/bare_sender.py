"""Sender that only makes the signed HTTPS calls of `usual` jobs, on connections that are already open.

    python ops/bench/bare_sender.py URL CERTIFICATE COUNT

Its lateness at `witness.py` is the limit of any scheduler in Python on this machine: it stores and coordinates nothing.
"""

from __future__ import annotations

import asyncio
import json
import ssl
import sys
import time
from collections.abc import Iterator
from datetime import UTC, datetime
from typing import Any
from urllib.parse import urlsplit
from uuid import uuid4

from tocsin.security.signature import HEADER, sign

CONNECTIONS = 100


def request(number: int, host: str, due: datetime) -> bytes:
    """Return the call of one job."""
    path, key = f"/tenants/{number}", str(uuid4())
    body = json.dumps({"tenant": number, "day": due.date().isoformat()}).encode()
    signature = sign([b"s" * 32], second=int(time.time()), method="POST", target=path, key=key, body=body)
    head = (
        f"POST {path} HTTP/1.1\r\nHost: {host}\r\nAuthorization: Bearer {'t' * 32}\r\nIdempotency-Key: {key}\r\n"
        f"Tocsin-Nominal-Time: {due.isoformat()}\r\n{HEADER}: {signature}\r\n"
        f"Content-Type: application/json\r\nContent-Length: {len(body)}\r\n\r\n"
    )
    return head.encode() + body


class Sender(asyncio.Protocol):
    """Connection that sends the next request after each response."""

    def connection_made(self, transport: Any) -> None:
        self._transport, self.closed = transport, asyncio.Event()

    def start(self, requests: Iterator[bytes]) -> None:
        """Send requests until none is left."""
        self._requests = requests
        self._send_next()

    def data_received(self, data: bytes) -> None:
        self._send_next()  # the witness writes a response in one piece

    def connection_lost(self, error: Exception | None) -> None:
        self.closed.set()

    def _send_next(self) -> None:
        if data := next(self._requests, None):
            self._transport.write(data)
        else:
            self._transport.close()


async def main(url: str, certificate: str, count: int) -> None:
    """Open the connections, then send all calls, which are due at that moment."""
    address, context = urlsplit(url), ssl.create_default_context(cafile=certificate)
    connect = asyncio.get_running_loop().create_connection
    senders = [
        (await connect(Sender, address.hostname or "", address.port or 443, ssl=context))[1]
        for _ in range(CONNECTIONS)
    ]
    due = datetime.now(UTC)
    requests = (request(number, address.netloc, due) for number in range(count))
    for sender in senders:
        sender.start(requests)
    for sender in senders:
        await sender.closed.wait()


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1], sys.argv[2], int(sys.argv[3])))
