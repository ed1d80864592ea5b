"""Tokens of an OpenID provider that responds, rotates its keys or hangs; tokens that become invalid in use."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from typing import Any

import httpx
import pytest

from tests.support.api import TASK, problem
from tests.support.openid import OpenIdProvider
from tests.support.patience import PATIENCE
from tests.support.processes import Process
from tocsin.clock import monotonic, now
from tocsin.config.settings import Settings
from tocsin.model.access import Role
from tocsin.store.access import tokens
from tocsin.store.shards import transactions
from tocsin_api.auth.tokens import FRESH_SECONDS
from tocsin_api.dispatch import STREAM_SECONDS

ROLES = '{"ops": "default:admin", "billing": "a:viewer", "app": "default:editor", "audit": "default:viewer:all-teams"}'
Token = Callable[..., dict[str, str]]


def bearer(text: object) -> dict[str, str]:
    return {"authorization": f"Bearer {text}"}


@pytest.fixture
def provider() -> Iterator[OpenIdProvider]:
    with OpenIdProvider() as provider:
        yield provider


@pytest.fixture
def server(database_url: str, provider: OpenIdProvider) -> Iterator[httpx.Client]:
    """Start a real server, because a request that waits for the provider must not block other requests."""
    env = {
        "TOCSIN_DATABASE_URL": database_url, "TOCSIN_AUTH": "token", "TOCSIN_API_DRAIN": "0",
        "TOCSIN_OIDC_ISSUER": provider.issuer, "TOCSIN_OIDC_ROLES": ROLES,
    }  # fmt: skip
    with Process([sys.executable, "-m", "tocsin_cli", "api", "--port", "0"], env=env, name="api") as process:
        address = process.wait_for_line(r"api_ready url=(http://\S+)")[1]
        with httpx.Client(base_url=address, timeout=PATIENCE) as client:
            yield client


@pytest.fixture
def token(database_url: str) -> Token:
    """Provide a function that creates a tocsin token and returns its header."""

    def make(team: str, role: Role = Role.ADMIN, lasts: timedelta | None = None) -> dict[str, str]:
        shard = Settings(database_url=database_url).shards.shards[0]
        made = transactions.run(
            shard, lambda conn: tokens.create(conn, team, f"{team}-{role}", role, lasts=lasts, by="test")
        )
        return bearer(made[1])

    return make


def test_claims_determine_the_identity(server: httpx.Client, provider: OpenIdProvider) -> None:
    def ask(**claims: Any) -> httpx.Response:
        return server.get("/whoami", headers=bearer(provider.token(**claims)))

    who = ask(groups=["staff", "billing"]).json()
    assert (who["name"], who["namespace"], who["role"], who["operator"]) == (
        "ada@example.com",
        "a",
        "viewer",
        False,
    )
    assert [ask(groups=group).json()["operator"] for group in ("ops", "app", "audit")] == [True, False, True]
    for groups in ("devops", "billing-guests", ["devops"], {"ops": 1}, 7, None):
        problem(ask(groups=groups), 403, "forbidden")
    left_out = problem(ask(groups=None, _claim_names={"groups": "src1"}), 403, "forbidden")
    assert "left them out" in left_out["detail"]

    assert ask(iat=now() + timedelta(seconds=10), nbf=now() + timedelta(seconds=10)).status_code == 200
    assert ask(exp=now() - timedelta(seconds=10)).status_code == 200
    assert ask(named=False).status_code == 200
    problem(ask(aud="other"), 401, "unauthenticated")
    problem(ask(iss="https://other.example"), 401, "unauthenticated")
    problem(ask(exp=now() - timedelta(minutes=5)), 401, "unauthenticated")


@pytest.mark.slow
def test_rotated_key_is_fetched_without_a_restart(server: httpx.Client, provider: OpenIdProvider) -> None:
    former = provider.token()
    assert server.get("/whoami", headers=bearer(former)).status_code == 200
    for named in (True, False):
        provider.rotate(f"next-{named}")
        assert server.get("/whoami", headers=bearer(provider.token(named=named))).status_code == 200
    problem(server.get("/whoami", headers=bearer(former + "x")), 401, "unauthenticated")


@pytest.mark.ci_cases("True")
@pytest.mark.slow
@pytest.mark.parametrize("known", [True, False])
def test_hanging_provider_blocks_no_other_request(
    server: httpx.Client, provider: OpenIdProvider, token: Token, known: bool
) -> None:
    own = token("a")
    good = provider.token()
    if known:
        assert server.get("/whoami", headers=bearer(good)).status_code == 200
        good = provider.token(sub="u2")
        provider.rotate("next")
    provider.answers = "nothing"
    provider.asked.clear()
    logins = [bearer(provider.token(sub=f"u{number}")) for number in range(40)]
    with ThreadPoolExecutor(len(logins)) as pool:
        waiting = [pool.submit(server.get, "/whoami", headers=login) for login in logins]
        assert provider.asked.wait(PATIENCE)
        for path in ("/jobs", "/readyz", "/whoami"):
            assert server.get(path, headers=own).status_code == 200
        if known:
            assert server.get("/whoami", headers=bearer(good)).status_code == 200
        assert not any(answer.done() for answer in waiting), "the others were answered only afterwards"
        for answer in waiting:
            refused = problem(answer.result(), 503, "provider_unavailable")
            assert provider.issuer in refused["detail"]
            assert answer.result().headers["retry-after"]
    provider.answers = "error"
    problem(server.get("/whoami", headers=bearer(provider.token())), 503, "provider_unavailable")


@pytest.mark.slow
def test_revoked_token_ends_open_streams(server: httpx.Client, token: Token) -> None:
    own, other = token("a"), token("a", Role.VIEWER)
    server.post("/jobs", json={"name": "one", "task": TASK}, headers=own).raise_for_status()
    run = server.post("/jobs/name:one/runs", headers=own).json()["runId"]
    token_id = other["authorization"].split("_")[1]
    with server.stream("GET", f"/runs/{run}/events", headers=other) as stream:
        lines = stream.iter_lines()
        assert next(lines) == "event: run"
        assert server.delete(f"/tokens/{token_id}", headers=own).status_code == 204
        revoked = monotonic()
        for line in lines:
            assert "end" not in line
            assert monotonic() - revoked < PATIENCE
    assert FRESH_SECONDS + STREAM_SECONDS < 5, "the manual promises five seconds"
    problem(server.get(f"/runs/{run}/events", headers=other), 401, "unauthenticated")
