"""TCP connections to checked addresses only: the part of the HTTP client that opens them.

A host is resolved once for each connection. If the policy refuses one of its addresses, no connection is tried.
Otherwise the client connects to the first of these addresses that answers, so a second, different answer of the name
server is never used. The host name stays in the Host header and in SNI. Redirects take the same path as any other
request, and an idle connection was checked when it was opened.

Limits: RESOLVER_THREADS lookups at the same time, one for each host however many callers wait for it; ADDRESSES
tried, until the attempt's deadline.

Weakness: a lookup in the C library cannot be cancelled; it keeps its thread until the name server's timeout. Jobs
with as many names whose servers do not answer therefore delay the lookups of others, within their deadlines.

`connect_first` connects as RFC 8305 ("Happy Eyeballs") describes. IPv6 and IPv4 addresses alternate. The next address
is tried when the previous one has failed or has not answered within DELAY_SECONDS; earlier attempts continue in the
meantime. The first connection is used, and the others are closed.
"""

from __future__ import annotations

import asyncio
import socket
import ssl
from collections.abc import Callable, Coroutine, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import cached_property
from itertools import chain, zip_longest
from typing import Any

from tocsin.addresses import Address, plain
from tocsin.security.egress import Egress
from tocsin_tasks.http.client_tls import new_context
from tocsin_tasks.http.connection import Connection
from tocsin_tasks.http.target import Origin
from tocsin_tasks.http.tls_layer import start_tls

RESOLVER_THREADS = 64
ADDRESSES = 8
Resolver = Callable[[str, int], list[str]]
DELAY_SECONDS = 0.25
type Connect[T] = Callable[[Address], Coroutine[Any, Any, tuple[asyncio.Transport, T]]]


class TargetRefusedError(Exception):
    """Error: the policy refuses the target's address. The message never contains the address of a host name."""


def system_resolver(host: str, port: int) -> list[str]:
    """Return the addresses of a host in the order of the C library. Blocks. Raises OSError."""
    try:
        entries = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)
    except UnicodeError:
        raise OSError(f"{host[:80]!r} is not a valid host name") from None
    return list(dict.fromkeys(str(entry[4][0]) for entry in entries))


class GuardedNetwork:
    """Network access of one process, used on one event loop."""

    def __init__(self, egress: Egress, resolver: Resolver = system_resolver) -> None:
        self._egress = egress
        self._resolver = resolver
        self._threads = ThreadPoolExecutor(RESOLVER_THREADS, "resolver")
        self._lookups: dict[tuple[str, int], asyncio.Future[list[str]]] = {}

    @cached_property
    def _tls(self) -> ssl.SSLContext:
        """Default context; loading the system's certificates takes longer than the rest of a runner's start."""
        return new_context()

    async def connect(self, protocol: Callable[[], Connection], origin: Origin) -> Connection:
        """Connect to a checked address. Raises TargetRefusedError, OSError."""
        return await self._connect_to(protocol, origin, await self._checked(origin.host, origin.port))

    async def _connect_to[T: asyncio.BaseProtocol](
        self, protocol: Callable[[], T], origin: Origin, addresses: Sequence[Address]
    ) -> T:
        loop = asyncio.get_running_loop()

        async def connect(address: Address) -> tuple[asyncio.Transport, T]:
            if origin.scheme == "http":
                return await loop.create_connection(protocol, str(address), origin.port)
            transport, _ = await loop.create_connection(asyncio.Protocol, str(address), origin.port)
            connection = protocol()
            return await start_tls(transport, connection, origin.tls or self._tls, origin.host), connection

        try:
            if len(addresses) == 1:  # without the cost of a task
                return (await connect(addresses[0]))[1]
            return await connect_first(connect, addresses)
        except (
            TimeoutError
        ) as error:  # a TimeoutError would look like the attempt's own deadline to the caller
            raise ConnectionError("the address does not respond") from error

    def close(self) -> None:
        """End the resolver's threads without waiting for pending lookups."""
        self._threads.shutdown(wait=False, cancel_futures=True)

    async def _checked(self, host: str, port: int) -> list[Address]:
        literal_address = plain(host)
        texts = [host] if literal_address is not None else await self._resolve(host, port)
        addresses = []
        for text in texts:
            address = plain(text)
            refusal = "unreadable" if address is None else self._egress.refusal(address, host)
            if address is None or refusal is not None:
                verb = "is not" if literal_address is not None else "resolves to an address that is not"
                raise TargetRefusedError(f"the target {host} {verb} public ({refusal})")
            addresses.append(address)
        return alternate(addresses)[:ADDRESSES]

    async def _resolve(self, host: str, port: int) -> list[str]:
        key = (host, port)
        lookup = self._lookups.get(key)
        if lookup is None:
            loop = asyncio.get_running_loop()
            lookup = self._lookups[key] = loop.run_in_executor(self._threads, self._resolver, host, port)
            lookup.add_done_callback(lambda future: self._finish_lookup(key, future))
        return await asyncio.shield(lookup)  # other callers may wait for the same lookup

    def _finish_lookup(self, key: tuple[str, int], future: asyncio.Future[list[str]]) -> None:
        del self._lookups[key]
        # Marks the exception as retrieved if no caller waits any more.
        _ = future.cancelled() or future.exception()


def alternate(addresses: Sequence[Address]) -> list[Address]:
    """Return the addresses with alternating families, beginning with the family of the first one."""
    first_family = [address for address in addresses if address.version == addresses[0].version]
    other_family = [address for address in addresses if address.version != addresses[0].version]
    return [
        address
        for address in chain.from_iterable(zip_longest(first_family, other_family))
        if address is not None
    ]


async def connect_first[T: asyncio.BaseProtocol](connect: Connect[T], addresses: Sequence[Address]) -> T:
    """Return the first connection. Raises the ssl.SSLError of the first server that answers, or the last OSError."""
    tasks: list[asyncio.Task[tuple[asyncio.Transport, T]]] = []
    pending: set[asyncio.Task[tuple[asyncio.Transport, T]]] = set()
    winner = None
    error = OSError("the name has no address")
    try:
        while len(tasks) < len(addresses) or pending:
            if len(tasks) < len(addresses):
                tasks.append(asyncio.create_task(connect(addresses[len(tasks)])))
                pending.add(tasks[-1])
            delay = DELAY_SECONDS if len(tasks) < len(addresses) else None
            finished, pending = await asyncio.wait(
                pending, timeout=delay, return_when=asyncio.FIRST_COMPLETED
            )
            for task in finished:
                try:
                    protocol = task.result()[1]
                except ssl.SSLError:
                    raise  # the server answers, but fails the TLS checks: another address would not help
                except OSError as cause:
                    error = cause
                else:
                    winner = task
                    return protocol
        raise error
    finally:
        for task in tasks:
            if task is not winner:
                task.cancel()
                task.add_done_callback(_close)


def _close[T: asyncio.BaseProtocol](task: asyncio.Task[tuple[asyncio.Transport, T]]) -> None:
    """Close a connection that was opened too late."""
    if not task.cancelled() and task.exception() is None:
        task.result()[0].abort()
