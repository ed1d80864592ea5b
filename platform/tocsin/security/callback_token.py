"""One-time token with which a target calls back. Pure.

A worker creates a secret for every message. The lease token that it claims with is derived from a hash of that
secret, so the run's row contains the hash of the callback token as soon as the claim is committed: nothing else must
be stored, the target may call back before it has responded, and the token becomes invalid with the lease, whether it
was used, released, or replaced by another attempt. Read access to the database is not sufficient to call back.
"""

from __future__ import annotations

import base64
import binascii
import secrets
from hashlib import sha256
from uuid import UUID

import msgspec

SECRET_BYTES = 32
_PURPOSE = b"tocsin callback\n"


def new_secrets(count: int) -> list[bytes]:
    """Return `count` random secrets, with a single system call."""
    drawn = secrets.token_bytes(SECRET_BYTES * count)
    return [drawn[at : at + SECRET_BYTES] for at in range(0, len(drawn), SECRET_BYTES)]


def lease_token(secret: bytes) -> UUID:
    """Return the lease token: 128 bits of the secret's hash."""
    return msgspec.convert(sha256(_PURPOSE + secret).hexdigest()[:32], UUID)  # faster than UUID(…)


def callback_token(secret: bytes) -> str:
    """Return the secret in the form for the target: 43 characters that are valid in headers and URLs."""
    return base64.urlsafe_b64encode(secret).rstrip(b"=").decode("ascii")


def read_callback_token(text: str | None) -> UUID | None:
    """Return the lease token that a callback token belongs to; None when it is not valid."""
    if text is None or len(text) > 100:
        return None
    try:
        secret = base64.b64decode(text + "=" * (-len(text) % 4), altchars=b"-_", validate=True)
    except ValueError, binascii.Error:
        return None
    return lease_token(secret) if len(secret) == SECRET_BYTES else None


def probe_token(sent_token: UUID | None, sequence: int) -> str:
    """Return the token of the probes that follow a Celery task; `celery_tasks.OVERTAKE` computes the same."""
    return f"{sent_token}/{sequence}"
