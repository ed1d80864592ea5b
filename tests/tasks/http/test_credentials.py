"""Client credentials of HTTP tasks: the Authorization header, access tokens, client certificates."""

from __future__ import annotations

import asyncio
import base64
import re
import ssl
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any
from urllib.parse import parse_qs

import pytest

from tests.support.attempt import attempt, begun
from tests.support.certificates import Authority
from tests.support.receiver import Receiver
from tests.support.trap import Trap
from tocsin.config.settings import Settings
from tocsin.errors import InvalidError
from tocsin.model.problems import parse
from tocsin.model.status import Reason
from tocsin.model.tasks.task import HttpTask
from tocsin.security.egress import LOOPBACK
from tocsin.store.secrets.reading import Secrets
from tocsin_tasks.execution.outcome import (
    Failed,
    Outcome,
    Succeeded,
)
from tocsin_tasks.http.runner import HttpRunner

REFERENCE = "${secret:pass}"
PASSWORD = "pässword:with/colon"


async def call(runner: HttpRunner, http: dict[str, Any], **values: str) -> Outcome:
    task = parse(HttpTask, http).model_dump(mode="json")
    active_attempt = begun(attempt({"http": task}))
    active_attempt.secrets = Secrets(values=values)
    return await runner.run(active_attempt)


def calls(*tasks: dict[str, Any], **values: str) -> list[Outcome]:
    """Execute the attempts sequentially on one runner."""

    async def main() -> list[Outcome]:
        runner = HttpRunner(Settings(http_allow=LOOPBACK))
        try:
            return [await call(runner, task, **values) for task in tasks]
        finally:
            await runner.close()

    return asyncio.run(main())


def test_bearer_and_basic(receiver: Receiver) -> None:
    url = f"{receiver.url}/ok"
    basic = {"basic": {"username": "billing", "password": REFERENCE}}
    calls({"url": url, "auth": {"bearer": REFERENCE}}, {"url": url, "auth": basic}, **{"pass": "token-123"})
    first, second = receiver.requests()
    assert first.headers["authorization"] == "Bearer token-123"
    assert base64.b64decode(second.headers["authorization"].removeprefix("Basic ")) == b"billing:token-123"


def test_basic_credentials_are_masked_completely(receiver: Receiver) -> None:
    basic = {"basic": {"username": "billing", "password": REFERENCE}}
    (ended,) = calls({"url": f"{receiver.url}/echo", "auth": basic}, **{"pass": "token-123"})
    assert ended.output is not None
    assert b"Basic ***" in ended.output.content
    assert re.findall(rb"Basic (?!\*\*\*[^A-Za-z0-9+/=])", ended.output.content) == []


def test_header_that_http_cannot_carry_is_named() -> None:
    (ended,) = calls(
        {"url": "http://127.0.0.1:9/", "headers": {"X-Word": REFERENCE}}, **{"pass": "秘密の言葉です"}
    )
    assert (
        ended.error
        == "the request cannot be sent: the header X-Word contains a character that HTTP does not allow; encode it"
    )


WRONG: list[tuple[dict[str, Any], str, str]] = [
    ({"auth": {"bearer": "written out"}}, "#/auth/bearer", "secret_wanted"),
    ({"auth": {"basic": {"username": "a", "password": "b"}}}, "#/auth/basic/password", "secret_wanted"),
    ({"auth": {}}, "#/auth", "http_auth_ways"),
    ({"auth": {"bearer": REFERENCE}, "headers": {"authorization": "x"}}, "#/auth", "http_two_auths"),
    ({"tls": {"ca": REFERENCE}, "url": "http://example.com/"}, "#/tls", "http_tls_plain"),
    ({"tls": {"key": REFERENCE}}, "#/tls/certificate", "http_tls_half"),
    ({"tls": {}}, "#/tls", "http_tls_empty"),
]


@pytest.mark.parametrize(("fields", "pointer", "code"), WRONG)
def test_invalid_credentials_are_rejected(fields: dict[str, Any], pointer: str, code: str) -> None:
    with pytest.raises(InvalidError) as caught:
        parse(HttpTask, {"url": "https://example.com/", **fields})
    assert [(p.pointer, p.code) for p in caught.value.problems] == [(pointer, code)]


