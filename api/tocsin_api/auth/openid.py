"""Login of the console with an OpenID provider: authorization code flow with PKCE, and renewal of sessions.

A session is a small token of tocsin's own (`session_tokens`) in the same cookie as any other token, and lasts as long
as the provider's ID token. A second cookie holds the refresh token, encrypted with a key that all API processes
derive from the client's secret. Shortly before the session expires, the next request of the browser renews both.

Weakness: API processes do not share renewals. If the provider accepts a refresh token only once, two tabs that renew
through different processes at the same time need a new login, which the provider grants without asking.
"""

from __future__ import annotations

import asyncio
import json
import logging
import secrets
from base64 import urlsafe_b64encode
from collections import OrderedDict
from dataclasses import dataclass
from hashlib import sha256
from typing import Any
from urllib.parse import parse_qsl, quote, urlencode, urlsplit

import httpx
import jwt
from cryptography.fernet import Fernet, InvalidToken

from tocsin import clock
from tocsin.config.settings import Settings
from tocsin_api.auth import openid_claims, session_tokens
from tocsin_api.auth.cookies import COOKIE, MAX_AGE, RENEWAL
from tocsin_api.auth.openid_keys import ProviderError, keys_of, new_client, read_json
from tocsin_api.auth.session_tokens import Identity
from tocsin_api.http.responses import ApiError, UnknownKeyError

# Pages directly under `/ui/`, so that their cookies apply to all of it.
START = "openid"
RETURN = "openid-return"
STATE = "tocsin_login"
LOGIN_SECONDS = 600  # time to log in at the provider
EARLY_SECONDS = 60.0  # before its expiry, a session is renewed
MAX_RENEWALS = 1000  # remembered, for requests that were sent with the previous cookies
# nginx accepts 4 kB of response headers by default, which must hold both cookies and the headers of a page.
MAX_COOKIES_BYTES = 3100
MAX_NEXT_PAGE = 1000  # characters of the address to return to, for the same reason
MIN_SECRET_LENGTH = 20
UNKNOWN_LIFETIME = 300  # seconds for a renewed session if the provider names none
_CLIENT_ERRORS = ("invalid_client", "unauthorized_client")
_log = logging.getLogger("tocsin.api")


class LoginError(Exception):
    """Failed login, with the reason to show and the page's status; 503 means that another try can succeed."""

    def __init__(self, reason: str, status: int = 401) -> None:
        super().__init__(reason)
        self.status = status


@dataclass(frozen=True, slots=True)
class Session:
    """Tokens of a session; `renewal` is the encrypted refresh token, empty if the provider returned none."""

    token: str
    renewal: str


