"""Cache of the secrets of a worker's attempts, kept only in this process's memory.

Values are used for FRESH_SECONDS, so a new value takes effect within that time. While the shard of a secret cannot be
reached, the last known value is used for up to KEPT_SECONDS, so that runs in other shards continue. Runs that need
the same secrets share one read.

Used on the executor's loop; reading blocks, so it happens in a few threads.
"""

from __future__ import annotations

import asyncio
import logging
from collections import OrderedDict
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from importlib import import_module

from tocsin import clock
from tocsin.errors import ShardUnavailableError, TocsinError
from tocsin.model.secret_reference import mentions, secret_names
from tocsin.model.tasks.task_kinds import ACTIVITY, WORKFLOW
from tocsin.security.envelope import Keyring, SecretKeyError
from tocsin.store.attempts.records import Claimed
from tocsin.store.secrets import sent
from tocsin.store.secrets.reading import NO_SECRETS, Secrets, read
from tocsin.store.shards import ShardMap
from tocsin_tasks.execution.attempts import Attempt

logger = logging.getLogger(__name__)
FRESH_SECONDS = 5.0
KEPT_SECONDS = 3600.0
MAX_CACHED = 1000  # sets of secrets
_WITHOUT_SECRETS = (WORKFLOW, ACTIVITY, "celery")  # kinds whose arguments are only data
_THREADS = 4
# The first read would import these, and delay the runs of a burst by half a second.
_NEEDED_MODULES = ("tocsin.store.secrets.records", "cryptography.hazmat.primitives.ciphers.aead")
_Key = tuple[str, frozenset[str]]  # namespace, names


class SecretsError(TocsinError):
    """Secrets of a task that cannot be read now; the message contains no secret value."""

    code = "secret"


class MissingKeyError(SecretsError):
    """Secret whose key this worker lacks; another worker may have it."""


class SecretCache:
    """Secrets for all attempts of a process."""

    def __init__(self, shards: ShardMap, keys: Keyring) -> None:
        self._shards = shards
        self._keys = keys
        self._threads = ThreadPoolExecutor(_THREADS, "secrets")
        self._known: OrderedDict[_Key, tuple[Secrets, float]] = OrderedDict()
        self._reading: dict[_Key, asyncio.Future[Secrets]] = {}
        if keys:
            for module in _NEEDED_MODULES:
                import_module(module)

    async def of(self, claimed: Claimed, deadline: float) -> Secrets:
        """Return the secrets in the attempt's task; `deadline` is on the monotonic clock. Raises SecretsError."""
        names = _names_in(claimed)
        if not names and not claimed.sent_secrets:
            return NO_SECRETS
        try:
            task_secrets = await self._get((claimed.namespace, names), deadline)
            if not claimed.sent_secrets:
                return task_secrets
            return task_secrets.and_also(*sent.values(self._keys, claimed.lease.key, claimed.sent_secrets))
        except SecretKeyError as error:
            raise MissingKeyError(f"this worker cannot read the secrets of the task: {error}") from None
        except TimeoutError:
            raise SecretsError("the secrets of the task could not be read within the timeout") from None
        except TocsinError as error:
            raise SecretsError(f"the secrets of the task cannot be read: {error}") from None

    def sealed(self, attempt: Attempt) -> bytes | None:
        """Return the secrets sent to the attempt's target, encrypted for the run's row; None when there are none."""
        masked = attempt.secrets.masked
        return sent.seal(self._keys, attempt.key, masked) if masked else None

    async def _get(self, key: _Key, deadline: float) -> Secrets:
        cached, since = self._known.get(key, (None, 0.0))
        age = clock.monotonic() - since
        if cached is not None and age < FRESH_SECONDS:
            return cached
        try:
            async with asyncio.timeout(deadline - clock.monotonic()):
                # Shielded, because other attempts may wait for the same read.
                return await asyncio.shield(self._read(key))
        except ShardUnavailableError:
            if cached is None or age > KEPT_SECONDS:
                raise
            logger.warning("secrets_stale age_s=%.0f: their shard cannot be reached", age)
            return cached

    def close(self) -> None:
        """Clear the cache."""
        self._known.clear()
        self._threads.shutdown(wait=False, cancel_futures=True)

    def _read(self, key: _Key) -> asyncio.Future[Secrets]:
        if (reading := self._reading.get(key)) is None:
            loop = asyncio.get_running_loop()
            reading = self._reading[key] = loop.run_in_executor(
                self._threads, read, self._shards, self._keys, *key
            )
            reading.add_done_callback(partial(self._keep, key, clock.monotonic()))
        return reading

    def _keep(self, key: _Key, began: float, finished: asyncio.Future[Secrets]) -> None:
        del self._reading[key]
        # Reads the exception, in case no attempt waits for it any more.
        if finished.cancelled() or finished.exception() is not None:
            return
        self._known[key] = (finished.result(), began)
        self._known.move_to_end(key)
        if len(self._known) > MAX_CACHED:
            self._known.popitem(last=False)


def _names_in(claimed: Claimed) -> frozenset[str]:
    """Return the names of the secrets that the task refers to."""
    is_plain = claimed.task_text and not mentions(claimed.task_text)
    if is_plain or not claimed.task.keys().isdisjoint(_WITHOUT_SECRETS):
        return frozenset()
    return secret_names(claimed.task)
