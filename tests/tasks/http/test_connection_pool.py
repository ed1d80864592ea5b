"""Connections are reused, within limits, and never after the server has closed them."""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from tests.support.certificates import Authority
from tests.support.patience import PATIENCE
from tests.tasks.http.wire import Heard, until
from tocsin.security.egress import LOOPBACK, parse_egress
from tocsin_tasks.http import connection_pool, handshake_queue
from tocsin_tasks.http.address_guard import GuardedNetwork
from tocsin_tasks.http.client_tls import new_context
from tocsin_tasks.http.connection import ResponseError
from tocsin_tasks.http.connection_pool import ConnectionPool
from tocsin_tasks.http.target import Origin


class Server:
    """Server that counts its connections; with `close`, it closes each unannounced after the response."""

    def __init__(self, *, close: bool = False, headers: bytes = b"") -> None:
        self.connections = 0
        self.headers = headers
        self.close = close
        self.closed = asyncio.Event()
        self.gate = asyncio.Event()
        self.gate.set()

    async def __call__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.connections += 1
        try:
            while await reader.readuntil(b"\r\n\r\n"):
                await self.gate.wait()
                writer.write(b"HTTP/1.1 200 OK\r\n" + self.headers + b"Content-Length: 2\r\n\r\nok")
                if self.close:
                    break
        except asyncio.IncompleteReadError, ConnectionError:
            pass
        writer.close()
        await writer.wait_closed()
        self.closed.set()


@asynccontextmanager
async def running(
    server: Server | RacingServer, idle_limit: int = 10
) -> AsyncIterator[tuple[Callable[[], Awaitable[bytes]], ConnectionPool]]:
    """A function that calls the server, and the pool that it uses."""
    listener = await asyncio.start_server(server, "127.0.0.1", 0)
    network = GuardedNetwork(parse_egress(LOOPBACK))
    pool = ConnectionPool(network, idle_limit=idle_limit)
    origin = Origin("http", "127.0.0.1", listener.sockets[0].getsockname()[1])

    async def call() -> bytes:
        response = Heard()
        await pool.call(origin, b"GET / HTTP/1.1\r\nHost: x\r\n\r\n", response, head_only=False)
        return response.content

    async with listener:
        yield call, pool
        pool.close()
        network.close()


def test_connection_is_used_again() -> None:
    async def main() -> None:
        server = Server()
        async with running(server) as (call, _):
            for _ in range(5):
                assert await call() == b"ok"
            assert server.connections == 1

    asyncio.run(main())


def test_connection_that_the_server_closed_is_not_used_again() -> None:
    async def main() -> None:
        server = Server(close=True)
        async with running(server) as (call, _):
            for count in range(1, 4):
                assert await call() == b"ok"
                await server.closed.wait()
                server.closed.clear()
                assert server.connections == count

    asyncio.run(main())


class RacingServer:
    """Closes each connection when its second request arrives, after sending `answer`."""

    def __init__(self, answer: bytes = b"") -> None:
        self.answer = answer
        self.requests = 0

    async def __call__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        self.requests += 1
        writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok")
        try:
            await reader.readuntil(b"\r\n\r\n")
            self.requests += 1
            writer.write(self.answer)
        except asyncio.IncompleteReadError:
            pass
        writer.close()


