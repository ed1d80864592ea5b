"""Authentication and authorization by bearer tokens of tocsin, of a console session or of an OpenID provider.

Verified tokens are cached for FRESH_SECONDS, so a revoked token may still work that long in this process. While the
first shard is unavailable, tokens verified within the last KEPT_SECONDS continue to work.
"""

from __future__ import annotations

import hashlib
from collections import OrderedDict
from collections.abc import Mapping
from dataclasses import replace
from threading import Lock

from tocsin import clock
from tocsin.config.settings import Settings
from tocsin.errors import ShardUnavailableError
from tocsin.model.access import EXPIRES_HEADER, EXPIRES_SOON, Principal, Role, Scope, TokenText, parse_token
from tocsin.store.access import tokens
from tocsin.store.jobs.idempotency import ANYBODY
from tocsin.store.shards import transactions
from tocsin_api.auth import openid_claims, session_tokens
from tocsin_api.http.responses import ApiError

FRESH_SECONDS = 4.0  # so that a revoked token stops working within 5 s, in open streams too
KEPT_SECONDS = 600.0
MAX_CACHED_TOKENS = 10_000  # tokens
_CHALLENGE = {"www-authenticate": 'Bearer realm="tocsin"'}


class _TokenCache:
    """Cache of verified tokens, by the hash of their text."""

    def __init__(self) -> None:
        self._lock = Lock()
        self._principals: OrderedDict[bytes, tuple[Principal, float]] = OrderedDict()

    def get(self, key: bytes, seconds: float) -> Principal | None:
        """Return the token's principal if it was verified within the last `seconds`."""
        with self._lock:
            principal, verified_at = self._principals.get(key, (None, 0.0))
        return principal if principal is not None and clock.monotonic() - verified_at < seconds else None

    def put(self, key: bytes, principal: Principal | None) -> None:
        """Store a verified token, or remove an invalid one (None)."""
        with self._lock:
            self._principals.pop(key, None)
            if principal is not None:
                self._principals[key] = (principal, clock.monotonic())
            while len(self._principals) > MAX_CACHED_TOKENS:
                self._principals.popitem(last=False)


_cache = _TokenCache()


def principal_of(settings: Settings, headers: Mapping[str, str]) -> Principal:
    """Return the caller of a request. Raises ApiError `unauthenticated`."""
    if settings.auth != "token":
        return Principal(name=ANYBODY, namespace=settings.namespace, role=Role.ADMIN, operator=True)
    scheme, _, text = headers.get("authorization", "").partition(" ")
    if scheme.lower() != "bearer" or not text.strip():
        raise _unauthenticated(
            "the request has no token", "send Authorization: Bearer tcn_…, or use `tocsin login`"
        )
    token = parse_token(text)
    if token is not None:
        return _of_token(settings, token)
    if settings.oidc_issuer and text.startswith(session_tokens.PREFIX):
        return _of_session(settings, text)
    if settings.oidc_issuer:
        return _of_provider(settings, text.strip())
    raise _unauthenticated(
        "this is not a tocsin token", "send the complete text that `tocsin token create` printed"
    )


def expiry(principal: Principal) -> dict[str, str]:
    """Return the header that announces the expiry of the caller's token, if it expires soon."""
    end = principal.expires_at
    if end is None or end - clock.now() > EXPIRES_SOON:
        return {}
    return {EXPIRES_HEADER: end.strftime("%Y-%m-%dT%H:%M:%SZ")}


def check(principal: Principal, scope: Scope, summary: str, operators: str = "default") -> None:
    """Raise ApiError `forbidden` if the principal's role does not allow the operation that `summary` describes."""
    if principal.may(scope):
        return
    role = f"{principal.name} has the role {principal.role} in team {principal.namespace}"
    if scope in (Scope.ALL_TEAMS, Scope.CLUSTER):
        raise ApiError(
            "forbidden",
            f"{role}, but this operation requires an admin of team {operators}: {summary}",
            fix=f"ask an admin of {operators} (TOCSIN_OPERATORS)",
        )
    raise ApiError("forbidden", f"{role}, but this operation requires {_required_role(scope)}: {summary}")


def of_team(principal: Principal, team: str, summary: str, *, changes: bool) -> Principal:
    """Return an operator as a reader of another team. Raises ApiError `forbidden`."""
    if team == principal.namespace:
        return principal
    if not principal.operator:
        raise ApiError(
            "forbidden",
            f"{principal.name} belongs to team {principal.namespace} and cannot access team {team}",
            fix=f"use a token of team {team}, or an operator's: that of an admin, or one created with --all-teams",
        )
    if changes:
        raise ApiError(
            "forbidden",
            f"operators have read-only access to other teams, and this operation makes a change: {summary}",
            fix=f"use a token of team {team}",
        )
    return replace(principal, namespace=team)


def _required_role(scope: Scope) -> str:
    role = next(role for role in Role if Principal(name="", namespace="", role=role).may(scope))
    return f"the role {role}"


def _of_token(settings: Settings, token: TokenText) -> Principal:
    key = token.hash
    if (principal := _cache.get(key, FRESH_SECONDS)) is not None:
        return principal
    try:
        token_row = transactions.run(settings.shards.shards[0], lambda conn: tokens.recognise(conn, token))
    except ShardUnavailableError:
        if (principal := _cache.get(key, KEPT_SECONDS)) is not None:
            return principal
        raise
    if token_row is None:
        _cache.put(key, None)
        raise _unauthenticated(
            "the token is unknown, expired or revoked", "ask an admin of your team for a new token"
        )
    principal = Principal(
        name=token_row.name,
        namespace=token_row.namespace,
        role=token_row.role,
        operator=token_row.is_operator(settings.operators),
        expires_at=token_row.expires_at,
    )
    _cache.put(key, principal)
    return principal


def _of_provider(settings: Settings, text: str) -> Principal:
    """Return the principal of a JSON web token. Raises ApiError, and UnknownKeyError if its key must be fetched."""
    key = hashlib.sha256(text.encode()).digest()
    if (principal := _cache.get(key, FRESH_SECONDS)) is not None:
        return principal
    from jwt import PyJWTError

    from tocsin_api.auth.openid_keys import keys_of  # loads an HTTP client, which only providers need

    try:
        claims = keys_of(settings.oidc_issuer).claims(text, settings.oidc_audiences)
    except PyJWTError as error:
        raise _unauthenticated(
            f"the provider's token is not accepted: {error}", "log in again with the provider"
        ) from None
    group = openid_claims.group_of(settings, claims)
    principal = openid_claims.member_of(settings, group, openid_claims.name_of(claims))
    _cache.put(key, principal)
    return principal


def _of_session(settings: Settings, text: str) -> Principal:
    identity = session_tokens.decode(settings, text)
    if (
        identity is None
        or identity.expires_at < clock.now().timestamp()
        or identity.group not in settings.group_roles
    ):
        raise _unauthenticated("the session has ended", "log in again with the provider")
    return openid_claims.member_of(settings, identity.group, identity.name)


def _unauthenticated(detail: str, fix: str) -> ApiError:
    return ApiError("unauthenticated", detail, fix=fix, headers=_CHALLENGE)
