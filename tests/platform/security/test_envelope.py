"""Envelope encryption: when decryption succeeds and when it fails."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from tocsin.config.settings import Settings, load
from tocsin.errors import InvalidError
from tocsin.security.envelope import Keyring, SecretKeyError

OLD, NEW = "o" * 32, "n" * 32


def test_value_round_trips_and_is_not_stored_in_plain_text() -> None:
    keys = Keyring([OLD])
    sealed = keys.seal(b"hunter22hunter22", "team\nname")
    assert keys.open(sealed, "team\nname") == b"hunter22hunter22"
    assert b"hunter22" not in sealed.content + sealed.wrapped_key
    assert keys.seal(b"hunter22hunter22", "team\nname").content != sealed.content


def test_decryption_fails_with_any_other_input() -> None:
    keys = Keyring([OLD])
    sealed, other = keys.seal(b"one", "a\nb"), keys.seal(b"two", "a\nc")
    changed = replace(sealed, content=sealed.content[:-1] + bytes([sealed.content[-1] ^ 1]))
    for wrong, place in [
        (sealed, "a\nc"),
        (changed, "a\nb"),
        (replace(sealed, content=other.content), "a\nb"),
    ]:
        with pytest.raises(SecretKeyError):
            keys.open(wrong, place)
    for ring in (Keyring([]), Keyring([NEW])):
        with pytest.raises(SecretKeyError):
            ring.open(sealed, "a\nb")
    with pytest.raises(SecretKeyError):
        Keyring([]).seal(b"one", "a\nb")


def test_new_key_takes_over_in_steps() -> None:
    """Old alone; the new one known to all; the new one first; rewrapped; the new one alone."""
    sealed = Keyring([OLD]).seal(b"one", "a\nb")
    assert Keyring([OLD, NEW]).open(sealed, "a\nb") == b"one"
    again = Keyring([NEW, OLD]).rewrap(sealed, "a\nb")
    assert Keyring([OLD, NEW]).open(again, "a\nb") == b"one"
    assert Keyring([NEW]).open(again, "a\nb") == b"one"
    assert again.content == sealed.content


def test_keys_come_from_the_setting_or_from_a_file(tmp_path: Path) -> None:
    file = tmp_path / "keys"
    file.write_text(f"{NEW}\n{OLD}\n")
    from_file = Settings(secret_key_file=str(file)).secret_keys
    assert from_file.current == Settings(secret_key=f"{NEW},{OLD}").secret_keys.current
    assert not Settings().secret_keys


@pytest.mark.parametrize(
    ("given", "words"),
    [
        ({"secret_key": "short-and-secret"}, "at least 32 characters"),
        ({"secret_key_file": "/nowhere"}, "TOCSIN_SECRET_KEY_FILE cannot be read"),
        ({"secret_key": OLD, "secret_key_file": "/nowhere"}, "keep one of them"),
    ],
)
def test_errors_do_not_contain_the_wrong_key(given: dict[str, str], words: str) -> None:
    with pytest.raises(InvalidError) as caught:
        load(**given)
    assert words in str(caught.value)
    assert "short-and-secret" not in str(caught.value)
