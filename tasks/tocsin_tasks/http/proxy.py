"""Connections through an HTTP proxy, under the address rules of `address_guard`.

The worker resolves and checks a host as without a proxy. Allowed targets that are not public are called directly:
their addresses have a meaning only in the worker's network. For all others the proxy receives the checked address in
a CONNECT request, so that a second answer of the name server cannot lead it elsewhere.

The proxy receives the name instead if the operator trusts that name (`TOCSIN_HTTP_ALLOW`) or the proxy
(`TOCSIN_PROXY_MODE=name`). The worker then need not be able to resolve it, and plain HTTP is forwarded without a
tunnel, which many proxies allow only for port 443.

Weakness: for a name, only the proxy's own rules decide which address is called.
"""

from __future__ import annotations

import asyncio
import os
import re
import ssl
from collections.abc import Callable
from functools import partial

from tocsin.addresses import Address, plain, special
from tocsin.config.proxies import Proxies, Proxy
from tocsin.security.egress import Egress
from tocsin_tasks.http.address_guard import GuardedNetwork, Resolver, connect_first
from tocsin_tasks.http.connection import HEAD_BYTES, Connection, ResponseReceiver
from tocsin_tasks.http.target import Origin
from tocsin_tasks.http.tls_layer import start_tls

LOOKUP_TIMEOUT = 2.0  # seconds for a name that the proxy may resolve; a closed network may not respond at all
_RESPONSE_HEAD = re.compile(rb"HTTP/1\.\d (\d{3}).*?\n\r?\n", re.DOTALL)
_BY_NAME = "ask the operator to add the name to TOCSIN_HTTP_ALLOW, or to set TOCSIN_PROXY_MODE=name"


class ProxiedNetwork(GuardedNetwork):
    """Network access of a process that has a proxy."""

    def __init__(self, egress: Egress, resolver: Resolver, proxies: Proxies, *, by_name: bool) -> None:
        super().__init__(egress, resolver)
        self._proxies = proxies
        self._by_name = by_name

    async def connect(self, protocol: Callable[[], Connection], origin: Origin) -> Connection:
        """Connect directly or through the proxy. Raises TargetRefusedError, OSError."""
        proxy = self._proxies.for_target(origin.scheme, origin.host, origin.port)
        if proxy is None:
            return await super().connect(protocol, origin)
        by_name = self._by_name or self._egress.allows_name(origin.host) or plain(origin.host) is not None
        try:
            async with asyncio.timeout(LOOKUP_TIMEOUT if by_name else None):
                addresses = await self._checked(origin.host, origin.port)
        except OSError:
            if not by_name:
                message = f"the worker cannot resolve the name; if only the proxy can, {_BY_NAME}"
                raise ConnectionError(message) from None
            addresses = []
        if any(special(address) for address in addresses):
            return await self._connect_to(protocol, origin, addresses)
        if not by_name:
            return await connect_first(partial(self._tunnel, protocol, proxy, origin), addresses)
        if origin.scheme == "https":
            return (await self._tunnel(protocol, proxy, origin))[1]
        connection = _ForwardedConnection(proxy, origin)
        await self._open(proxy, connection)
        return connection

    async def _open(self, proxy: Proxy, protocol: asyncio.Protocol) -> asyncio.Transport:
        try:
            transport, _ = await asyncio.get_running_loop().create_connection(
                lambda: protocol, proxy.host, proxy.port, ssl=self._tls if proxy.tls else None
            )
        except OSError as error:
            if isinstance(error, ssl.SSLError):
                reason = f"TLS failed: {error.reason}"
            elif error.errno and error.errno > 0:  # without the proxy's address, since teams read the message
                reason = os.strerror(error.errno).lower()
            else:
                reason = error.strerror or "no address accepts connections"
            raise ConnectionError(f"the proxy cannot be reached: {reason}") from None
        return transport

    async def _tunnel(
        self, protocol: Callable[[], Connection], proxy: Proxy, origin: Origin, address: Address | None = None
    ) -> tuple[asyncio.Transport, Connection]:
        """Open a tunnel to this address of the origin, or to its name."""
        authority = _authority(str(address or origin.host), origin.port)
        handshake = _Handshake()
        connection = protocol()
        transport = await self._open(proxy, handshake)
        try:
            transport.write(
                b"CONNECT %b HTTP/1.1\r\nHost: %b\r\n%b\r\n" % (authority, authority, proxy.authorization)
            )
            _check_status(await handshake.status, by_address=address is not None)
            if origin.scheme == "https":
                return await start_tls(
                    transport, connection, origin.tls or self._tls, origin.host
                ), connection
            transport.set_protocol(connection)
            connection.connection_made(transport)
            return transport, connection
        except BaseException:
            transport.abort()
            raise


class _Handshake(asyncio.Protocol):
    """Reader of the response to CONNECT. `status` is None if the proxy has sent no valid one."""

    def __init__(self) -> None:
        self.status: asyncio.Future[int | None] = asyncio.get_running_loop().create_future()
        self._received = b""

    def data_received(self, data: bytes) -> None:
        if not self.status.done():
            self._received += data
            if head := _RESPONSE_HEAD.match(self._received):
                self.status.set_result(int(head[1]))
            elif len(self._received) > HEAD_BYTES:
                self.status.set_result(None)

    def connection_lost(self, error: Exception | None) -> None:
        if not self.status.done():
            self.status.set_result(None)


class _ForwardedConnection(Connection):
    """Connection to a proxy that forwards plain HTTP to one origin (RFC 9112, 3.2.2)."""

    def __init__(self, proxy: Proxy, origin: Origin) -> None:
        super().__init__()
        self._site = b"http://" + _authority(origin.host, origin.port).removesuffix(b":80")
        # A response from the proxy's cache would count as a run that the target has never received.
        self._proxy_headers = proxy.authorization + b"Cache-Control: no-cache\r\n"

    async def call(self, request: bytes, response: ResponseReceiver, *, head_only: bool) -> None:
        line, _, remainder = request.partition(b"\r\n")
        line = line.replace(b" ", b" " + self._site, 1)
        request = b"%b\r\n%b%b" % (line, self._proxy_headers, remainder)
        await super().call(request, response, head_only=head_only)


def _authority(host: str, port: int) -> bytes:
    return (f"[{host}]:{port}" if ":" in host else f"{host}:{port}").encode()


def _check_status(status: int | None, *, by_address: bool) -> None:
    """Raise ConnectionError unless the proxy has opened the tunnel."""
    if status is None:
        raise ConnectionError("the proxy sent no valid response; check the scheme and port of its URL")
    if status in (401, 407):
        raise ConnectionError(f"the proxy responded with {status}; check the user and password in its URL")
    if not 200 <= status < 300:
        fix = f"; if it accepts only names, {_BY_NAME}" if by_address and status < 500 else ""
        raise ConnectionError(f"the proxy responded with {status}{fix}")
