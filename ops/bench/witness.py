"""HTTP and HTTPS target that records how late each run arrives: `witness.py CERTIFICATE KEY` prints both ports.

`GET /count` returns the number of calls, and `GET /delays` returns their delays in seconds and forgets them.
"""

from __future__ import annotations

import asyncio
import json
import re
import ssl
import sys
import time
from datetime import datetime
from typing import Any

_LENGTH = re.compile(rb"(?i)\r\ncontent-length: *(\d+)")
_SCHEDULED_AT = re.compile(rb"(?i)\r\ntocsin-nominal-time: *([^\r]+)")
_delays: list[float] = []


class Witness(asyncio.Protocol):
    """Connection with one request at a time."""

    def connection_made(self, transport: Any) -> None:
        self._transport, self._buffer = transport, b""

    def data_received(self, data: bytes) -> None:
        self._buffer += data
        head, separator, content = self._buffer.partition(b"\r\n\r\n")
        length = _LENGTH.search(head)
        if not separator or len(content) < (int(length[1]) if length else 0):
            return
        self._buffer, body = b"", b"ok"
        if head.startswith(b"GET /count"):
            body = b"%d" % len(_delays)
        elif head.startswith(b"GET /delays"):
            body = json.dumps(_delays).encode()
            _delays.clear()
        elif scheduled_at := _SCHEDULED_AT.search(head):
            _delays.append(time.time() - datetime.fromisoformat(scheduled_at[1].decode()).timestamp())
        self._transport.write(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%b" % (len(body), body))


async def serve(certificate: str, key: str) -> None:
    """Serve requests until the process is terminated."""
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    context.load_cert_chain(certificate, key)
    loop = asyncio.get_running_loop()
    servers = [
        await loop.create_server(Witness, "127.0.0.1", 0, backlog=4096, ssl=tls) for tls in (None, context)
    ]
    print(*(server.sockets[0].getsockname()[1] for server in servers), flush=True)
    await servers[0].serve_forever()


if __name__ == "__main__":
    asyncio.run(serve(*sys.argv[1:]))
