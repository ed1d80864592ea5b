"""Logins to the console with an OpenID provider: sessions, renewals, claims and errors."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack
from datetime import timedelta
from typing import Any

import httpx
import pytest
from starlette.testclient import TestClient

from tests.support.openid import OpenIdProvider
from tests.support.tinyproxy import forward_proxy
from tocsin.config.settings import Settings
from tocsin_api.app import create_app
from tocsin_api.auth import openid_claims, session_tokens
from tocsin_api.auth.cookies import COOKIE, RENEWAL
from tocsin_api.auth.session_tokens import Identity

NewApi = Callable[..., TestClient]
SOON = timedelta(seconds=45)  # sessions are renewed a minute early
OLD_KEY, NEW_KEY = "o" * 32, "n" * 32


@pytest.fixture
def provider() -> Iterator[OpenIdProvider]:
    with OpenIdProvider() as provider:
        yield provider


@pytest.fixture
def new_api(database_url: str, provider: OpenIdProvider) -> Iterator[NewApi]:
    with ExitStack() as stack:

        def start(**overrides: str) -> TestClient:
            values: dict[str, Any] = {
                "database_url": database_url, "auth": "token", "oidc_issuer": provider.issuer,
                "oidc_client_id": "console", "oidc_client_secret": "s3cret", "api_url": "http://testserver",
                "oidc_roles": '{"billing": "billing:editor"}',
            }  # fmt: skip
            app = create_app(Settings(**values | overrides))
            return stack.enter_context(TestClient(app, follow_redirects=False))

        yield start


def log_in(api: TestClient) -> Any:
    at_provider = httpx.get(api.get("/ui/openid").headers["location"], trust_env=False, verify=False)
    return api.get(at_provider.headers["location"])


def whoami(api: TestClient, token: str) -> Any:
    return api.get("/whoami", headers={"cookie": f"{COOKIE}={token}"})


def test_session_works_in_other_processes_under_their_roles(new_api: NewApi) -> None:
    token = log_in(new_api(secret_key=OLD_KEY)).cookies[COOKIE]
    other = new_api(secret_key=f"{NEW_KEY},{OLD_KEY}", oidc_roles='{"billing": "billing:viewer"}')
    assert whoami(other, token).json()["role"] == "viewer"
    assert whoami(new_api(secret_key=OLD_KEY, oidc_roles="{}"), token).status_code == 401
    assert whoami(new_api(), token).status_code == 401


@pytest.mark.slow
@pytest.mark.parametrize(
    ("signed_with", "secret", "expires_at", "status"),
    [("s3cret", "s3cret", 1e12, 200), ("s3cret", "s3cret", 1, 401), ("other", "s3cret", 1e12, 401), ("", "", 1e12, 401)],
)  # fmt: skip
def test_expired_and_foreign_sessions_are_refused(
    new_api: NewApi, signed_with: str, secret: str, expires_at: float, status: int
) -> None:
    token = session_tokens.encode(
        Settings(oidc_client_secret=signed_with), Identity("ada", "billing", expires_at)
    )
    assert whoami(new_api(oidc_client_secret=secret), token).status_code == status


@pytest.mark.slow
@pytest.mark.parametrize("path", ["/token", "/userinfo"])
def test_renewal_is_repeated_after_an_outage(new_api: NewApi, provider: OpenIdProvider, path: str) -> None:
    api, provider.lasts, provider.groups_in_userinfo = new_api(), SOON, True
    token = log_in(api).cookies[COOKIE]
    provider.failures[path] = 503
    assert api.get("/ui/jobs").status_code == 200
    assert (api.cookies[COOKIE], provider.failures) == (token, {})
    assert api.get("/ui/jobs").cookies[COOKIE] != token


@pytest.mark.slow
def test_renewal_without_an_id_token_checks_the_groups(new_api: NewApi, provider: OpenIdProvider) -> None:
    api, provider.lasts, provider.renews_id_token = new_api(), SOON, False
    log_in(api)
    assert COOKIE in api.get("/ui/jobs").cookies
    api.cookies.clear()
    log_in(api)
    provider.groups = ["visitors"]
    assert COOKIE not in api.get("/ui/jobs").cookies


@pytest.mark.slow
def test_session_of_the_previous_release_is_renewed_by_another_process(
    new_api: NewApi, provider: OpenIdProvider
) -> None:
    renewal = log_in(new_api()).cookies[RENEWAL]
    cookies = f"{COOKIE}={provider.token(aud='console', exp=1)}; {RENEWAL}={renewal}"
    response = new_api().get("/ui/jobs", headers={"cookie": cookies})
    assert (response.status_code, response.cookies[COOKIE][:4]) == (200, session_tokens.PREFIX)


@pytest.mark.slow
def test_oversized_refresh_token_does_not_prevent_the_login(
    new_api: NewApi, provider: OpenIdProvider
) -> None:
    api, provider.refresh_bytes = new_api(), 4000
    assert RENEWAL not in log_in(api).cookies
    assert api.get("/ui/jobs").status_code == 200


@pytest.mark.slow
def test_error_of_the_provider_is_shown(new_api: NewApi) -> None:
    assert "invalid_client: the secret has expired" in log_in(new_api(oidc_client_secret="old")).text


@pytest.mark.slow
def test_client_secret_post_and_login_parameters(new_api: NewApi, provider: OpenIdProvider) -> None:
    provider.secret_in_form = True
    assert log_in(new_api(oidc_login_parameters="access_type=offline")).status_code == 303
    assert provider.last_login["access_type"] == "offline"


@pytest.mark.slow
def test_provider_is_reached_through_the_proxy(
    new_api: NewApi, provider: OpenIdProvider, monkeypatch: pytest.MonkeyPatch
) -> None:
    with forward_proxy() as (proxy, url):
        monkeypatch.setenv("http_proxy", url)
        monkeypatch.setenv("no_proxy", "fd00::/8")
        assert log_in(new_api()).status_code == 303
        for request in (f"POST {provider.issuer}/token", f"GET {provider.issuer}/keys"):
            proxy.wait_for_line(request)


@pytest.mark.parametrize(
    ("claim", "claims", "group"),
    [
        ("realm_access.roles", {"realm_access": {"roles": ["x", "a"]}}, "a"),
        ("realm_access.roles", {"realm_access": "a"}, None),
        ("https://example.com/groups", {"https://example.com/groups": ["a"]}, "a"),
        ("hd", {"hd": "a"}, "a"),
        ("email", {"email": "a", "email_verified": True}, "a"),
        ("email", {"email": "a", "email_verified": False}, None),
    ],
)
def test_groups_claim(claim: str, claims: dict[str, Any], group: str | None) -> None:
    settings = Settings(oidc_groups_claim=claim, oidc_roles='{"a": "billing:editor"}')
    assert openid_claims.matching_group(settings, claims) == group
