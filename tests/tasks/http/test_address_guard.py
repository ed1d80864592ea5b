"""The address guard never connects to a non-public address, however it is spelled, resolved or redirected to."""

from __future__ import annotations

import asyncio
import ipaddress
import socket
import ssl
import subprocess
from collections.abc import Callable, Coroutine
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from tests.support.attempt import attempt, begun
from tests.support.blocked_hosts import LOOPBACK_HOSTS, REFUSED
from tests.support.dns import NameServer
from tests.support.patience import PATIENCE
from tests.support.ports import reserve_port
from tests.support.trap import Trap
from tests.tasks.http.wire import resolver
from tocsin.addresses import Address
from tocsin.config.settings import Settings
from tocsin.model.job import RetryPolicy
from tocsin.model.policy import retryable
from tocsin.model.status import Reason
from tocsin.security.egress import LOOPBACK, Egress, parse_egress
from tocsin_tasks.execution.outcome import (
    Failed,
    Outcome,
    Succeeded,
)
from tocsin_tasks.http.address_guard import (
    GuardedNetwork,
    TargetRefusedError,
    alternate,
    connect_first,
)
from tocsin_tasks.http.connection import Connection
from tocsin_tasks.http.runner import HttpRunner
from tocsin_tasks.http.target import Origin

NOWHERE: dict[str, list[list[str]]] = {}


def guarded(
    egress: str,
    names: dict[str, list[list[str]]],
    work: Callable[[Callable[..., Any], NameServer], Coroutine[Any, Any, None]],
) -> None:
    """Run `work(call, server)`; `call(url, **http)` executes one attempt under this policy."""

    async def main() -> None:
        with NameServer(names) as server:
            runner = HttpRunner(Settings(http_allow=egress, output_limit=1000), resolver(server))

            async def call(url: str, **http: Any) -> Outcome:
                what = attempt({"http": {"url": url, **http}}, timeout=PATIENCE)
                return await runner.run(begun(what))

            try:
                await work(call, server)
            finally:
                await runner.close()

    asyncio.run(main())


def test_table_is_long_enough() -> None:
    assert len(set(REFUSED)) >= 100


def test_no_spelling_reaches_a_non_public_address() -> None:
    async def work(call: Callable[..., Any], server: NameServer) -> None:
        async with Trap() as trap:
            for host in REFUSED:
                outcome = await call(f"http://{host}:{trap.port}/")
                reason = outcome.failure.reason if isinstance(outcome, Failed) else None
                assert reason in (Reason.TARGET_REFUSED, Reason.BAD_TASK), f"{host}: {outcome}"
                assert not retryable(RetryPolicy(), outcome.failure)
            assert trap.connections == 0

    guarded("", NOWHERE, work)


def test_trap_detects_connections_that_the_policy_allows() -> None:
    """Else the test above proves nothing."""

    async def work(call: Callable[..., Any], server: NameServer) -> None:
        async with Trap() as trap:
            hosts = ("127.0.0.1", "127.0.0.2", "[::1]", "localhost", "LOCALHOST")
            for count, host in enumerate(hosts, start=1):
                outcome = await call(f"http://{host}:{trap.port}/")
                assert (type(outcome), trap.connections) == (Succeeded, count), f"{host}: {outcome}"

    guarded("127.0.0.0/8, ::1", NOWHERE, work)


def test_network_itself_refuses_every_spelling() -> None:
    """Also of hosts that the document would not have let pass."""

    async def main() -> None:
        with NameServer(NOWHERE) as server:
            network = GuardedNetwork(Egress(), resolver(server))
            async with Trap() as trap:
                refused = 0
                for host in LOOPBACK_HOSTS:
                    with pytest.raises((TargetRefusedError, OSError)) as caught:
                        await network.connect(asyncio.Protocol, Origin("http", host.strip("[]"), trap.port))
                    refused += caught.type is TargetRefusedError
                assert refused > 20  # no resolver accepts the remaining hosts
                assert trap.connections == 0
            network.close()

    asyncio.run(main())


