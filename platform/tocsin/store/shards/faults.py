"""Classification of database errors, for every way into a shard, and their remedies."""

from __future__ import annotations

import re
from enum import Enum, auto

import psycopg
import psycopg.errors as pg

MOVED_SQLSTATE = "TS001"  # raised by the triggers that fence a moving partition
ABSENT = re.compile(r'database "(.+?)" does not exist')
DISK_FULL_FIX = "enlarge the disk of the database server, or free space on it; never delete files in pg_wal"
# libpq reports no code for errors of a new connection.
_REFUSAL = re.compile(
    "too many (clients|connections)|connection slots are reserved|no more connections allowed"
)
_RECOVERING = re.compile(
    r"the database system is (in recovery mode|starting up|not yet accepting connections)"
)
_NO_TABLE = re.compile(r'relation ".+" does not exist|is not migrated')
_WRONG_USER = re.compile(r'authentication failed|role ".+" does not exist|no password supplied')


class Fault(Enum):
    """State of a shard that fails a correct statement, which can succeed later."""

    UNREACHABLE = auto()
    REFUSED = auto()  # no free connection
    READ_ONLY = auto()  # a standby: it will be promoted, or the address will lead to another server
    EXHAUSTED = auto()  # disk, memory or transaction IDs
    DEADLOCK = auto()
    ISOLATION = auto()  # behind a pooler, the default level has changed since the connection was opened
    LOCK_TIMEOUT = auto()
    STATEMENT_TIMEOUT = auto()
    NOT_MIGRATED = auto()  # or invisible, without the right to use the schema
    FORBIDDEN = auto()
    MOVED = auto()  # the partition


NEEDS_NEW_CONNECTION = frozenset({Fault.READ_ONLY, Fault.ISOLATION})


def cause_of(error: BaseException) -> BaseException:
    """Return psycopg's error if SQLAlchemy has wrapped it, otherwise the error itself."""
    return getattr(error, "orig", None) or error


def classify(error: BaseException) -> Fault | None:
    """Return the fault behind an error; None if the statement or its data is wrong, or for another exception."""
    match cause := cause_of(error):
        case psycopg.Error(sqlstate=code) if code == MOVED_SQLSTATE:
            return Fault.MOVED
        case pg.ReadOnlySqlTransaction():
            return Fault.READ_ONLY
        case pg.DiskFull() | pg.OutOfMemory():
            return Fault.EXHAUSTED
        case pg.DeadlockDetected():
            return Fault.DEADLOCK
        case pg.SerializationFailure():
            return Fault.ISOLATION
        case pg.LockNotAvailable():
            return Fault.LOCK_TIMEOUT
        case pg.QueryCanceled():
            return Fault.STATEMENT_TIMEOUT
        case pg.UndefinedTable() | pg.UndefinedColumn() | pg.InvalidSchemaName():
            return Fault.NOT_MIGRATED
        case pg.InsufficientPrivilege():
            return Fault.FORBIDDEN
        case pg.ProgramLimitExceeded() | pg.StatementTooComplex():
            # A value that is too large or too deep; the stop before a wraparound has the first code too.
            return Fault.EXHAUSTED if "wraparound" in str(cause) else None
        case pg.IdleInTransactionSessionTimeout():
            return Fault.UNREACHABLE  # the server has closed the connection of a process that had stalled
        case psycopg.OperationalError() | psycopg.InterfaceError():
            return Fault.REFUSED if _REFUSAL.search(str(cause)) else Fault.UNREACHABLE
    return None


def remedy(reason: str) -> str:
    """Return how to fix an unusable database, according to the server's error message."""
    if absent := ABSENT.search(reason):
        return (
            f'create the database on that server: CREATE DATABASE "{absent[1]}"; then run `tocsin db upgrade`'
        )
    if _REFUSAL.search(reason):
        return "end idle sessions or raise the limit of connections; `tocsin help scaling` shows what tocsin needs"
    if "No space left on device" in reason:
        return DISK_FULL_FIX
    if _RECOVERING.search(reason):
        return "wait for the server's recovery; if that repeats, read its log and check for a full disk"
    if _WRONG_USER.search(reason):
        return "correct the user and the password in TOCSIN_DATABASE_URL"
    if "permission denied for" in reason:
        return "grant the user of TOCSIN_DATABASE_URL its rights; `tocsin help servers` shows the statements"
    if _NO_TABLE.search(reason):
        return "run `tocsin db upgrade`"
    return "check TOCSIN_DATABASE_URL and that the server runs"
