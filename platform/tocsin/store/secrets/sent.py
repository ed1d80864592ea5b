"""Values of secrets that an attempt has sent, stored encrypted in its run until its target has reported.

A target may respond with 202 and report hours later. Meanwhile a secret may have been changed, deleted or removed
from the job, so the report is searched for the values that the target received. They are deleted when the attempt
ends.
"""

from __future__ import annotations

import json
from collections.abc import Iterable

from tocsin.ids import RunKey
from tocsin.security.envelope import Keyring, SealedValue

_KEY_ID_BYTES = 8
_LENGTH_BYTES = 2


def seal(keys: Keyring, key: RunKey, values: Iterable[str]) -> bytes:
    """Encrypt the values for this run's row. Raises SecretKeyError."""
    sealed = keys.seal(json.dumps(list(values)).encode(), _place(key))
    length = len(sealed.wrapped_key).to_bytes(_LENGTH_BYTES, "big")
    return sealed.key_id.encode() + length + sealed.wrapped_key + sealed.content


def values(keys: Keyring, key: RunKey, stored: bytes | None) -> tuple[str, ...]:
    """Return the values in the run's row; empty when there are none. Raises SecretKeyError."""
    if not stored:
        return ()
    key_id = stored[:_KEY_ID_BYTES]
    payload = stored[_KEY_ID_BYTES + _LENGTH_BYTES :]
    length = int.from_bytes(stored[_KEY_ID_BYTES : _KEY_ID_BYTES + _LENGTH_BYTES], "big")
    sealed = SealedValue(key_id=key_id.decode(), wrapped_key=payload[:length], content=payload[length:])
    return tuple(json.loads(keys.open(sealed, _place(key))))


def _place(key: RunKey) -> str:
    return f"run {key}"