@pytest.mark.linux
def test_name_is_resolved_once_and_the_checked_address_is_called() -> None:
    """A rebinding name server: its first answer may be called, its second may not."""

    async def work(call: Callable[..., Any], server: NameServer) -> None:
        async with Trap("127.0.0.2") as good, Trap("127.0.0.1", good.port) as trap:
            url = f"http://rebind.test:{good.port}/"
            assert isinstance(await call(url), Succeeded)
            assert (good.connections, trap.connections) == (1, 0)
            assert server.asked["rebind.test", 1] == 1
            assert f"Host: rebind.test:{good.port}\r\n" in good.requests[0]
            again = await call(url)
            assert again.failure.reason is Reason.TARGET_REFUSED
            assert (good.connections, trap.connections) == (1, 0)
            assert "127.0.0.1" not in again.error

    guarded("127.0.0.2", {"rebind.test": [["127.0.0.2"], ["127.0.0.1"]]}, work)


@pytest.mark.parametrize(
    "addresses",
    [
        ["127.0.0.1"],
        ["127.0.0.2", "127.0.0.1"],
        ["127.0.0.1", "127.0.0.2"],
        ["127.0.0.2", "::1"],
        ["127.0.0.2", "fd00:ec2::254"],
        ["127.0.0.2", "::ffff:127.0.0.1"],
        ["127.0.0.2", "169.254.169.254"],
        ["8.8.8.8", "10.0.0.1"],
    ],
)
def test_single_non_public_address_blocks_the_host(addresses: list[str]) -> None:
    async def work(call: Callable[..., Any], server: NameServer) -> None:
        async with Trap() as trap:
            outcome = await call(f"http://mixed.test:{trap.port}/")
            assert outcome.failure.reason is Reason.TARGET_REFUSED
            assert trap.connections == 0

    guarded("127.0.0.2", {"mixed.test": [addresses]}, work)


def test_name_that_the_operator_opens_may_be_private_but_not_metadata() -> None:
    async def work(call: Callable[..., Any], server: NameServer) -> None:
        async with Trap() as trap:
            assert isinstance(await call(f"http://billing.corp.test:{trap.port}/"), Succeeded)
            assert trap.connections == 1
            for host in ("corp.test", "meta.corp.test", "billing.corp.test.evil.test"):
                outcome = await call(f"http://{host}:{trap.port}/")
                assert outcome.failure.reason is Reason.TARGET_REFUSED, host
            assert trap.connections == 1

    names = {
        "billing.corp.test": [["127.0.0.1"]],
        "corp.test": [["127.0.0.1"]],
        "meta.corp.test": [["169.254.169.254"]],
        "billing.corp.test.evil.test": [["127.0.0.1"]],
    }
    guarded("*.corp.test", names, work)


@pytest.mark.linux
def test_unresponsive_address_falls_back_to_the_next() -> None:
    async def work(call: Callable[..., Any], server: NameServer) -> None:
        async with Trap("127.0.0.2") as good:
            assert isinstance(await call(f"http://two.test:{good.port}/"), Succeeded)
            missing = await call(f"http://missing.test:{good.port}/")
            assert missing.failure.reason is Reason.CONNECTION

    guarded("127.0.0.0/8", {"two.test": [["127.0.0.3", "127.0.0.2"]]}, work)


@pytest.mark.linux
def test_silent_address_holds_up_a_connection_for_a_moment_only() -> None:
    async def main() -> None:
        with socket.socket() as silent, ExitStack() as waiting:
            silent.bind(("127.0.0.2", 0))
            silent.listen(0)
            for _ in range(3):  # the kernel ignores new connections while the socket's backlog is full
                client = waiting.enter_context(socket.socket())
                client.setblocking(False)
                client.connect_ex(silent.getsockname())
            async with Trap("127.0.0.1", silent.getsockname()[1]) as good:
                network = GuardedNetwork(
                    parse_egress(LOOPBACK), lambda host, port: ["127.0.0.2", "127.0.0.2", "127.0.0.1"]
                )
                async with asyncio.timeout(100):  # the kernel gives up a silent address after 127 s
                    made = await network.connect(Connection, Origin("http", "two.test", good.port))
                made.close()
                network.close()

    asyncio.run(main())


