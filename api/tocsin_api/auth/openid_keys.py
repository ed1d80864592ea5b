"""Signing keys of an OpenID provider, cached in memory and fetched in a separate thread.

Request threads never wait for the provider: a token with an unknown key raises UnknownKeyError, and the event loop
waits up to WAIT_SECONDS for a fetch that all requests share. Known keys are renewed in the background every
RENEW_SECONDS.

Weakness: while the provider is unavailable, known keys stay valid even if it has revoked them.
"""

from __future__ import annotations

import asyncio
import json
import logging
import ssl
import threading
from collections.abc import Sequence
from concurrent.futures import Future
from functools import lru_cache
from typing import Any

import httpx
import jwt

from tocsin.clock import monotonic
from tocsin.config.proxies import proxy_url_for
from tocsin.security.tls import verifying_context
from tocsin_api.http.responses import ApiError, UnknownKeyError

RENEW_SECONDS = 300.0
RETRY_SECONDS = 10.0  # after a failed renewal
WAIT_SECONDS = 5.0  # for discovery and keys together
PAUSE_SECONDS = 1.0  # minimum time between fetches, regardless of the number of tokens with unknown keys
LEEWAY_SECONDS = 30.0  # accepted clock difference to the provider
MAX_BYTES = 1_048_576  # per response
_ALGORITHMS = ("RS256", "ES256")
_log = logging.getLogger("tocsin.api")


class ProviderError(ValueError):
    """Error response of the provider, with its code and description (RFC 6749, 5.2)."""

    def __init__(self, status: int, document: dict[str, Any]) -> None:
        self.status = status
        self.code = document.get("error")
        details = [str(text) for text in (self.code, document.get("error_description")) if text]
        super().__init__(": ".join([f"status {status}", *details])[:300])


class ProviderKeys:
    """Signing keys of one issuer, shared by all threads and event loops of the process."""

    def __init__(self, issuer: str) -> None:
        self.issuer = issuer
        self._lock = threading.Lock()
        self._keys: list[jwt.PyJWK] = []
        self._error = ""  # of the last fetch
        # Start times of the last fetch and of the last successful fetch.
        self._began = self._renewed = float("-inf")
        self._fetch: Future[None] | None = None

    def claims(self, token: str, audience: Sequence[str]) -> dict[str, Any]:
        """Return the claims of a valid token. Raises UnknownKeyError and jwt.PyJWTError."""
        header = jwt.get_unverified_header(token)
        algorithm = header.get("alg")
        key_id = header.get("kid")
        if algorithm not in _ALGORITHMS:
            raise jwt.InvalidAlgorithmError(f"the algorithm is {algorithm}, not RS256 or ES256")
        now = monotonic()
        if self._keys and now - self._renewed > RENEW_SECONDS and now - self._began > RETRY_SECONDS:
            self._begin()
        for key in self._keys:
            if key.algorithm_name != algorithm or key_id not in (None, key.key_id):
                continue
            try:
                claims: dict[str, Any] = jwt.decode(
                    token,
                    key,
                    algorithms=[algorithm],
                    audience=audience,
                    issuer=self.issuer,
                    leeway=LEEWAY_SECONDS,
                    options={"require": ["exp", "iss", "aud", "sub"]},
                )
                return claims
            except jwt.InvalidSignatureError:
                if key_id is not None:
                    raise
        raise UnknownKeyError(self.issuer, self.renew)

    async def renew(self) -> None:
        """Wait for the provider's current keys. Raises ApiError `provider_unavailable`."""
        if self._fetch is None and (pause := self._began + PAUSE_SECONDS - monotonic()) > 0:
            if self._error:
                raise self._unavailable(self._error)
            await asyncio.sleep(pause)
        began, fetch = self._begin()
        try:
            async with asyncio.timeout(WAIT_SECONDS):
                await asyncio.shield(asyncio.wrap_future(fetch))
        except TimeoutError:
            raise self._unavailable(f"no response within {WAIT_SECONDS:g} s") from None
        if self._renewed < began:
            raise self._unavailable(self._error)

    def _unavailable(self, error: str) -> ApiError:
        return ApiError("provider_unavailable", f"cannot fetch the signing keys of {self.issuer}: {error}")

    def _begin(self) -> tuple[float, Future[None]]:
        """Return the start time and the future of the current fetch, after starting one if none is in progress."""
        with self._lock:
            if self._fetch is None:
                self._fetch, self._began = Future(), monotonic()
                threading.Thread(target=self._run, name="provider-keys", daemon=True).start()
            return self._began, self._fetch

    def _run(self) -> None:
        keys = []
        error = ""
        try:
            keys = asyncio.run(fetch_keys(self.issuer))
        except Exception as failure:  # the provider's response can cause any error
            error = f"{type(failure).__name__}: {failure}"[:300]
            _log.warning("provider_keys_unavailable issuer=%s error=%s", self.issuer, error)
        with self._lock:
            fetch = self._fetch
            self._fetch = None
            self._error = error
            if keys:
                self._keys, self._renewed = keys, self._began
        assert fetch is not None
        fetch.set_result(None)


