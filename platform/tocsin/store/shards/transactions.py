"""Transactions in one shard, for the API's ordinary statements.

`at` finds the shard of a partition and follows it when it has moved; `run` uses a given shard. Both call the work
with a connection inside a transaction, commit when it returns and roll back when it raises. The work is repeated if
nothing was committed and another attempt can succeed: after a deadlock, a serialization failure, or
`StaleReadError`. A shard that is unreachable, not migrated or too slow raises ShardUnavailableError.

Weakness: when the connection breaks during the commit the outcome is unknown; the caller gets ShardUnavailableError,
and only an idempotency key can tell whether the change was committed.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from datetime import datetime
from functools import cache
from typing import Any, cast

import psycopg
from sqlalchemy import Connection, text
from sqlalchemy.exc import DBAPIError, TimeoutError

from tocsin.errors import ShardUnavailableError
from tocsin.store.shards import Shard, ShardMap, capacity, engine_for, partition_locations
from tocsin.store.shards.breaker import UnreachableError, breaker_of
from tocsin.store.shards.faults import ABSENT, Fault, cause_of, classify
from tocsin.store.shards.partition_locations import PartitionMovedError

STATEMENT_TIMEOUT_MS = 10_000
LOCK_TIMEOUT_MS = 5_000
TRIES = 5
BUSY_PAUSE_SECONDS = 0.05
HOPS = 6  # maximum shards tried for one partition

_SETTINGS = (
    "SELECT set_config('statement_timeout', :s, true), set_config('lock_timeout', :l, true),"
    " set_config('jit', 'off', true)"
)
# Index: shard_moves_pkey. The last column tells whether the partition is in another shard.
_BEGIN = text(
    f"{_SETTINGS}, EXISTS (SELECT FROM shard_moves WHERE partition_id = :p AND moved_to IS NOT NULL)"
)
_BEGIN_ANYWHERE = text(_SETTINGS)


class StaleReadError(Exception):
    """Data read before a lock that had changed when the lock was taken: roll back and begin again."""


class BusyError(Exception):
    """Obstacle that expires within seconds: roll back, which releases the locks, and begin again after a pause."""


class WouldBlockError(Exception):
    """Transaction inside `without_blocking`; nothing was sent to the database."""


_blocking_refused = ContextVar("blocking_refused", default=False)


@contextmanager
def without_blocking() -> Iterator[None]:
    """Refuse transactions in this block, so that an event loop can try work that usually needs none."""
    token = _blocking_refused.set(True)
    try:
        yield
    finally:
        _blocking_refused.reset(token)


def at[T](shards: ShardMap, partition: int, work: Callable[[Connection, Shard], T]) -> T:
    """Run `work` in a transaction of the shard that has the partition, wherever it has moved."""
    for _ in range(HOPS):
        shard = shards.shard_of(partition)
        try:
            return run(shard, lambda conn, shard=shard: work(conn, shard), partition)  # type: ignore[misc]
        except PartitionMovedError:
            refresh(shards, shard)
            if shards.moving(partition):
                break
            if partition in shards.lost:
                raise _lost() from None
        except UnreachableError:
            # If the partition has moved, its new shard knows.
            _learn_from(shards, [other for other in shards.shards if other != shard])
            if shards.shard_of(partition) == shard:
                raise
    raise PartitionMovedError(f"partition {partition} is being moved to another shard")


def refresh(shards: ShardMap, shard: Shard) -> None:
    """Read a shard's locations, and if necessary those of unknown shards. Raises ShardUnavailableError."""
    _learn(shards, shard)
    if shards.lost:
        _learn_from(shards, [other for other in shards.shards if shards.report_of(other) is None])


def _learn_from(shards: ShardMap, others: Iterable[Shard]) -> None:
    for other in others:
        with suppress(ShardUnavailableError):
            _learn(shards, other)


def _learn(shards: ShardMap, shard: Shard) -> None:
    run(shard, lambda conn: partition_locations.learn(driver(conn), shards, shard))


def _lost() -> ShardUnavailableError:
    return ShardUnavailableError(
        "the partition was moved to a database that cannot be reached, or that is not in TOCSIN_DATABASE_URL"
    )


def driver(conn: Connection) -> psycopg.Connection[Any]:
    """Return psycopg's connection, inside the same transaction."""
    return cast("psycopg.Connection[Any]", conn.connection.driver_connection)