def test_addresses_of_both_families_take_turns() -> None:
    addresses = [ipaddress.ip_address(text) for text in ("::1", "::2", "::3", "127.0.0.1")]
    assert [str(address) for address in alternate(addresses)] == ["::1", "127.0.0.1", "::2", "::3"]


def test_connection_that_comes_too_late_is_closed() -> None:
    class Socket(asyncio.Transport):
        aborted = False

        def abort(self) -> None:
            self.aborted = True

    async def main() -> None:
        made = [Socket(), Socket()]
        both = asyncio.Barrier(2)

        async def connect(address: Address) -> tuple[asyncio.Transport, asyncio.Protocol]:
            await both.wait()
            return made[int(address) - 1], asyncio.Protocol()

        await connect_first(connect, [ipaddress.ip_address(1), ipaddress.ip_address(2)])
        await asyncio.sleep(0)  # noqa: TID251  # yields to the loop
        assert sorted(transport.aborted for transport in made) == [False, True]

    asyncio.run(main())


def test_concurrent_calls_share_one_lookup() -> None:
    async def work(call: Callable[..., Any], server: NameServer) -> None:
        async with Trap() as trap:
            outcomes = await asyncio.gather(*(call(f"http://busy.test:{trap.port}/") for _ in range(20)))
            assert [type(outcome) for outcome in outcomes] == [Succeeded] * 20
            assert server.asked["busy.test", 1] < 5

    guarded("127.0.0.1", {"busy.test": [["127.0.0.1"]]}, work)


@pytest.mark.linux
def test_allowed_private_targets_bypass_the_proxy(monkeypatch: pytest.MonkeyPatch) -> None:
    port = reserve_port()
    for name in ("HTTP_PROXY", "http_proxy", "ALL_PROXY", "all_proxy"):
        monkeypatch.setenv(name, f"http://127.0.0.2:{port}")

    async def work(call: Callable[..., Any], server: NameServer) -> None:
        async with Trap("127.0.0.2", port) as proxy, Trap("127.0.0.1") as target:
            assert isinstance(await call(f"http://127.0.0.1:{target.port}/"), Succeeded)
            assert (proxy.connections, target.connections) == (0, 1)

    guarded("127.0.0.0/8", NOWHERE, work)


def test_tls_is_made_with_the_name_of_the_target(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """SNI and the certificate's check keep the name, though the connection is made to an address."""
    certificate, key = tmp_path / "cert.pem", tmp_path / "key.pem"
    command = [
        "openssl",
        "req",
        "-x509",
        "-newkey",
        "ec",
        "-pkeyopt",
        "ec_paramgen_curve:P-256",
        "-nodes",
        "-days",
        "2",
    ]
    command += ["-subj", "/CN=tls.test", "-addext", "subjectAltName=DNS:tls.test"]
    subprocess.run([*command, "-keyout", key, "-out", certificate], check=True, capture_output=True)
    monkeypatch.setenv("SSL_CERT_FILE", str(certificate))
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate, key)
    names: list[str | None] = []
    context.sni_callback = lambda _socket, name, _context: names.append(name)

    async def work(call: Callable[..., Any], server: NameServer) -> None:
        async with Trap("127.0.0.1", tls=context) as target:
            assert isinstance(await call(f"https://tls.test:{target.port}/"), Succeeded)
            assert isinstance(await call(f"https://tls.test.:{target.port}/"), Succeeded)
            assert names == ["tls.test"] * 2
            other = await call(f"https://other.test:{target.port}/")
            assert other.failure.reason is Reason.CONNECTION
            assert len(target.requests) == 2

    guarded("127.0.0.1", {"tls.test": [["127.0.0.1"]], "other.test": [["127.0.0.1"]]}, work)