async def fetch_keys(issuer: str) -> list[jwt.PyJWK]:
    """Return the issuer's signing keys. An invalid response can raise any exception."""
    async with asyncio.timeout(WAIT_SECONDS), new_client(follow_redirects=True) as client:
        configuration = await read_json(client, f"{issuer.rstrip('/')}/.well-known/openid-configuration")
        keys = jwt.PyJWKSet.from_dict(await read_json(client, configuration["jwks_uri"])).keys
    signing = [key for key in keys if key.public_key_use in (None, "sig")]
    if not signing:
        raise ValueError("the provider has no signing keys")
    return signing


def new_client(*, follow_redirects: bool = False) -> httpx.AsyncClient:
    """Return a client for the provider, which uses the proxies of the environment."""
    # httpx ignores the system's certificates by default, but companies add their own CAs there.
    transport = _ProxyTransport(verifying_context())
    return httpx.AsyncClient(transport=transport, timeout=WAIT_SECONDS, follow_redirects=follow_redirects)


class _ProxyTransport(httpx.AsyncBaseTransport):
    """Transport that chooses the proxy for each request, since the provider's addresses may have different hosts."""

    def __init__(self, context: ssl.SSLContext) -> None:
        self._context = context
        self._transports: dict[str | None, httpx.AsyncHTTPTransport] = {}

    async def handle_async_request(self, request: httpx.Request) -> httpx.Response:
        if (proxy := proxy_url_for(str(request.url))) not in self._transports:
            self._transports[proxy] = httpx.AsyncHTTPTransport(verify=self._context, proxy=proxy)
        return await self._transports[proxy].handle_async_request(request)

    async def aclose(self) -> None:
        for transport in self._transports.values():
            await transport.aclose()


async def read_json(client: httpx.AsyncClient, url: str, **options: Any) -> dict[str, Any]:
    """Return the JSON object at this URL; with `data`, send a form. Raises httpx.HTTPError, ValueError."""
    body = b""
    async with client.stream("POST" if "data" in options else "GET", url, **options) as response:
        async for chunk in response.aiter_bytes():
            body += chunk
            if len(body) > MAX_BYTES:
                raise ValueError(f"the response of {url} is larger than {MAX_BYTES} bytes")
    try:
        document = json.loads(body)
    except ValueError:
        document = None
    if not response.is_success or (isinstance(document, dict) and document.get("error")):
        raise ProviderError(response.status_code, document if isinstance(document, dict) else {})
    if not isinstance(document, dict):
        raise ValueError(f"the response of {url} is not a JSON object")
    return document


@lru_cache(maxsize=4)
def keys_of(issuer: str) -> ProviderKeys:
    """Return the shared keys of an issuer."""
    return ProviderKeys(issuer)
