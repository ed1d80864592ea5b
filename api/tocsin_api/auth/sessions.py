"""Requests of browsers: who makes them, and whether another site does.

The middleware turns the cookie of `POST /session` into the `Authorization` header, so every later check, and a
revocation, works as for any other request.

A browser also sends requests that another site makes it send. Changes are refused when the browser reports that
(`Sec-Fetch-Site`, or `Origin` where a browser omits it), also without a session: `tocsin dev` needs no token, and any
open page can reach it. Programs send neither header, and requests with `Authorization` are not concerned.
"""

from __future__ import annotations

from typing import TYPE_CHECKING
from urllib.parse import urlsplit

from starlette.datastructures import Headers, MutableHeaders
from starlette.requests import Request
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from tocsin.config.settings import Settings
from tocsin_api.auth.cookies import COOKIE, RENEWAL
from tocsin_api.http.responses import ApiError, problem_of, respond

if TYPE_CHECKING:
    from tocsin_api.auth.openid import OpenIdLogin

_SAFE_METHODS = frozenset({"GET", "HEAD", "OPTIONS"})
_SAME_SITE_SOURCES = frozenset({"same-origin", "none"})


class BrowserSessions:
    """Middleware that authenticates browsers by their cookie, and refuses changes that other sites request."""

    def __init__(self, app: ASGIApp, login: OpenIdLogin | None = None) -> None:
        self._app = app
        self._login = login

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] == "http" and (
            prefix := Headers(scope=scope).get("x-forwarded-prefix", "").rstrip("/")
        ):
            _remove_prefix(scope, prefix)
        if scope["type"] != "http" or "authorization" in (headers := Headers(scope=scope)):
            await self._app(scope, receive, send)
            return
        if scope["method"] not in _SAFE_METHODS and _is_foreign(headers):
            error = ApiError(
                "forbidden",
                "the browser reports that another site makes this request",
                fix="make the change in the console, or send a token in the Authorization header",
            )
            await respond(problem_of(error, Request(scope)))(scope, receive, send)
            return
        cookies = Request(scope).cookies
        if token := cookies.get(COOKIE):
            if self._login and (session := await self._login.renewed(token, cookies.get(RENEWAL, ""))):
                token = session.token
                send = _with_cookies(send, self._login.cookies(session))
            MutableHeaders(scope=scope)["authorization"] = f"Bearer {token}"
        await self._app(scope, receive, send)


def _with_cookies(send: Send, cookies: list[str]) -> Send:
    """Return `send` with cookies for the browser, unless the response sets the session itself."""

    async def send_with_cookies(message: Message) -> None:
        if message["type"] == "http.response.start":
            headers = MutableHeaders(scope=message)
            for cookie in cookies if "set-cookie" not in headers else ():
                headers.append("set-cookie", cookie)
        await send(message)

    return send_with_cookies


def _remove_prefix(scope: Scope, prefix: str) -> None:
    """Take the prefix of a gateway off the path, if the gateway has left it there."""
    if scope["path"].startswith(f"{prefix}/"):
        scope["path"] = scope["path"].removeprefix(prefix)
        scope["raw_path"] = (scope.get("raw_path") or b"").removeprefix(prefix.encode())


def _is_foreign(headers: Headers) -> bool:
    """Return whether a page of another site makes the request."""
    if site := headers.get("sec-fetch-site"):
        return site not in _SAME_SITE_SOURCES
    origin = headers.get("origin")
    return origin is not None and urlsplit(origin).netloc not in (
        headers.get("x-forwarded-host"),
        headers.get("host"),
    )


def login_of(settings: Settings) -> OpenIdLogin | None:
    """Return the client for logins with an OpenID provider, or None if the settings name none."""
    if not (
        settings.oidc_issuer and settings.oidc_client_id and settings.oidc_client_secret.get_secret_value()
    ):
        return None
    from tocsin_api.auth.openid import OpenIdLogin  # loads an HTTP client, which only providers need

    return OpenIdLogin(settings)
