"""Roles, scopes, and the text form of tokens. Pure.

A token belongs to one team (namespace) and has one role there. Its text is `tcn_<id>_<secret>`: secret scanners
recognize the prefix, the ID finds its row, and only a hash of the secret is stored.
"""

from __future__ import annotations

import hashlib
import hmac
import re
import secrets
from dataclasses import dataclass
from datetime import datetime, timedelta
from enum import StrEnum

TEAM_PATTERN = r"^[A-Za-z0-9][A-Za-z0-9._-]{0,127}$"  # no slash: it is a separator in keys of limits
EXPIRES_SOON = timedelta(days=14)  # responses announce the expiry from then on
EXPIRES_HEADER = "tocsin-token-expires"
_TEXT = re.compile(r"tcn_([0-9a-f]{12})_([A-Za-z0-9_-]{43})")


class Role(StrEnum):
    """Role of a token or a person in a team."""

    VIEWER = "viewer"  # reads
    EDITOR = "editor"  # also changes jobs, runs and workflows
    ADMIN = "admin"  # also manages secrets and tokens, and reads the audit log


class Scope(StrEnum):
    """Permission that an operation requires."""

    PUBLIC = "public"  # none: it returns no private data, or checks a token of its own
    READ = "read"
    WRITE = "write"
    ADMIN = "admin"
    ALL_TEAMS = "all_teams"  # reads data of all teams: requires an operator with any role
    CLUSTER = "cluster"  # concerns all teams: requires an admin of the operators' team


_ROLES = {
    Role.VIEWER: {Scope.READ},
    Role.EDITOR: {Scope.READ, Scope.WRITE},
    Role.ADMIN: {Scope.READ, Scope.WRITE, Scope.ADMIN},
}


@dataclass(frozen=True, slots=True, kw_only=True)
class Principal:
    """Authenticated caller: a display name, the team and the role in it."""

    name: str
    namespace: str
    role: Role
    operator: bool = False
    expires_at: datetime | None = None  # expiry of the token, unless it comes from an OpenID provider

    def may(self, scope: Scope) -> bool:
        """Return whether an operation with this scope is allowed."""
        if scope is Scope.ALL_TEAMS:
            return self.operator
        if scope is Scope.CLUSTER:
            return self.operator and self.role is Role.ADMIN
        return scope is Scope.PUBLIC or scope in _ROLES[self.role]


@dataclass(frozen=True, slots=True)
class TokenText:
    """Token in the form that its user has."""

    token_id: str
    secret: str

    def __str__(self) -> str:
        return f"tcn_{self.token_id}_{self.secret}"

    def __repr__(self) -> str:
        return f"TokenText({self.token_id!r}, …)"

    @property
    def hash(self) -> bytes:
        """Return the stored hash. A plain hash is sufficient, because the secret has 256 random bits."""
        return hashlib.sha256(self.secret.encode()).digest()

    def fits(self, stored: bytes) -> bool:
        """Return whether this token has the stored hash."""
        return hmac.compare_digest(self.hash, stored)


def new_token() -> TokenText:
    """Create a token."""
    return TokenText(secrets.token_hex(6), secrets.token_urlsafe(32))


def parse_token(text: str) -> TokenText | None:
    """Return the token, or None when the text is not a token."""
    match = _TEXT.fullmatch(text.strip())
    return TokenText(match[1], match[2]) if match else None
