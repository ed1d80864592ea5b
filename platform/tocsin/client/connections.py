"""httpx clients for the requests of one `Client` or `AsyncClient`.

Each request in progress has an httpx client of its own, with one kept-alive connection. A shared one would examine
all its connections for each request, which costs many concurrent callers several times the CPU.

A pool belongs to one process, and an asynchronous one to one event loop: a socket that two of them share gives each
the other's responses.
"""

from __future__ import annotations

import asyncio
import os
import ssl
import threading
from http.cookiejar import CookieJar
from typing import Any, Self

import httpx

from tocsin.client.wire import Server
from tocsin.config.proxies import proxy_url_for

MAX_CONNECTIONS = 100
MAX_WAITING_CONNECTIONS = 500  # in addition, so that requests that the server holds do not block the others
MAX_IDLE_SECONDS = 5.0  # shorter than the idle timeout of servers and load balancers


def _tls_context(server: Server) -> ssl.SSLContext:
    context = httpx.create_ssl_context(trust_env=server.proxies)
    context.verify_flags &= (
        ~ssl.VERIFY_X509_STRICT
    )  # as in `security/tls.py`, which the client's package lacks
    return context


class _BasePool[H: (httpx.Client, httpx.AsyncClient)]:
    """Idle httpx clients, which share their cookies and TLS settings."""

    _http_class: type[H]

    def __init__(self, server: Server, timeout: float, context: ssl.SSLContext | None = None) -> None:
        self._server = server
        self._timeout = timeout
        self._process_id = os.getpid()
        self._context = context or _tls_context(server)
        self._proxy = proxy_url_for(server.url) if server.proxies else None
        self._cookies = CookieJar()
        self._idle: list[H] = []
        self.http: H = self._create()  # for streams, whose number has no limit

    def for_caller(self) -> Self:
        """Return this pool, or a new one after a fork. The inherited one is not closed: its locks may be held."""
        # Not `os.register_at_fork`, because uWSGI forks without calling those handlers.
        return self if self._process_id == os.getpid() else type(self)(self._server, self._timeout)

    def _create(self) -> H:
        return self._http_class(
            base_url=self._server.url,
            headers=self._server.headers,
            cookies=self._cookies,
            timeout=self._timeout,
            verify=self._context,
            proxy=self._proxy,
            trust_env=False,
            limits=httpx.Limits(max_connections=None, keepalive_expiry=MAX_IDLE_SECONDS),
        )

    def _take(self) -> H:
        """Return the most recently used idle client, or a new one. Raises RuntimeError after `close`."""
        if self.http.is_closed:
            raise RuntimeError("the client has been closed; create a new one")
        try:
            return self._idle.pop()
        except IndexError:  # not checked before, since other threads take clients too
            return self._create()

    def _keep(self, http: H) -> bool:
        """Keep a client for the next request; return False if the caller must close it instead."""
        if has_room := len(self._idle) < MAX_CONNECTIONS and not self.http.is_closed:
            self._idle.append(http)
        return has_room


def _no_free_slot(waits: bool) -> httpx.PoolTimeout:
    count, calls = (MAX_WAITING_CONNECTIONS, "waiting calls") if waits else (MAX_CONNECTIONS, "requests")
    return httpx.PoolTimeout(f"this client already has {count} {calls} in progress; use a further client")


class Pool(_BasePool[httpx.Client]):
    """Connections that threads share."""

    _http_class = httpx.Client

    def __init__(self, server: Server, timeout: float, context: ssl.SSLContext | None = None) -> None:
        super().__init__(server, timeout, context)
        self._slots = threading.Semaphore(MAX_CONNECTIONS)
        self._waiting_slots = threading.Semaphore(MAX_WAITING_CONNECTIONS)

    def request(
        self, method: str, path: str, *, timeout: float, waits: bool, **options: Any
    ) -> httpx.Response:
        """Send a request; `waits` if the server may hold it. Raises httpx.HTTPError."""
        slots = self._waiting_slots if waits else self._slots
        if not slots.acquire(timeout=timeout):
            raise _no_free_slot(waits)
        try:
            limit = httpx.USE_CLIENT_DEFAULT if timeout == self._timeout else timeout
            return self._send(method, path, timeout=limit, **options)
        finally:
            slots.release()

    def _send(self, method: str, path: str, **options: Any) -> httpx.Response:
        http = self._take()
        try:
            return http.request(method, path, **options)
        finally:
            if not self._keep(http):
                http.close()

    def close(self) -> None:
        """Close the connections; those in use are closed when their requests end."""
        for http in (self.http, *self._idle):
            http.close()


class AsyncPool(_BasePool[httpx.AsyncClient]):
    """Connections that the tasks of one event loop share."""

    _http_class = httpx.AsyncClient

    def __init__(self, server: Server, timeout: float, context: ssl.SSLContext | None = None) -> None:
        super().__init__(server, timeout, context)
        self._loop: asyncio.AbstractEventLoop | None = None
        self._slots = asyncio.Semaphore(MAX_CONNECTIONS)
        self._waiting_slots = asyncio.Semaphore(MAX_WAITING_CONNECTIONS)

    def for_caller(self) -> Self:
        """Return a new pool also in another event loop, such as each call of Django's `async_to_sync` has."""
        pool = super().for_caller()
        loop = asyncio.get_running_loop()
        if pool._loop not in (None, loop):
            pool = type(self)(self._server, self._timeout, self._context)
        pool._loop = loop
        return pool

    async def request(
        self, method: str, path: str, *, timeout: float, waits: bool, **options: Any
    ) -> httpx.Response:
        """See `Pool.request`."""
        slots = self._waiting_slots if waits else self._slots
        try:
            async with asyncio.timeout(timeout if slots.locked() else None):
                await slots.acquire()
        except TimeoutError:
            raise _no_free_slot(waits) from None
        try:
            return await self._send(method, path, timeout=timeout, **options)
        finally:
            slots.release()

    async def _send(self, method: str, path: str, **options: Any) -> httpx.Response:
        http = self._take()
        try:
            return await http.request(method, path, **options)
        except ssl.SSLError as error:  # httpx translates it only during the handshake
            raise httpx.ReadError(str(error)) from error
        finally:
            if not self._keep(http):
                await http.aclose()

    async def close(self) -> None:
        """See `Pool.close`."""
        for http in (self.http, *self._idle):
            await http.aclose()
