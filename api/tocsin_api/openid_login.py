"""Login of the console with an OpenID provider: authorization code flow with PKCE, and renewal of sessions.

A session is the provider's ID token in the same cookie as any other token. A second cookie holds the refresh token,
encrypted with a key that all API processes derive from the client's secret. Shortly before the ID token expires, the
next request of the browser renews both.

Weakness: API processes do not share renewals. If the provider accepts a refresh token only once, two tabs that renew
through different processes at the same time need a new login, which the provider grants without asking.
"""

from __future__ import annotations

import asyncio
import json
import logging
import secrets
import ssl
from base64 import urlsafe_b64encode
from collections import OrderedDict
from dataclasses import dataclass
from hashlib import sha256
from typing import Any
from urllib.parse import quote, urlencode, urlsplit

import httpx
import jwt
from cryptography.fernet import Fernet, InvalidToken

from tocsin import clock
from tocsin.config.settings import Settings
from tocsin_api.access_handlers import COOKIE, MAX_AGE, RENEWAL
from tocsin_api.answers import UnknownKeyError
from tocsin_api.provider_keys import WAIT_SECONDS, keys_of, read_json

# Pages directly under `/ui/`, so that their cookies apply to all of it.
START, RETURN = (
    "openid",
    "openid-return",
)
STATE = "tocsin_login"
LOGIN_SECONDS = 600  # time to log in at the provider
EARLY_SECONDS = 60.0  # before its expiry, an ID token is renewed
MOST_RENEWALS = 1000  # remembered, for requests that were sent with the previous cookies
_log = logging.getLogger("tocsin.api")


class LoginError(Exception):
    """Failed login, with the reason to show."""


@dataclass(frozen=True, slots=True)
class Session:
    """Tokens of a session; `renewal` is the encrypted refresh token, empty if the provider returned none."""

    token: str
    renewal: str


