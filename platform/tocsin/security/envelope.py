"""Envelope encryption of stored secrets: each has its own data key, which is encrypted with the operator's key.

Uses AES-256-GCM from the `cryptography` package, for the value and for the data key. Both are bound to the secret's
namespace and name, so that a row copied over another one cannot be decrypted. Changing the operator's key rewraps the
data keys; the values stay unchanged.

`TOCSIN_SECRET_KEY` contains texts of at least SHORTEST_KEY characters. The first key encrypts, all of them decrypt,
so a new key can be added to every process before the first row needs it.

Weakness: the operator's key and the database together reveal all secrets; so does the memory of API and workers.
"""

from __future__ import annotations

import hmac
import secrets
from collections.abc import Sequence
from dataclasses import dataclass
from hashlib import sha256

from tocsin.errors import ConflictError

SHORTEST_KEY = 32  # characters
MAX_KEYS = 8
# NIST SP 800-38D, 8.2: random nonces are safe for 2^32 uses of a key; here each is used once.
_NONCE_BYTES = 12
_NO_KEY_FIX = "set the operator's key (TOCSIN_SECRET_KEY) for API and workers; see `tocsin help secrets`"


class SecretKeyError(ConflictError):
    """Missing operator's key, or none that decrypts this secret. The message contains no secret value."""

    def __init__(self, detail: str) -> None:
        super().__init__(detail, code="secret_key", fix=_NO_KEY_FIX)


@dataclass(frozen=True, slots=True, kw_only=True)
class SealedValue:
    """Encrypted value as stored; `key_id` identifies the operator's key that encrypts its data key."""

    key_id: str
    wrapped_key: bytes
    content: bytes


class Keyring:
    """Operator's keys, the current one first."""

    def __init__(self, texts: Sequence[str]) -> None:
        keys = [sha256(b"tocsin secret key\n" + text.encode()).digest() for text in texts]
        self._keys = {_name_of(key): key for key in keys}

    def __bool__(self) -> bool:
        return bool(self._keys)

    @property
    def ids(self) -> list[str]:
        """The IDs of all keys, the current one first."""
        return list(self._keys)

    @property
    def current(self) -> str:
        """Return the ID of the key that encrypts. Raises SecretKeyError when there is none."""
        if not self._keys:
            raise SecretKeyError("this process has no key for secrets")
        return next(iter(self._keys))

    def derive(self, purpose: bytes) -> list[bytes]:
        """Return a key for another purpose from each of the operator's keys, the current one first."""
        return [hmac.digest(key, purpose, "sha256") for key in self._keys.values()]

    def seal(self, value: bytes, place: str) -> SealedValue:
        """Encrypt a value for its place. Raises SecretKeyError."""
        data_key = secrets.token_bytes(32)
        return SealedValue(
            key_id=self.current,
            wrapped_key=_encrypt(self._keys[self.current], data_key, f"key\n{place}"),
            content=_encrypt(data_key, value, f"value\n{place}"),
        )

    def open(self, sealed: SealedValue, place: str) -> bytes:
        """Decrypt a value. Raises SecretKeyError when no available key can."""
        return _decrypt(self._data_key(sealed, place), sealed.content, f"value\n{place}")

    def rewrap(self, sealed: SealedValue, place: str) -> SealedValue:
        """Return the same value with its data key encrypted by the current key. Raises SecretKeyError."""
        data_key = self._data_key(sealed, place)
        wrapped = _encrypt(self._keys[self.current], data_key, f"key\n{place}")
        return SealedValue(key_id=self.current, wrapped_key=wrapped, content=sealed.content)

    def _data_key(self, sealed: SealedValue, place: str) -> bytes:
        key = self._keys.get(sealed.key_id)
        if key is None:
            detail = f"this process does not have the secret's key {sealed.key_id}"
            raise SecretKeyError(detail if self._keys else "this process has no key for secrets")
        return _decrypt(key, sealed.wrapped_key, f"key\n{place}")


def parse_secret_keys(text: str) -> tuple[str, ...]:
    """Return the keys in `TOCSIN_SECRET_KEY`, separated by commas. Raises ValueError, without the keys in it."""
    keys = tuple(part.strip() for part in text.split(",") if part.strip())
    if any(len(key) < SHORTEST_KEY for key in keys):
        raise ValueError(
            f"a key for secrets must have at least {SHORTEST_KEY} characters; create one with openssl rand -hex 32"
        )
    if len(keys) > MAX_KEYS:
        raise ValueError(f"at most {MAX_KEYS} keys for secrets are allowed")
    return keys


def _name_of(key: bytes) -> str:
    return sha256(b"tocsin secret key id\n" + key).hexdigest()[:8]


def _encrypt(key: bytes, plain: bytes, purpose: str) -> bytes:
    # Loaded here, because it is only needed for secrets.
    from cryptography.hazmat.primitives.ciphers.aead import AESGCM

    nonce = secrets.token_bytes(_NONCE_BYTES)
    return nonce + AESGCM(key).encrypt(nonce, plain, purpose.encode())


def _decrypt(key: bytes, stored: bytes, purpose: str) -> bytes:
    from cryptography.exceptions import InvalidTag
    from cryptography.hazmat.primitives.ciphers.aead import AESGCM

    try:
        return AESGCM(key).decrypt(stored[:_NONCE_BYTES], stored[_NONCE_BYTES:], purpose.encode())
    except InvalidTag:
        raise SecretKeyError("the stored value was changed, or belongs to another secret") from None
