"""Small local HTTP server for the workers to call, which can reject a fraction of the runs once.

    python ops/bench/target.py [SHARE] [--tail]

Prints its port. With SHARE, that fraction of the runs receives 503 on the first attempt. With --tail, response times
resemble those of real jobs: half under 50 ms, 1% over 20 s, 30 s at most. The run ID determines the response and its
delay, so neither depends on the request rate.
"""

from __future__ import annotations

import asyncio
import re
import sys
import zlib
from statistics import NormalDist

_OK = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok"
_BUSY = b"HTTP/1.1 503 Busy\r\nContent-Length: 0\r\nRetry-After: 1\r\n\r\n"
_KEY = re.compile(rb"(?i)\r\nidempotency-key: *\"?([^\"\r]+)")
_ATTEMPT = re.compile(rb"(?i)\r\ntocsin-attempt: *1\r\n")
_MEDIAN, _P99, _LONGEST = 0.05, 20.0, 30.0  # seconds
_SPREAD = NormalDist().inv_cdf(0.99)


def duration(key: bytes) -> float:
    """Return a run's duration in seconds, from a lognormal distribution defined by its median and p99."""
    quantile = (zlib.crc32(key, 1) + 0.5) / 2**32
    return min(_LONGEST, _MEDIAN * (_P99 / _MEDIAN) ** (NormalDist().inv_cdf(quantile) / _SPREAD))


async def serve(share: float, tail: bool) -> None:
    """Serve requests until the process is terminated."""

    def answer(head: bytes) -> tuple[bytes, float]:
        if share <= 0 and not tail:
            return _OK, 0.0
        match = _KEY.search(head)
        key = match[1] if match else b""
        refused = bool(_ATTEMPT.search(head)) and zlib.crc32(key) % 10_000 < share * 10_000
        return _BUSY if refused else _OK, duration(key) if tail else 0.0

    async def connection(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            while head := await reader.readuntil(b"\r\n\r\n"):
                response, seconds = answer(head)
                if seconds:
                    await asyncio.sleep(seconds)
                writer.write(response)
        except (asyncio.IncompleteReadError, ConnectionError):
            writer.close()

    server = await asyncio.start_server(connection, "127.0.0.1", 0, backlog=4096)
    print(server.sockets[0].getsockname()[1], flush=True)
    await server.serve_forever()


if __name__ == "__main__":
    arguments = [argument for argument in sys.argv[1:] if argument != "--tail"]
    asyncio.run(serve(float(arguments[0]) if arguments else 0.0, "--tail" in sys.argv))