def test_request_that_meets_a_closing_connection_is_sent_on_a_new_one(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(connection_pool, "RACE_SECONDS", PATIENCE)

    async def main() -> None:
        server = RacingServer()
        async with running(server) as (call, _):
            assert [await call() for _ in range(4)] == [b"ok"] * 4
            assert server.requests == 7  # each but the first was sent twice

    asyncio.run(main())


def test_request_is_not_resent_after_its_response_began() -> None:
    async def main() -> None:
        for begun in (
            b"H",
            b"HTTP/1.1 100 Continue\r\n\r\n",
            b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nhalf",
        ):
            server = RacingServer(begun)
            async with running(server) as (call, _):
                await call()
                with pytest.raises(ResponseError):
                    await call()
                assert server.requests == 2

    asyncio.run(main())


def test_server_that_closes_late_may_have_done_the_work(monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> None:
        server = RacingServer()
        async with running(server) as (call, _):
            await call()
            monkeypatch.setattr(connection_pool, "RACE_SECONDS", -1.0)
            with pytest.raises(ResponseError):
                await call()
            assert server.requests == 2

    asyncio.run(main())


@pytest.mark.parametrize(
    ("keep_alive", "connections"), [(b"timeout=60, max=9", 1), (b"max=9,Timeout=1", 3), (b"timeout=0", 3)]
)
def test_connection_respects_the_keep_alive_timeout(keep_alive: bytes, connections: int) -> None:
    async def main() -> None:
        server = Server(headers=b"Keep-Alive: " + keep_alive + b"\r\n")
        async with running(server) as (call, _):
            for _ in range(3):
                await call()
            assert server.connections == connections

    asyncio.run(main())


def test_concurrent_calls_have_separate_connections_and_idle_ones_are_bounded() -> None:
    async def main() -> None:
        server = Server()
        server.gate.clear()
        async with running(server, idle_limit=3) as (call, pool):
            calls = [asyncio.ensure_future(call()) for _ in range(8)]
            while server.connections < 8:  # noqa: ASYNC110
                await asyncio.sleep(0)  # noqa: TID251  # yields to the loop
            server.gate.set()
            assert await asyncio.gather(*calls) == [b"ok"] * 8
            assert len(pool) == 3

    asyncio.run(main())


def test_call_that_is_cancelled_leaves_no_connection_behind() -> None:
    async def main() -> None:
        server = Server()
        server.gate.clear()
        async with running(server) as (call, pool):
            cut = asyncio.ensure_future(call())
            while server.connections < 1:  # noqa: ASYNC110
                await asyncio.sleep(0)  # noqa: TID251  # yields to the loop
            cut.cancel()
            await asyncio.gather(cut, return_exceptions=True)
            server.gate.set()
            await asyncio.wait_for(server.closed.wait(), PATIENCE)
            assert len(pool) == 0

    asyncio.run(main())


BURST = 100


async def tls_burst(server: Server, directory: Path) -> list[bytes]:
    """Make BURST concurrent HTTPS calls, and return the bodies of their responses."""
    authority, context = Authority(), ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    (directory / "server.pem").write_text("".join(authority.issue("localhost")))
    context.load_cert_chain(directory / "server.pem")
    network = GuardedNetwork(parse_egress(LOOPBACK), lambda *_: ["127.0.0.1"])
    pool, responses = ConnectionPool(network, idle_limit=BURST), [Heard() for _ in range(BURST)]
    async with (
        await asyncio.start_server(server, "127.0.0.1", 0, ssl=context) as listener,
        asyncio.timeout(PATIENCE),
    ):
        origin = Origin(
            "https", "localhost", listener.sockets[0].getsockname()[1], new_context(authority.pem)
        )
        request = b"GET / HTTP/1.1\r\nHost: x\r\n\r\n"
        await asyncio.gather(
            *(pool.call(origin, request, response, head_only=False) for response in responses)
        )
        pool.close()
    network.close()
    return [response.content for response in responses]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("headers", "connections"), [(b"", handshake_queue.FREE_CALLS), (b"Connection: close\r\n", BURST)]
)
def test_https_burst_takes_over_the_connections_of_ended_calls(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, headers: bytes, connections: int
) -> None:
    monkeypatch.setattr(handshake_queue, "TICK_SECONDS", PATIENCE)
    server = Server(headers=headers)
    assert asyncio.run(tls_burst(server, tmp_path)) == [b"ok"] * BURST
    assert server.connections == connections


@pytest.mark.slow
@pytest.mark.parametrize("busy_delay", [-1.0, PATIENCE], ids=["busy worker", "idle worker"])
def test_slow_https_target_gets_all_calls_concurrently(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, busy_delay: float
) -> None:
    monkeypatch.setattr(handshake_queue, "BUSY_DELAY_SECONDS", busy_delay)

    async def main() -> list[bytes]:
        server = Server()
        server.gate.clear()
        burst = asyncio.create_task(tls_burst(server, tmp_path))
        await until(lambda: server.connections == BURST or burst.done())
        server.gate.set()
        return await burst

    assert asyncio.run(main()) == [b"ok"] * BURST


def test_idle_connection_is_closed_without_a_further_call(monkeypatch) -> None:
    monkeypatch.setattr(connection_pool, "KEEPALIVE_SECONDS", 0.01)

    async def main() -> None:
        async with await asyncio.start_server(Server(), "127.0.0.1", 0) as listener:
            pool = ConnectionPool(GuardedNetwork(parse_egress(LOOPBACK)), idle_limit=10)
            origin = Origin("http", "127.0.0.1", listener.sockets[0].getsockname()[1])
            request = b"GET / HTTP/1.1\r\n\r\n"
            await pool.call(origin, request, Heard(), head_only=False)
            await until(lambda: len(pool) == 0)

    asyncio.run(main())