class OpenIdLogin:
    """Client of the provider, shared by all requests of the process."""

    def __init__(self, settings: Settings) -> None:
        self._issuer, self._client_id = settings.oidc_issuer, settings.oidc_client_id
        self._secret, self._scopes = settings.oidc_client_secret.get_secret_value(), settings.oidc_scopes
        self._box = Fernet(urlsafe_b64encode(sha256(f"tocsin login {self._secret}".encode()).digest()))
        self._console = f"{(settings.api_public_url or settings.api_url).rstrip('/')}/ui/"
        self._renewals: OrderedDict[str, asyncio.Task[Session | None]] = OrderedDict()
        self.provider = urlsplit(self._issuer).netloc

    async def begin(self, next_page: str) -> tuple[str, str]:
        """Return the provider's login page, and the cookie that the way back requires. Raises LoginError."""
        state, nonce, verifier = (secrets.token_urlsafe(length) for length in (16, 16, 48))
        challenge = urlsafe_b64encode(sha256(verifier.encode()).digest()).rstrip(b"=").decode()
        parameters = {
            "response_type": "code", "client_id": self._client_id, "redirect_uri": self._console + RETURN,
            "scope": self._scopes, "state": state, "nonce": nonce, "code_challenge": challenge,
            "code_challenge_method": "S256",
        }  # fmt: skip
        async with self._http() as http:
            address = str((await self._configuration(http))["authorization_endpoint"])
        content = {"state": state, "nonce": nonce, "verifier": verifier, "next": next_page}
        cookie = self._cookie(STATE, self._box.encrypt(json.dumps(content).encode()).decode(), LOGIN_SECONDS)
        return f"{address}{'&' if '?' in address else '?'}{urlencode(parameters)}", cookie

    async def finish(self, cookie: str, answer: dict[str, str]) -> tuple[Session, str]:
        """Return the new session and the page to return to. Raises LoginError."""
        try:
            expected = json.loads(self._box.decrypt(cookie.encode(), ttl=LOGIN_SECONDS))
        except InvalidToken:
            raise LoginError("this login has expired, or began in another browser") from None
        if not secrets.compare_digest(answer.get("state", "").encode(), expected["state"].encode()):
            raise LoginError("the provider's response belongs to another login")
        if "code" not in answer:
            reason = answer.get("error_description") or answer.get("error") or "no code"
            raise LoginError(f"the provider refused the login: {reason[:300]}")
        session = await self._request(
            grant_type="authorization_code", code=answer["code"], redirect_uri=self._console + RETURN,
            code_verifier=expected["verifier"],
        )  # fmt: skip
        if (await self._claims(session.token)).get("nonce") != expected["nonce"]:
            raise LoginError("the provider's token belongs to another login")
        return session, str(expected["next"])

    async def renewed(self, token: str, renewal: str) -> Session | None:
        """Return the next session if this one expires soon and the provider renews it. Tabs share a renewal."""
        if not renewal or not _expires_soon(token):
            return None
        if renewal not in self._renewals:
            self._renewals[renewal] = asyncio.create_task(self._renew(renewal))
            while len(self._renewals) > MOST_RENEWALS:
                self._renewals.popitem(last=False)
        return await asyncio.shield(self._renewals[renewal])

    def used(self) -> str:
        """Return the `Set-Cookie` header that removes the state of a finished login."""
        return self._cookie(STATE, "", 0)

    def cookies(self, session: Session) -> list[str]:
        """Return the `Set-Cookie` headers of a session; empty tokens end it."""
        return [
            self._cookie(name, value, MAX_AGE if value else 0, "Strict")
            for name, value in ((COOKIE, session.token), (RENEWAL, session.renewal))
        ]

    def _cookie(self, name: str, value: str, seconds: int, same_site: str = "Lax") -> str:
        """Return a `Set-Cookie` header. The state must be `Lax`, since the provider's site leads back."""
        console = urlsplit(self._console)
        secure = "; Secure" if console.scheme == "https" else ""
        path = console.path.rstrip("/")
        return f"{name}={value}; Path={path}; Max-Age={seconds}; HttpOnly; SameSite={same_site}{secure}"

    async def _renew(self, renewal: str) -> Session | None:
        try:
            refresh = self._box.decrypt(renewal.encode()).decode()
            return await self._request(grant_type="refresh_token", refresh_token=refresh)
        except (InvalidToken, LoginError) as error:
            _log.info("session_renewal_refused error=%s", error or type(error).__name__)
            return None

    async def _request(self, **parameters: str) -> Session:
        """Request tokens from the provider. Raises LoginError."""
        async with self._http() as http:
            address = (await self._configuration(http))["token_endpoint"]
            credentials = (quote(self._client_id, safe=""), quote(self._secret, safe=""))
            try:
                answer = await read_json(http, str(address), data=parameters, auth=credentials)
            except (httpx.HTTPError, ValueError) as error:
                raise LoginError(f"the provider returned no token: {type(error).__name__}") from None
        if not isinstance(answer.get("id_token"), str):
            raise LoginError("the provider returned no ID token; the scopes must include `openid`")
        # Providers that do not rotate refresh tokens return none with a renewal.
        refresh = answer.get("refresh_token") or parameters.get("refresh_token", "")
        return Session(answer["id_token"], self._box.encrypt(refresh.encode()).decode() if refresh else "")

    async def _configuration(self, http: httpx.AsyncClient) -> dict[str, Any]:
        try:
            return await read_json(http, f"{self._issuer.rstrip('/')}/.well-known/openid-configuration")
        except (httpx.HTTPError, ValueError) as error:
            raise LoginError(f"the provider {self.provider} is unavailable: {type(error).__name__}") from None

    async def _claims(self, token: str) -> dict[str, Any]:
        try:
            try:
                return keys_of(self._issuer).claims(token, [self._client_id])
            except UnknownKeyError as error:
                await error.renew()
                return keys_of(self._issuer).claims(token, [self._client_id])
        except jwt.PyJWTError as error:
            raise LoginError(f"the provider's token is not accepted: {error}") from None

    def _http(self) -> httpx.AsyncClient:
        return httpx.AsyncClient(verify=ssl.create_default_context(), timeout=WAIT_SECONDS)


def _expires_soon(token: str) -> bool:
    try:
        claims = jwt.decode(
            token, options={"verify_signature": False, "verify_exp": False, "verify_aud": False}
        )
    except jwt.PyJWTError:  # a token of tocsin
        return False
    return float(claims.get("exp", 0)) - clock.now().timestamp() < EARLY_SECONDS
