"""Tokens of console sessions: the user's name, the one group that decides the role, and the expiry.

They are signed and encrypted with keys that each API process derives from the OpenID client's secret and, if it is
set, from the operator's key. Nothing is stored. The role is looked up for each request, so a change of
TOCSIN_OIDC_ROLES applies to open sessions.

Weakness: a single session cannot be revoked before it expires. Without an operator's key, the client's secret is
sufficient to create sessions.
"""

from __future__ import annotations

import json
from base64 import urlsafe_b64encode
from dataclasses import astuple, dataclass
from hashlib import sha256

from cryptography.fernet import Fernet, InvalidToken, MultiFernet

from tocsin.config.settings import Settings

PREFIX = "tcs_"


@dataclass(frozen=True, slots=True)
class Identity:
    """Content of a session token; `expires_at` is in seconds since 1970."""

    name: str
    group: str
    expires_at: float


def encode(settings: Settings, identity: Identity) -> str:
    """Return the token of a session."""
    content = json.dumps(astuple(identity), ensure_ascii=False).encode()
    return PREFIX + _cipher(settings).encrypt(content).decode()


def decode(settings: Settings, token: str) -> Identity | None:
    """Return the content of a token, also after its expiry; None unless this installation has issued it."""
    if not (token.startswith(PREFIX) and settings.oidc_client_secret.get_secret_value()):
        return None
    try:
        return Identity(*json.loads(_cipher(settings).decrypt(token.removeprefix(PREFIX).encode())))
    except InvalidToken:
        return None


def _cipher(settings: Settings) -> MultiFernet:
    purpose = f"tocsin session {settings.oidc_client_secret.get_secret_value()}".encode()
    keys = settings.secret_keys.derive(purpose) or [sha256(purpose).digest()]
    return MultiFernet([Fernet(urlsafe_b64encode(key)) for key in keys])