@dataclass
class TokenServer:
    """Combined token endpoint and target that issues `token-N` and accepts tokens that are not revoked."""

    asked: list[dict[str, Any]] = field(default_factory=list)
    refused: set[str] = field(default_factory=set)
    answer: bytes | None = None
    url: str = ""

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            while True:
                head = (await reader.readuntil(b"\r\n\r\n")).decode()
                headers = {k.lower(): v for k, _, v in (line.partition(": ") for line in head.split("\r\n"))}
                body = (await reader.readexactly(int(headers.get("content-length", 0)))).decode()
                status, text = self._respond(head.split()[1], headers, body)
                writer.write(f"HTTP/1.1 {status} x\r\nContent-Length: {len(text)}\r\n\r\n".encode() + text)
        except asyncio.IncompleteReadError:
            writer.close()

    def _respond(self, path: str, headers: dict[str, str], body: str) -> tuple[int, bytes]:
        token = headers.get("authorization", "").removeprefix("Bearer ")
        if path != "/token":
            return (401 if token in self.refused else 200), f"with {token}".encode()
        self.asked.append({**parse_qs(body), "authorization": token})
        if self.answer is not None:
            return 400, self.answer
        return 200, f'{{"access_token": "token-{len(self.asked)}", "expires_in": 3600}}'.encode()


def with_tokens(use: Callable[[TokenServer, Callable[..., Any]], Any]) -> TokenServer:
    """`use(server, call)` with one runner; `call(**oauth2)` is one attempt."""

    async def main() -> TokenServer:
        made = TokenServer()
        listening = await asyncio.start_server(made.serve, "127.0.0.1", 0)
        made.url = f"http://127.0.0.1:{listening.sockets[0].getsockname()[1]}"
        runner = HttpRunner(Settings(http_allow=LOOPBACK))

        async def one(**more: Any) -> Outcome:
            client = {"tokenUrl": f"{made.url}/token", "clientId": "me", "clientSecret": REFERENCE, **more}
            return await call(
                runner, {"url": f"{made.url}/x", "auth": {"oauth2": client}}, **{"pass": PASSWORD}
            )

        await use(made, one)
        await runner.close()
        listening.close()
        return made

    return asyncio.run(main())


def test_token_is_asked_for_once_and_renewed_when_refused() -> None:
    async def use(server: TokenServer, one: Callable[..., Any]) -> None:
        outcomes = await asyncio.gather(*(one() for _ in range(20)))
        assert {o.output.content for o in outcomes} == {b"with ***"}
        assert len(server.asked) == 1
        server.refused = {"token-1"}
        outcomes = await asyncio.gather(*(one() for _ in range(20)))
        assert {(o.http_status, o.output.content) for o in outcomes} == {(200, b"with ***")}
        assert len(server.asked) == 2
        server.refused = {f"token-{number}" for number in range(9)}
        refused = await one()
        assert (refused.http_status, refused.failure.reason) == (401, Reason.HTTP_STATUS)
        assert len(server.asked) == 3

    server = with_tokens(use)
    pair = base64.b64decode(server.asked[0].pop("authorization").removeprefix("Basic ")).decode()
    assert (pair, server.asked[0]) == (
        "me:p%C3%A4ssword%3Awith%2Fcolon",
        {"grant_type": ["client_credentials"]},
    )


def test_scope_audience_and_credentials_in_the_body() -> None:
    async def use(server: TokenServer, one: Callable[..., Any]) -> None:
        assert isinstance(await one(scope="a b", audience="them", clientAuth="body"), Succeeded)

    token_request = with_tokens(use).asked[0]
    assert token_request == {
        "grant_type": ["client_credentials"], "scope": ["a b"], "audience": ["them"], "client_id": ["me"],
        "client_secret": [PASSWORD], "authorization": "",
    }  # fmt: skip


@pytest.mark.parametrize(
    ("answer", "words"),
    [
        (b'{"error": "invalid_client"}', "400, invalid_client"),
        (b"<html>", "without a token"),
        (b"[]", "without"),
    ],
)
def test_no_token_is_a_reason_of_its_own(answer: bytes, words: str) -> None:
    async def use(server: TokenServer, one: Callable[..., Any]) -> None:
        server.answer = answer
        outcome = await one()
        assert outcome.failure.reason is Reason.TOKEN
        assert words in outcome.error

    with_tokens(use)