class OpenIdLogin:
    """Client of the provider, shared by all requests of the process."""

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._issuer = settings.oidc_issuer
        self._client_id = settings.oidc_client_id
        self._secret = settings.oidc_client_secret.get_secret_value()
        self._scopes = settings.oidc_scopes
        self._box = Fernet(urlsafe_b64encode(sha256(f"tocsin login {self._secret}".encode()).digest()))
        self._console = f"{(settings.api_public_url or settings.api_url).rstrip('/')}/ui/"
        self._renewals: OrderedDict[str, asyncio.Task[Session | None]] = OrderedDict()
        self.provider = urlsplit(self._issuer).netloc
        if len(self._secret) < MIN_SECRET_LENGTH and not settings.secret_keys:
            _log.warning(
                "client_secret_short: a guessed TOCSIN_OIDC_CLIENT_SECRET allows forged sessions; use at least %d "
                "random characters, or set TOCSIN_SECRET_KEY",
                MIN_SECRET_LENGTH,
            )

    async def begin(self, next_page: str) -> tuple[str, str]:
        """Return the provider's login page, and the cookie that the way back requires. Raises LoginError."""
        state, nonce, verifier = (secrets.token_urlsafe(length) for length in (16, 16, 48))
        challenge = urlsafe_b64encode(sha256(verifier.encode()).digest()).rstrip(b"=").decode()
        parameters = dict(parse_qsl(self._settings.oidc_login_parameters)) | {
            "response_type": "code",
            "client_id": self._client_id,
            "redirect_uri": self._console + RETURN,
            "scope": self._scopes,
            "state": state,
            "nonce": nonce,
            "code_challenge": challenge,
            "code_challenge_method": "S256",
        }
        address = str((await self._configuration())["authorization_endpoint"])
        next_page = next_page if len(next_page) <= MAX_NEXT_PAGE else ""
        content = {"state": state, "nonce": nonce, "verifier": verifier, "next": next_page}
        cookie = self._cookie(STATE, self._box.encrypt(json.dumps(content).encode()).decode(), LOGIN_SECONDS)
        return f"{address}{'&' if '?' in address else '?'}{urlencode(parameters)}", cookie

    async def finish(self, cookie: str, parameters: dict[str, str]) -> tuple[Session, str]:
        """Return the new session and the page to return to. Raises LoginError."""
        try:
            expected = json.loads(self._box.decrypt(cookie.encode(), ttl=LOGIN_SECONDS))
        except InvalidToken:
            raise LoginError("this login has expired, or began in another browser") from None
        if not secrets.compare_digest(parameters.get("state", "").encode(), expected["state"].encode()):
            raise LoginError("the provider's response belongs to another login")
        if "code" not in parameters:
            reason = parameters.get("error_description") or parameters.get("error") or "no code"
            raise LoginError(f"the provider refused the login: {reason[:300]}")
        configuration = await self._configuration()
        tokens = await self._request_tokens(
            configuration,
            grant_type="authorization_code",
            code=parameters["code"],
            redirect_uri=self._console + RETURN,
            code_verifier=expected["verifier"],
        )
        if not isinstance(tokens.get("id_token"), str):
            raise LoginError("the provider returned no ID token; the scopes must include `openid`")
        claims = await self._claims(tokens["id_token"])
        if claims.get("nonce") != expected["nonce"]:
            raise LoginError("the provider's token belongs to another login")
        token = await self._session_token(configuration, tokens, claims)
        return self._session(token, tokens.get("refresh_token")), str(expected["next"])

    async def renewed(self, token: str, renewal: str) -> Session | None:
        """Return the next session if this one expires soon and the provider renews it. Tabs share a renewal."""
        if not renewal or not self._needs_renewal(token):
            return None
        if renewal not in self._renewals:
            self._renewals[renewal] = asyncio.create_task(self._renew(token, renewal))
            while len(self._renewals) > MAX_RENEWALS:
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

    def _needs_renewal(self, token: str) -> bool:
        if token.startswith(session_tokens.PREFIX):
            identity = session_tokens.decode(self._settings, token)
            return identity is None or identity.expires_at - clock.now().timestamp() < EARLY_SECONDS
        try:  # the sessions of release 0.1 are ID tokens
            claims = jwt.decode(token, options={"verify_signature": False})
        except jwt.PyJWTError:  # a token of `tocsin token create`
            return False
        return float(claims.get("exp", 0)) - clock.now().timestamp() < EARLY_SECONDS

    async def _renew(self, token: str, renewal: str) -> Session | None:
        tokens: dict[str, Any] = {}
        try:
            refresh = self._box.decrypt(renewal.encode()).decode()
            configuration = await self._configuration()
            tokens = await self._request_tokens(
                configuration, grant_type="refresh_token", refresh_token=refresh
            )
            # A renewal need not return an ID token (OpenID Connect Core, 12.2), nor a new refresh token.
            claims = await self._claims(tokens["id_token"]) if tokens.get("id_token") else {}
            token = await self._session_token(configuration, tokens, claims)
            return self._session(token, tokens.get("refresh_token") or refresh)
        except (InvalidToken, LoginError) as error:
            _log.info("session_renewal_refused error=%s", str(error) or type(error).__name__)
            if isinstance(error, LoginError) and error.status == 503:
                if tokens.get("refresh_token"):  # the previous one is used up
                    return self._session(token, tokens["refresh_token"])
                self._renewals.pop(renewal, None)  # the next request tries again
            return None

    def _session(self, token: str, refresh: object) -> Session:
        renewal = self._box.encrypt(str(refresh).encode()).decode() if refresh else ""
        if len(token) + len(renewal) > MAX_COOKIES_BYTES:
            _log.warning("refresh_token_dropped bytes=%d: it is too large for a cookie", len(str(refresh)))
            renewal = ""
        return Session(token, renewal)

    async def _session_token(
        self, configuration: dict[str, Any], tokens: dict[str, Any], claims: dict[str, Any]
    ) -> str:
        """Return a session token; asks the userinfo endpoint if the ID token gives no role. Raises LoginError."""
        address = configuration.get("userinfo_endpoint")
        if address and openid_claims.matching_group(self._settings, claims) is None:
            headers = {"authorization": f"Bearer {tokens.get('access_token')}"}
            userinfo = await self._read("user information", str(address), headers=headers)
            if claims and userinfo.get("sub") != claims["sub"]:
                raise LoginError("the provider's user information belongs to another user")
            claims = claims | userinfo
        if "sub" not in claims:
            raise LoginError("the provider returned no ID token")
        try:
            group = openid_claims.group_of(self._settings, claims)
        except ApiError as error:
            raise LoginError("; ".join(filter(None, (str(error), error.fix))), 403) from None
        lifetime = float(tokens.get("expires_in") or UNKNOWN_LIFETIME)
        expires_at = float(claims.get("exp") or clock.now().timestamp() + lifetime)
        return session_tokens.encode(
            self._settings, Identity(openid_claims.name_of(claims), group, expires_at)
        )

    async def _request_tokens(self, configuration: dict[str, Any], **form: str) -> dict[str, Any]:
        """Request tokens with `client_secret_basic` or `client_secret_post`. Raises LoginError.

        Providers list both methods but may accept only one for a client, so the other is tried after a refusal.
        """
        methods: list[dict[str, Any]] = [
            {"data": form, "auth": (quote(self._client_id, safe=""), quote(self._secret, safe=""))},
            {"data": form | {"client_id": self._client_id, "client_secret": self._secret}},
        ]
        supported = configuration.get("token_endpoint_auth_methods_supported") or []
        if "client_secret_post" in supported and "client_secret_basic" not in supported:
            methods.reverse()
        address = str(configuration["token_endpoint"])
        try:
            return await self._read("token", address, **methods[0])
        except LoginError as error:
            cause = error.__cause__
            if not (
                isinstance(cause, ProviderError) and (cause.status == 401 or cause.code in _CLIENT_ERRORS)
            ):
                raise
        return await self._read("token", address, **methods[1])

    async def _configuration(self) -> dict[str, Any]:
        address = f"{self._issuer.rstrip('/')}/.well-known/openid-configuration"
        configuration = await self._read("configuration", address)
        if not {"authorization_endpoint", "token_endpoint"} <= configuration.keys():
            raise LoginError(f"{address} names no endpoints for logins; check TOCSIN_OIDC_ISSUER", 503)
        return configuration

    async def _read(self, subject: str, address: str, **options: Any) -> dict[str, Any]:
        """Return a JSON response of the provider. Raises LoginError."""
        try:
            async with new_client() as client:
                return await read_json(client, address, **options)
        except ProviderError as error:
            # Only a refused grant is final: an outage ends, and an operator can correct the client's secret.
            status = 401 if error.code == "invalid_grant" else 503
            raise LoginError(f"the provider returned no {subject}: {error}", status) from error
        except (httpx.HTTPError, httpx.InvalidURL, ValueError) as error:
            reason = f"{type(error).__name__}: {error}".rstrip(": ")[:300]
            raise LoginError(f"the provider {self.provider} is unavailable: {reason}", 503) from None

    async def _claims(self, token: str) -> dict[str, Any]:
        try:
            try:
                return keys_of(self._issuer).claims(token, [self._client_id])
            except UnknownKeyError as error:
                await error.renew()
                return keys_of(self._issuer).claims(token, [self._client_id])
        except (jwt.PyJWTError, UnknownKeyError) as error:
            raise LoginError(f"the provider's token is not accepted: {error}") from None
        except ApiError as error:  # the signing keys cannot be fetched
            raise LoginError(str(error), 503) from None