def run[T](shard: Shard, work: Callable[[Connection], T], partition: int | None = None) -> T:
    """Run `work` in a transaction of this shard; at most TRIES times.

    Raises PartitionMovedError when the shard does not have the `partition`.
    """
    if _blocking_refused.get():
        raise WouldBlockError
    for attempt in range(1, TRIES + 1):
        try:
            return _when_connected(shard, work, partition)
        except StaleReadError:
            error: Exception = ShardUnavailableError("too many concurrent changes of the job")
        except _RetryableError as again:
            error = again.error
        if attempt == TRIES:
            raise error
    raise AssertionError("unreachable")


class _RetryableError(Exception):
    """Failure after which nothing was committed and another attempt can succeed."""

    def __init__(self, error: Exception) -> None:
        self.error = error


class _RefusedError(ShardUnavailableError):
    """Server without a free connection."""


def _when_connected[T](shard: Shard, work: Callable[[Connection], T], partition: int | None) -> T:
    pauses = capacity.pauses(capacity.REFUSAL_SECONDS)
    while True:
        try:
            with _turn(shard.url):
                return _once(shard, work, partition)
        except BusyError:
            time.sleep(BUSY_PAUSE_SECONDS)
            continue
        except _RefusedError:
            if (pause := next(pauses, None)) is None:
                raise
        time.sleep(pause)


@contextmanager
def _turn(url: str) -> Iterator[None]:
    """Wait for one of the few connections of a small server; inside the breaker that would count as an outage."""
    has_turn = capacity.is_scarce(url) and _turns(url).acquire(timeout=capacity.OVERFLOW_SECONDS)
    try:
        yield
    finally:
        if has_turn:
            _turns(url).release()


@cache
def _turns(url: str) -> threading.Semaphore:
    return threading.Semaphore(capacity.TRANSACTIONS)


def _once[T](shard: Shard, work: Callable[[Connection], T], partition: int | None) -> T:
    with breaker_of(shard.url).passing(shard.name):
        try:
            with engine_for(shard.url).begin() as conn:
                _begin(conn, shard, partition)
                return work(conn)
        except TimeoutError as cause:
            raise ShardUnavailableError(f"shard {shard.name}: no free connection") from cause
        except (DBAPIError, psycopg.Error) as cause:
            raise _translated(shard, cause) from cause


def _begin(conn: Connection, shard: Shard, partition: int | None) -> None:
    times = {"s": str(STATEMENT_TIMEOUT_MS), "l": str(LOCK_TIMEOUT_MS)}
    if partition is None:
        conn.execute(_BEGIN_ANYWHERE, times)
    elif conn.execute(_BEGIN, {**times, "p": partition}).one()[-1]:
        raise PartitionMovedError(f"partition {partition} is no longer in shard {shard.name}")


def _translated(shard: Shard, error: Exception) -> Exception:
    """Return the error for the caller; database errors unrelated to the shard's state are returned unchanged."""
    cause = cast(psycopg.Error, cause_of(error))
    fault = classify(error)
    if fault is Fault.ISOLATION:
        engine_for(shard.url).dispose()
    match fault:
        case Fault.MOVED:
            return PartitionMovedError(str(cause))
        case Fault.DEADLOCK | Fault.ISOLATION | Fault.LOCK_TIMEOUT:
            locked = ShardUnavailableError(
                f"shard {shard.name}: the rows were locked by other transactions for too long"
            )
            return locked if fault is Fault.LOCK_TIMEOUT else _RetryableError(locked)
        case Fault.STATEMENT_TIMEOUT:
            return ShardUnavailableError(
                f"shard {shard.name}: the statement took longer than {STATEMENT_TIMEOUT_MS} ms"
            )
        case Fault.NOT_MIGRATED:
            return ShardUnavailableError(f"shard {shard.name} is not migrated; run tocsin db upgrade")
        case Fault.FORBIDDEN:
            return ShardUnavailableError(
                f"shard {shard.name}: {cause.diag.message_primary}; run tocsin doctor"
            )
        case Fault.EXHAUSTED | Fault.READ_ONLY:
            return ShardUnavailableError(f"shard {shard.name} cannot write: {cause.diag.message_primary}")
        case Fault.REFUSED:
            capacity.note_refusal(shard.url, cause)
            return _RefusedError(f"shard {shard.name} has no free connection; run tocsin doctor")
        case Fault.UNREACHABLE:
            absent = ABSENT.search(str(cause))
            return UnreachableError(
                f"shard {shard.name} cannot be reached" + (f": {absent[0]}" if absent else "")
            )
        case None:
            return error


def database_now(conn: Connection) -> datetime:
    """Return the shard's time, which decides what is due."""
    now: datetime = conn.execute(text("SELECT clock_timestamp()")).scalar_one()
    return now
