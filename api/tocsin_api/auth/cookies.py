"""Cookies of browser sessions."""

from __future__ import annotations

from collections.abc import Mapping
from urllib.parse import urlsplit

COOKIE = "tocsin_session"
RENEWAL = "tocsin_renewal"  # cookie with the refresh token of an OpenID provider
MAX_AGE = 7 * 24 * 3600  # seconds


def cookie(token: str, headers: Mapping[str, str]) -> str:
    """Return the value of a `Set-Cookie` header; an empty token ends the session."""
    encrypted = "https" in (headers.get("x-forwarded-proto", ""), urlsplit(headers.get("origin", "")).scheme)
    age = MAX_AGE if token else 0
    return f"{COOKIE}={token}; Max-Age={age}; HttpOnly; SameSite=Strict" + ("; Secure" if encrypted else "")
