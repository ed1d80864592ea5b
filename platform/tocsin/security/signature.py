"""Signatures that prove that an HTTP call comes from tocsin, unchanged and recent. Standard library only.

The header `Tocsin-Signature: t=1772366400,v1=…,v1=…` contains the time in seconds at which the call was sent, and one
hexadecimal HMAC-SHA256 for each key of the sender, so that keys can be replaced without interruption. The signed data
is `v1`, the time, the method, the target (path and query, as in the request line) and the `Idempotency-Key`, each
followed by a newline, then the body. None of the first five can contain a newline, so the parts are unambiguous.

`verify` is for receivers. Within the window a call can be replayed unchanged; to prevent that, remember the
Idempotency-Key, which is signed, too. docs/guides/http-jobs.md shows the same without this package.

Weakness: keys are shared, so every receiver that can verify can also sign. The host is not signed, because proxies
change it.
"""

from __future__ import annotations

import hmac
import re
from collections.abc import Sequence
from functools import lru_cache
from hashlib import sha256

from tocsin import clock

HEADER = "Tocsin-Signature"
WINDOW = 300  # maximum difference in seconds between the signature and the receiver's clock
SHORTEST_KEY = 16  # bytes
MAX_SIGNATURES = 8
_HEADER = re.compile(r"t=(\d{1,12})((?:,v1=[0-9a-f]{64})+)")


class BadSignatureError(ValueError):
    """Call that must not be trusted; the message contains the reason."""


def sign(keys: Sequence[bytes], *, second: int, method: str, target: str, key: str, body: bytes) -> str:
    """Return the header of a call; `key` is its Idempotency-Key, `second` epoch seconds."""
    message = _message(second, method, target, key, body)
    return ",".join([f"t={second}", *(f"v1={_hmac(secret, message)}" for secret in keys)])


def verify(
    keys: Sequence[bytes],
    header: str | None,
    *,
    method: str,
    target: str,
    key: str,
    body: bytes,
    window: int = WINDOW,
    now: float | None = None,
) -> None:
    """Raise BadSignatureError unless a signature was made with one of `keys` at most `window` seconds ago.

    `target` is path and query exactly as in the request line, `key` the Idempotency-Key header, `now` epoch seconds
    (default: the current time). Comparisons take constant time. Returns None for a valid call.
    """
    match = _HEADER.fullmatch(header or "")
    if match is None:
        raise BadSignatureError(f"the {HEADER} header is missing or not valid")
    second = int(match[1])
    signatures = match[2].removeprefix(",v1=").split(",v1=")
    if abs((clock.now().timestamp() if now is None else now) - second) > window:
        raise BadSignatureError(f"the call was signed more than {window} seconds ago, or ahead")
    message = _message(second, method, target, key, body)
    is_valid = False
    for secret in keys:
        expected = _hmac(secret, message)
        for signature in signatures[:MAX_SIGNATURES]:
            is_valid |= hmac.compare_digest(expected, signature)
    if not is_valid:
        raise BadSignatureError("no signature of this call was made with a known key")


def parse_keys(text: str) -> tuple[bytes, ...]:
    """Return the keys in `TOCSIN_SIGNING_KEY`, separated by commas. Raises ValueError, without the keys in it."""
    keys = tuple(part.strip().encode() for part in text.split(",") if part.strip())
    if any(len(key) < SHORTEST_KEY for key in keys):
        raise ValueError(
            f"a signing key must have at least {SHORTEST_KEY} bytes; create one with openssl rand -hex 32"
        )
    if len(keys) > MAX_SIGNATURES:
        raise ValueError(f"at most {MAX_SIGNATURES} signing keys are allowed")
    return keys


def _message(second: int, method: str, target: str, key: str, body: bytes) -> bytes:
    return f"v1\n{second}\n{method}\n{target}\n{key}\n".encode() + body


def _hmac(secret: bytes, message: bytes) -> str:
    mac = _keyed(bytes(secret)).copy()
    mac.update(message)
    return mac.hexdigest()


@lru_cache(2 * MAX_SIGNATURES)
def _keyed(secret: bytes) -> hmac.HMAC:
    """Return an HMAC without a message; copying it is faster than making a new one."""
    return hmac.new(secret, digestmod=sha256)