def test_old_authorities_are_trusted_on_all_versions_of_python(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def as_in_python_3_13(**options: str | None) -> ssl.SSLContext:
        context = create_default_context(**options)
        context.verify_flags |= ssl.VERIFY_X509_STRICT
        return context

    create_default_context = ssl.create_default_context
    monkeypatch.setattr(ssl, "create_default_context", as_in_python_3_13)
    authority = Authority(old=True)
    (tmp_path / "server").write_text("\n".join(authority.issue("server")))
    server_side = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    server_side.load_cert_chain(tmp_path / "server")

    async def main() -> Outcome:
        async with Trap("127.0.0.1", tls=server_side) as target:
            runner = HttpRunner(Settings(http_allow=LOOPBACK))
            task = {"url": f"https://localhost:{target.port}/", "tls": {"ca": REFERENCE}}
            outcome = await call(runner, task, **{"pass": authority.pem})
            await runner.close()
        return outcome

    assert isinstance(asyncio.run(main()), Succeeded)


def test_client_certificate_and_an_authority_of_one_s_own(tmp_path: Path) -> None:
    """The target asks for a certificate of its authority; connections of one client serve no other."""
    authority, stranger = Authority(), Authority()
    (tmp_path / "server").write_text("\n".join(authority.issue("server")))
    (tmp_path / "ca").write_text(authority.pem)
    server_side = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    server_side.load_cert_chain(tmp_path / "server")
    server_side.load_verify_locations(tmp_path / "ca")
    server_side.verify_mode = ssl.CERT_REQUIRED
    full = {"certificate": "${secret:cert}", "key": "${secret:key}", "ca": "${secret:ca}"}
    anna, bert = (
        {**dict(zip(("cert", "key"), authority.issue(n), strict=True)), "ca": authority.pem} for n in "ab"
    )

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        peer = writer.get_extra_info("peercert")["subject"][0][0][1].encode()
        while await reader.readline():
            while (await reader.readline()).strip():
                pass
            writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 1\r\n\r\n" + peer)

    async def main() -> list[Outcome]:
        listening = await asyncio.start_server(serve, "127.0.0.1", 0, ssl=server_side)
        url = f"https://localhost:{listening.sockets[0].getsockname()[1]}/"
        runner = HttpRunner(Settings(http_allow=LOOPBACK))

        async def one(tls: dict[str, str], **values: str) -> Outcome:
            return await call(runner, {"url": url, "method": "GET", "tls": tls}, **values)

        outcomes = [
            await one(full, **anna),
            await one(full, **bert),
            await one(full, **anna),
            await one({"ca": "${secret:ca}"}, ca=authority.pem),
            await one({"ca": "${secret:ca}"}, ca=stranger.pem),
            await one(full, **{**anna, "key": bert["key"]}),
            await one(full, **{**anna, "ca": "no certificate"}),
        ]
        await runner.close()
        listening.close()
        return outcomes

    *good, bare, foreign, mixed, unreadable = asyncio.run(main())
    assert [o.output and o.output.content for o in good] == [b"a", b"b", b"a"], good
    reasons = [
        o.failure.reason if isinstance(o, Failed) else None for o in (bare, foreign, mixed, unreadable)
    ]
    assert reasons == [Reason.CONNECTION, Reason.CONNECTION, Reason.SECRET, Reason.SECRET]
    assert "not trusted" in (foreign.error or "")
    assert "tls.key" in (mixed.error or "")
    assert "tls.ca" in (unreadable.error or "")


@pytest.mark.parametrize("issuer", ["target", "private", "public"])
def test_token_endpoint_is_trusted_by_the_task_or_the_system(tmp_path, monkeypatch, issuer) -> None:
    private, public = Authority(), Authority(old=True)
    (tmp_path / "system").write_text(public.pem)
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "system"))

    async def listen(stack: ExitStack, authority: Authority) -> str:
        (tmp_path / "server").write_text("\n".join(authority.issue("server")))
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(tmp_path / "server")
        server = await asyncio.start_server(TokenServer().serve, "127.0.0.1", 0, ssl=context)
        stack.callback(server.close)
        return f"https://localhost:{server.sockets[0].getsockname()[1]}"

    async def main() -> Outcome:
        with ExitStack() as stack:
            authorities = {"target": private, "private": private, "public": public}
            urls = {name: await listen(stack, authority) for name, authority in authorities.items()}
            client = {"tokenUrl": f"{urls[issuer]}/token", "clientId": "me", "clientSecret": REFERENCE}
            task = {"url": urls["target"], "auth": {"oauth2": client}, "tls": {"ca": "${secret:ca}"}}
            runner = HttpRunner(Settings(http_allow=LOOPBACK))
            outcome = await call(runner, task, ca=private.pem, **{"pass": PASSWORD})
            await runner.close()
        return outcome

    assert asyncio.run(main()).error is None
