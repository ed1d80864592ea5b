"""OAuth 2.0 access tokens by client credentials (RFC 6749, 4.4), each requested once for many runs.

A token is used until shortly before it expires, and dropped when a target refuses it with 401; the attempt then
requests a new one and repeats the call once. Attempts that need the same token share one request. Tokens are only
kept in the memory of this process, and are masked in the output of runs.

Weakness: the token is not masked in a target's callback, which arrives long after the call.
"""

from __future__ import annotations

import asyncio
import base64
import json
import ssl
from collections import OrderedDict
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from urllib.parse import quote_plus, urlencode

from tocsin import clock
from tocsin.errors import TocsinError

EARLY_SECONDS = 30.0  # a token is renewed this long before it expires
UNKNOWN_SECONDS = 300.0  # lifetime of a token without `expires_in`
ANSWER_SECONDS = 30.0
MAX_TOKENS = 1000


class TokenError(TocsinError):
    """Error: the token endpoint returned no token. The message never quotes its response, except the error code."""

    code = "token"


@dataclass(frozen=True, slots=True, kw_only=True)
class Grant:
    """Parameters of a token request."""

    url: str
    client_id: str
    client_secret: str = field(repr=False)
    scope: str | None
    audience: str | None
    in_body: bool
    tls: ssl.SSLContext | None

    def request(self) -> tuple[dict[str, str], bytes]:
        """Return headers and body (RFC 6749, 2.3.1 and 4.4.2)."""
        form = {"grant_type": "client_credentials", "scope": self.scope, "audience": self.audience}
        headers = {"Content-Type": "application/x-www-form-urlencoded", "Accept": "application/json"}
        if self.in_body:
            form |= {"client_id": self.client_id, "client_secret": self.client_secret}
        else:
            credentials = f"{quote_plus(self.client_id)}:{quote_plus(self.client_secret)}"
            headers["Authorization"] = f"Basic {base64.b64encode(credentials.encode()).decode()}"
        return headers, urlencode({name: value for name, value in form.items() if value}).encode()


Post = Callable[[Grant], Awaitable[tuple[int, bytes]]]


class Tokens:
    """Cache of access tokens, used on one event loop. `post` sends a token request and returns status and body."""

    def __init__(self, post: Post) -> None:
        self._post = post
        # Token and expiry on the monotonic clock.
        self._tokens: OrderedDict[Grant, tuple[str, float]] = OrderedDict()
        self._requests: dict[Grant, asyncio.Task[str]] = {}

    async def get(self, grant: Grant, refused: str | None = None) -> str:
        """Return a token that is valid as far as known; `refused` is a token that a target did not accept.

        Raises TokenError, and the errors of `post`.
        """
        token, expires_at = self._tokens.get(grant, ("", 0.0))
        if token and token != refused and clock.monotonic() < expires_at:
            return token
        request = self._requests.get(grant)
        if request is None:
            request = self._requests[grant] = asyncio.create_task(self._request(grant))
            request.add_done_callback(lambda task: self._finish_request(grant, task))
        return await asyncio.shield(request)  # other attempts may wait for the same token

    def _finish_request(self, grant: Grant, task: asyncio.Task[str]) -> None:
        del self._requests[grant]
        # Marks the exception as retrieved if no attempt waits any more.
        _ = task.cancelled() or task.exception()

    async def _request(self, grant: Grant) -> str:
        try:
            async with asyncio.timeout(ANSWER_SECONDS):
                status, body = await self._post(grant)
        except TimeoutError:
            raise TokenError(f"the token endpoint did not respond within {ANSWER_SECONDS:g} s") from None
        try:
            response = json.loads(body)
            token, lifetime = (
                response.get("access_token"),
                float(response.get("expires_in") or UNKNOWN_SECONDS),
            )
        except ValueError, AttributeError, TypeError:
            response = {}
            token = None
            lifetime = 0.0
        if status != 200 or not isinstance(token, str) or not token:
            code = response.get("error") if isinstance(response, dict) else None
            error = (
                code if isinstance(code, str) and code.isascii() and code.replace("_", "").isalpha() else ""
            )
            reason = f"{status}, {error[:80]}" if error else f"{status} without a token"
            raise TokenError(f"the token endpoint answered {reason}")
        margin = min(EARLY_SECONDS, lifetime / 2)
        self._tokens[grant] = (token, clock.monotonic() + lifetime - margin)
        self._tokens.move_to_end(grant)
        if len(self._tokens) > MAX_TOKENS:
            self._tokens.popitem(last=False)
        return token
