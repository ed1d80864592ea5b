"""HTTP tasks through a real proxy. The worker's resolver knows only NAMES; the proxy resolves `localhost`."""

from __future__ import annotations

import asyncio
import socket
import ssl
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.support.attempt import attempt, begun
from tests.support.certificates import Authority
from tests.support.ports import reserve_port
from tests.support.processes import Process
from tests.support.receiver import Receiver
from tests.support.tinyproxy import forward_proxy
from tests.support.trap import Trap
from tocsin.config.proxies import read_proxies
from tocsin.config.settings import Settings
from tocsin.model.status import Reason
from tocsin_tasks.execution.outcome import (
    Outcome,
    Succeeded,
)
from tocsin_tasks.http import proxy as proxy_module
from tocsin_tasks.http.oauth import Grant
from tocsin_tasks.http.runner import HttpRunner

NAMES = {"public.test": ["127.0.0.1"], "private.test": ["127.0.0.2"]}


@pytest.fixture(scope="module")
def tinyproxy() -> Iterator[tuple[Process, str]]:
    with forward_proxy() as started:
        yield started


@pytest.fixture(autouse=True)
def proxy(tinyproxy: tuple[Process, str], monkeypatch: pytest.MonkeyPatch) -> Process:
    for name in ("http_proxy", "https_proxy", "no_proxy"):
        monkeypatch.delenv(name, raising=False)
        monkeypatch.setenv(name.upper(), "" if name == "no_proxy" else tinyproxy[1])
    return tinyproxy[0]


@pytest.fixture
def loopback_is_public(monkeypatch: pytest.MonkeyPatch) -> None:
    """Route allowed loopback addresses like public ones, which a test cannot call."""
    monkeypatch.setattr(proxy_module, "special", lambda address: None)


@pytest.fixture
def tls(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> ssl.SSLContext:
    """Return the context of a trusted server for `localhost`."""
    authority, context = Authority(), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    (tmp_path / "ca.pem").write_text(authority.pem)
    (tmp_path / "server.pem").write_text("".join(authority.issue("localhost")))
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "ca.pem"))
    context.load_cert_chain(tmp_path / "server.pem")
    return context


def resolve(host: str, port: int) -> list[str]:
    if host not in NAMES:
        raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
    return NAMES[host]


async def call(url: str, http: dict[str, Any] | None = None, **settings: Any) -> Outcome:
    runner = HttpRunner(Settings(**{"http_allow": "127.0.0.1,localhost", **settings}), resolve)
    try:
        return await runner.run(begun(attempt({"http": {"url": url, **(http or {})}}, timeout=60)))
    finally:
        await runner.close()


async def call_trap(site: str, tls: ssl.SSLContext | None = None, **settings: Any) -> tuple[Outcome, Trap]:
    async with Trap("127.0.0.1", reserve_port(), tls=tls) as target:
        return await call(f"{site}:{target.port}/path?a=1", **settings), target


@pytest.mark.parametrize(
    "settings", [{"http_allow": "localhost"}, {"http_allow": "127.0.0.1", "proxy_mode": "name"}]
)
def test_trusted_names_are_resolved_by_the_proxy(
    proxy: Process, tls: ssl.SSLContext, settings: dict[str, str]
) -> None:
    outcome, target = asyncio.run(call_trap("https://localhost", tls, **settings))
    assert isinstance(outcome, Succeeded), outcome
    proxy.wait_for_line(f"CONNECT localhost:{target.port} ")
    assert "proxy-authorization" not in target.requests[0].lower()


def test_plain_http_is_forwarded_past_the_cache(proxy: Process) -> None:
    outcome, target = asyncio.run(call_trap("http://localhost"))
    assert isinstance(outcome, Succeeded), outcome
    proxy.wait_for_line(rf"POST http://localhost:{target.port}/path\?a=1 ")
    assert "Cache-Control: no-cache" in target.requests[0]
    assert "proxy-authorization" not in target.requests[0].lower()


@pytest.mark.usefixtures("loopback_is_public")
def test_proxy_receives_the_checked_address_of_other_names(proxy: Process, tls: ssl.SSLContext) -> None:
    outcome, target = asyncio.run(call_trap("http://public.test"))
    assert isinstance(outcome, Succeeded), outcome
    proxy.wait_for_line(f"CONNECT 127.0.0.1:{target.port} ")
    assert f"Host: public.test:{target.port}" in target.requests[0]
    outcome, _ = asyncio.run(call_trap("https://public.test", tls))
    assert "not valid for 'public.test'" in str(outcome.error)


def test_untrusted_name_without_an_address_is_not_sent_to_the_proxy() -> None:
    outcome, target = asyncio.run(call_trap("http://localhost", http_allow="127.0.0.1"))
    assert "TOCSIN_PROXY_MODE=name" in str(outcome.error)
    assert target.connections == 0


