"""Read the values of secrets, to execute a run or to mask its output. Blocks: call it in a thread."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from functools import cached_property, lru_cache

from tocsin.errors import TocsinError
from tocsin.security.envelope import Keyring
from tocsin.security.masking import Mask
from tocsin.store.shards import ShardMap


class MissingSecretError(TocsinError):
    """Reference to a secret that does not exist."""

    code = "secret_missing"


@dataclass(frozen=True, kw_only=True)
class Secrets:
    """Values of secrets by name; never included in `repr`."""

    values: Mapping[str, str] = field(default_factory=dict, repr=False)
    unnamed: tuple[str, ...] = field(default=(), repr=False)  # further values to mask

    @property
    def masked(self) -> tuple[str, ...]:
        """Return all values that must be masked."""
        return tuple(dict.fromkeys((*self.values.values(), *self.unnamed)))

    @cached_property
    def mask(self) -> Mask | None:
        """Return a mask for these values; None when there are none."""
        return _mask_of(self.masked) if self.values or self.unnamed else None

    def and_also(self, *values: str) -> Secrets:
        """Return a copy with additional values to mask."""
        return Secrets(values=self.values, unnamed=(*self.unnamed, *values))


@lru_cache(1000)
def _mask_of(values: tuple[str, ...]) -> Mask:
    """Return the mask, shared by all attempts with the same values."""
    return Mask(values)


NO_SECRETS = Secrets()


def read(
    shards: ShardMap, keys: Keyring, namespace: str, names: Iterable[str], *, leave_out_missing: bool = False
) -> Secrets:
    """Return the values of these secrets.

    Raises MissingSecretError, SecretKeyError, ShardUnavailableError. Cost: one statement per secret.
    """
    # Loaded here, because workers without secrets need no SQLAlchemy.
    from tocsin.store.secrets import records
    from tocsin.store.shards import transactions

    values = {}
    for name in sorted(set(names)):
        partition = records.partition_of_secret(namespace, name)
        stored = transactions.at(
            shards,
            partition,
            lambda conn, _, name=name: records.sealed(conn, namespace, name),  # type: ignore[misc]
        )
        if stored is None and leave_out_missing:
            continue
        if stored is None:
            raise MissingSecretError(f"the secret {name!r} does not exist")
        values[name] = keys.open(stored, records.place_of(namespace, name)).decode()
    return Secrets(values=values) if values else NO_SECRETS
