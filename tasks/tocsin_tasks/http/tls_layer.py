"""TLS on an open connection, with buffers of the size of one TLS record.

asyncio allocates 256 kB for each connection, which is most of a worker's memory in a burst, and has no argument to
change that.
"""

from __future__ import annotations

import asyncio
import ssl
from asyncio.sslproto import SSLProtocol
from typing import Any

BUFFER_BYTES = 16_384


class _SmallBuffers(SSLProtocol):
    max_size = BUFFER_BYTES


async def start_tls(
    transport: asyncio.Transport, protocol: asyncio.BaseProtocol, context: ssl.SSLContext, host: str
) -> asyncio.Transport:
    """Connect the protocol through TLS, and return its transport. Raises OSError after closing `transport`."""
    loop = asyncio.get_running_loop()
    handshake: asyncio.Future[Any] = loop.create_future()
    try:
        if transport.is_closing():
            raise ConnectionResetError("the target closed the connection")
        # Neither SNI (RFC 6066, 3) nor certificates have the dot that ends an absolute name.
        layer = _SmallBuffers(loop, protocol, context, handshake, server_hostname=host.removesuffix("."))
        encrypted: asyncio.Transport = layer._get_app_transport()  # type: ignore[attr-defined]
        transport.set_protocol(layer)
        layer.connection_made(transport)
        await handshake
    except BaseException:
        transport.abort()
        raise
    return encrypted