@pytest.mark.parametrize("mode", ["address", "name"])
@pytest.mark.parametrize("host", ["private.test", "127.0.0.2"])
@pytest.mark.linux
def test_redirect_to_a_private_address_is_refused(receiver: Receiver, mode: str, host: str) -> None:
    async def redirect() -> None:
        async with Trap("127.0.0.2") as private:
            url = (
                f"{receiver.url.replace('127.0.0.1', 'localhost')}/redirect?to=http://{host}:{private.port}/"
            )
            outcome = await call(url, {"method": "GET", "followRedirects": True}, proxy_mode=mode)
            assert (outcome.failure.reason, private.connections) == (Reason.TARGET_REFUSED, 0)

    asyncio.run(redirect())


def test_token_request_uses_the_proxy(proxy: Process, tls: ssl.SSLContext) -> None:
    async def request_token() -> int:
        async with Trap("127.0.0.1", reserve_port(), tls=tls) as endpoint:
            url = f"https://localhost:{endpoint.port}/"
            runner = HttpRunner(Settings(http_allow="localhost"), resolve)
            grant = Grant(
                url=url, client_id="a", client_secret="b", scope=None, audience=None, in_body=False, tls=None
            )
            assert await runner._post(grant) == (200, b"caught")
            await runner.close()
            return endpoint.port

    proxy.wait_for_line(f"CONNECT localhost:{asyncio.run(request_token())} ")


def test_proxy_with_tls(
    tinyproxy: tuple[Process, str], tls: ssl.SSLContext, monkeypatch: pytest.MonkeyPatch
) -> None:
    credentials, _, address = tinyproxy[1].removeprefix("http://").partition("@")

    async def copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while data := await reader.read(65536):
            writer.write(data)
        writer.close()

    async def decrypt(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        from_proxy, to_proxy = await asyncio.open_connection(*address.split(":"))
        await asyncio.gather(copy(reader, to_proxy), copy(from_proxy, writer), return_exceptions=True)

    async def call_through_tls() -> Outcome:
        async with await asyncio.start_server(decrypt, "127.0.0.1", 0, ssl=tls) as front:
            monkeypatch.setenv(
                "https_proxy", f"https://{credentials}@localhost:{front.sockets[0].getsockname()[1]}"
            )
            return (await call_trap("https://localhost", tls))[0]

    assert asyncio.run(call_through_tls()).http_status == 200


def test_proxy_errors_name_the_cause_without_the_password(
    tinyproxy: tuple[Process, str], tls: ssl.SSLContext, monkeypatch: pytest.MonkeyPatch
) -> None:
    for url, cause in (
        (tinyproxy[1].replace("pass", "hunter2"), "check the user and password"),
        (f"ada:hunter2@127.0.0.1:{reserve_port()}", "the proxy cannot be reached: connection refused"),
    ):
        monkeypatch.setenv("HTTPS_PROXY", url)
        outcome, _ = asyncio.run(call_trap("https://localhost", tls))
        assert outcome.failure.reason is Reason.CONNECTION
        assert cause in outcome.error
        assert "hunter2" not in outcome.error


@pytest.mark.usefixtures("loopback_is_public")
@pytest.mark.parametrize(("no_proxy", "mode"), [(".test", "address"), ("", "off")])
def test_proxy_can_be_bypassed(monkeypatch: pytest.MonkeyPatch, no_proxy: str, mode: str) -> None:
    monkeypatch.setenv("HTTP_PROXY", f"127.0.0.1:{reserve_port()}")
    monkeypatch.setenv("no_proxy", no_proxy)
    assert asyncio.run(call_trap("http://public.test", proxy_mode=mode))[0].http_status == 200


@pytest.mark.parametrize(
    ("no_proxy", "host", "direct"),
    [
        ("*", "a.test", True), ("x, A.test", "b.a.test.", True), ("*.a.test", "a.test", True),
        ("a.test", "ba.test", False), ("a.test:443", "a.test", True), ("a.test:80", "a.test", False),
        ("x,127.0.0.0/8", "127.0.0.2", True), ("0.2", "127.0.0.2", False), ("[::1]:443", "::1", True),
        ("::/64", "::1", True), (".", "a.test", False),
    ],
)  # fmt: skip
def test_no_proxy_entries(no_proxy: str, host: str, direct: bool) -> None:
    proxies = read_proxies({"HTTPS_PROXY": "proxy.test:3128", "NO_PROXY": no_proxy})
    assert (proxies.for_target("https", host, 443) is None) == direct


@pytest.mark.parametrize(
    "url", ["socks5://a:hunter2@proxy.test", "http://a:hunter2/x@proxy.test", "http://[hunter2"]
)
def test_unusable_proxy_is_reported_without_its_value(url: str, caplog: pytest.LogCaptureFixture) -> None:
    assert not read_proxies({"https_proxy": url}).by_scheme
    assert "proxy_ignored variable=HTTPS_PROXY" in caplog.text
    assert "hunter2" not in caplog.text
