"""Day partitions of runs, attempts and outputs: created ahead of time, dropped after the retention.

A day is a UTC day of the scheduled time. A partition is created before the first row of its day is written: ahead of
time by maintenance, immediately for a scheduled time outside that range. It is created as a separate table and
attached, because `CREATE TABLE … PARTITION OF` locks out all readers and writers of its parent.

Dropping detaches concurrently first, so that no reader waits; it needs a connection in autocommit mode. An
interrupted detach is completed by the next call. A day with runs that are still kept is reduced to these
(`kept_runs.py`).

Behind a pooler, locks, settings and temporary tables last only for a transaction. There each table is reduced or
dropped in one transaction, without detaching it, so a drop locks its parent table for a moment.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from datetime import UTC, date, datetime, timedelta
from typing import cast

import psycopg
from psycopg import Connection

from tocsin.store.schema import last_runs
from tocsin.store.schema.kept_runs import LATE, KeptRuns
from tocsin.store.schema.lock_timeouts import lock_timeout, locking_transaction
from tocsin.store.shards.arrays import key_arguments
from tocsin.store.shards.connections import DirectConnection, is_direct, transaction

log = logging.getLogger(__name__)
# The tables that `tables` partitions by day.
DAILY = ("runs", "attempts", "run_outputs", "run_logs", "workflow_events")
_FILLFACTOR = {"runs": 70}
# Two processes that attach partitions concurrently would wait for each other's locks in turn.
_LOCK_SQL = "SELECT pg_advisory_xact_lock(hashtext('tocsin days'))"
MOVE_LOCK = "hashtext('tocsin shard move')"
_DETACH_WAIT = "5s"  # waiting to detach blocks no reader or writer
# The comment of a partition that retention detaches. Tables that an operator has detached lack it and are kept.
_EXPIRED = "tocsin: past retention"
_ATTACHED = """
SELECT inhparent::regclass::text, inhrelid::regclass::text, inhdetachpending FROM pg_inherits
WHERE inhparent::regclass::text = ANY(%s)
"""
# Reads the catalog with the statement's snapshot; a session's cache of names may be older than an advisory lock.
_ATTACHED_BY_NAME = """
SELECT c.relname FROM pg_class c WHERE c.relname = ANY(%s::name[]) AND c.relispartition
  AND c.relnamespace = (SELECT relnamespace FROM pg_class WHERE oid = 'runs'::regclass)
"""
_NOW = """
SELECT now, (SELECT count(*) FROM unnest(%s::text[]) AS name JOIN pg_inherits
             ON inhrelid = to_regclass(name || to_char(now AT TIME ZONE 'UTC', '"_"YYYYMMDD')))
FROM clock_timestamp() AS now
"""
# Cost: does not depend on the other days.
_COMPLETE = """
SELECT day FROM unnest(%s::date[]) AS day WHERE NOT EXISTS (
    SELECT FROM unnest(%s::text[]) AS name WHERE NOT EXISTS (
        SELECT FROM pg_inherits WHERE inhrelid = to_regclass(name || to_char(day, '"_"YYYYMMDD')) OFFSET 0))
"""
_FOREIGN_OWNER = """
SELECT current_user::text, pg_get_userbyid(relowner)::text FROM pg_class
WHERE oid = 'runs'::regclass AND NOT pg_has_role(relowner, 'USAGE')
"""
# Index: dead_runs_newest.
_FORGET_FAILURES = """
DELETE FROM dead_runs
WHERE failed_at < %(oldest)s::timestamp AT TIME ZONE 'UTC' AND (scheduled_at AT TIME ZONE 'UTC')::date = %(day)s
  AND (job_id, scheduled_at) NOT IN (SELECT * FROM unnest(%(jobs)s::uuid[], %(scheduled_times)s::timestamptz[]))
"""
_DETACHED = """
SELECT c.oid::regclass::text FROM pg_description d JOIN pg_class c ON c.oid = d.objoid
WHERE d.classoid = 'pg_class'::regclass AND d.objsubid = 0 AND d.description = %s AND NOT c.relispartition
"""


def day_of(instant: datetime) -> date:
    """Return the UTC day, which determines the partition."""
    return instant.astimezone(UTC).date()


def name_of(table: str, day: date) -> str:
    """Return the name of a table's partition."""
    return f"{table}_{day:%Y%m%d}"


def _day_in(name: str) -> date:
    return datetime.strptime(name.rpartition("_")[2], "%Y%m%d").replace(tzinfo=UTC).date()


def _create(connection: Connection, table: str, day: date) -> None:
    """Create one partition. ATTACH adds the indexes of the parent; the table is empty, so that takes no time."""
    name = name_of(table, day)
    storage = f" WITH (fillfactor = {_FILLFACTOR[table]})" if table in _FILLFACTOR else ""
    connection.execute(f"CREATE TABLE {name} (LIKE {table} INCLUDING ALL EXCLUDING INDEXES){storage}")
    bounds = f"FROM ('{day} 00:00+00') TO ('{day + timedelta(days=1)} 00:00+00')"
    connection.execute(f"ALTER TABLE {table} ATTACH PARTITION {name} FOR VALUES {bounds}")


def ensure(connection: Connection, days: Iterable[date]) -> list[date]:
    """Create missing partitions of these days; return the days that were new.

    Runs in the caller's transaction, if there is one; otherwise each day is committed, which releases its locks. A
    concurrent process waits, and finds them created.
    """
    return [day for day in _missing(connection, days) if _create_day(connection, day)]


def _missing(connection: Connection, days: Iterable[date]) -> list[date]:
    requested = set(days)
    return sorted(
        requested - {day for (day,) in connection.execute(_COMPLETE, (list(requested), list(DAILY)))}
    )


def _create_day(connection: Connection, day: date) -> bool:
    with connection.transaction():
        connection.execute(_LOCK_SQL)
        names = [name_of(table, day) for table in DAILY]
        attached = {name for (name,) in connection.execute(_ATTACHED_BY_NAME, (names,))}
        for table, name in zip(DAILY, names, strict=True):
            if name not in attached:
                _create(connection, table, day)
    return len(attached) < len(DAILY)


def of_runs(connection: Connection) -> set[date]:
    """Return the days that have a partition of `runs`."""
    return {day for day, tables in _attached(connection).items() if "runs" in tables}


def existing(connection: Connection) -> set[date]:
    """Return the days that have a partition of every table."""
    return {day for day, tables in _attached(connection).items() if len(tables) == len(DAILY)}


def _attached(connection: Connection) -> dict[date, set[str]]:
    """Return the tables that have a partition of each day.

    A node of an older release knows fewer tables, and creates and drops days only in those.
    """
    tables: dict[date, set[str]] = {}
    for table, name, _ in connection.execute(_ATTACHED, (list(DAILY),)):
        tables.setdefault(_day_in(name), set()).add(table)
    return tables


def today(connection: Connection) -> date:
    """Return the UTC day by the database's clock."""
    ((day,),) = connection.execute("SELECT (clock_timestamp() AT TIME ZONE 'UTC')::date").fetchall()
    return cast(date, day)


def now(connection: Connection) -> tuple[datetime, bool]:
    """Return the database's time, and whether its day has a partition of every table."""
    ((time, tables),) = connection.execute(_NOW, (list(DAILY),)).fetchall()
    return time, tables == len(DAILY)


def missing_days(connection: Connection, ahead: int) -> list[date]:
    """Return the days without partitions among today and the next ones, `ahead` days in all.

    There are none as long as maintenance creates `ahead` days after today at least once a day.
    """
    now = today(connection)
    return _missing(connection, (now + timedelta(days=n) for n in range(ahead)))


def foreign_owner(connection: Connection) -> tuple[str, str] | None:
    """Return this session's role and the owner of the tables, if the role cannot create or drop partitions."""
    return connection.execute(_FOREIGN_OWNER).fetchone()


def make_ahead(connection: Connection, *, back: int, ahead: int) -> list[date]:
    """Create the partitions from `back` days before today to `ahead` days after it."""
    now = today(connection)
    return ensure(connection, [now + timedelta(days=n) for n in range(-back, ahead + 1)])


def oldest_kept(connection: Connection, retention: timedelta) -> date:
    """Return the first day that is not past the retention."""
    return day_of(now(connection)[0] - retention - LATE)


def empty_outputs_before(connection: Connection, oldest: date) -> list[date]:
    """Delete the outputs and logs of runs that ended before `oldest`; return the days that had any.

    The connection must be in autocommit mode. Outputs that a workflow or its reset may still read are kept.
    """
    emptied = set()
    for day in sorted(d for d in existing(connection) if d < oldest):
        tables = [name_of(table, day) for table in ("run_outputs", "run_logs")]
        if connection.execute(f"SELECT FROM {tables[0]} UNION ALL SELECT FROM {tables[1]} LIMIT 1").rowcount:
            for group in _groups(connection, tables):
                with _without_moves(connection) as is_allowed:
                    if is_allowed and _thin(KeptRuns(connection, day, oldest, resettable=True), group):
                        emptied.add(day)
    return sorted(emptied)


def drop_before(connection: Connection, oldest: date) -> list[date]:
    """Remove the runs that ended before `oldest`; return the days that were dropped.

    The connection must be in autocommit mode. Of a day with runs that are kept, only their rows remain.
    """
    dropped = _finish_drops(connection, oldest)
    for day, tables in sorted(_attached(connection).items()):
        if day >= oldest:
            break
        if _expire(connection, day, [table for table in DAILY if table in tables], oldest):
            dropped.add(day)
    return sorted(dropped)


def _expire(connection: Connection, day: date, tables: Sequence[str], oldest: date) -> bool:
    """Drop these tables of the day and return True, or reduce them to the runs that are kept."""
    remaining = set(tables)
    last = last_runs.of_day(connection, day) if "runs" in tables else []
    for group in reversed(_groups(connection, tables)):  # `runs` last, which shows what is kept
        with _without_moves(connection) as is_allowed:
            if not is_allowed:
                break
            # First, so that no run is redriven while it is being removed.
            connection.execute(_FORGET_FAILURES, key_arguments(last) | {"day": day, "oldest": oldest})
            if "runs" not in tables or not (kept := KeptRuns(connection, day, oldest, last)).count:
                _drop_tables(connection, day, group)
                remaining -= set(group)
            else:
                _thin(kept, [name_of(table, day) for table in group])
    return not remaining


def _drop_tables(connection: Connection, day: date, tables: Sequence[str]) -> None:
    for table in reversed(tables):
        name = name_of(table, day)
        if is_direct(connection):
            _mark_expired(connection, name)
            with lock_timeout(connection, _DETACH_WAIT):
                connection.execute(f"ALTER TABLE {table} DETACH PARTITION {name} CONCURRENTLY")
        _drop(connection, name)


def _groups(connection: Connection, tables: Sequence[str]) -> list[Sequence[str]]:
    """Return the tables for each `_without_moves`: a transaction must not hold the locks of several."""
    return [tables] if is_direct(connection) else [[table] for table in tables]


def _thin(kept: KeptRuns, tables: Sequence[str]) -> bool:
    """Remove the rows of other runs, and return whether there were any.

    A table that is in use is left for the next maintenance, because every wait for its lock delays other statements.
    """
    try:
        return sum(kept.remove_others(table) for table in tables) > 0
    except (psycopg.errors.LockNotAvailable, psycopg.errors.QueryCanceled) as error:
        log.warning("retention_postponed table=%s error=%s", tables[0], error)
        return False


def _without_moves(connection: Connection) -> AbstractContextManager[bool]:
    """Keep shard moves out of this block; yield False if one is in progress.

    The target of a move receives the ended activities of a workflow before the workflow that keeps them.
    """
    return _lock_in_session(connection) if is_direct(connection) else _lock_in_transaction(connection)


@contextmanager
def _lock_in_transaction(connection: Connection) -> Iterator[bool]:
    with transaction(connection):
        connection.execute("SET LOCAL tocsin.mover = 'on'")
        yield connection.execute(f"SELECT pg_try_advisory_xact_lock({MOVE_LOCK})").fetchall() == [(True,)]


@contextmanager
def _lock_in_session(connection: DirectConnection) -> Iterator[bool]:
    if connection.execute(f"SELECT pg_try_advisory_lock({MOVE_LOCK})").fetchall() != [(True,)]:
        yield False
        return
    try:
        connection.execute("SET tocsin.mover = 'on'")  # rows that a move has left behind are still fenced
        yield True
    finally:
        connection.execute(f"RESET tocsin.mover; SELECT pg_advisory_unlock({MOVE_LOCK})")


def _finish_drops(connection: Connection, oldest: date) -> set[date]:
    """Drop the partitions that an interrupted call has left; return their days.

    A partition whose detach is pending is already invisible, but prevents others of its table from being detached.
    """
    for table, name, pending in connection.execute(_ATTACHED, (list(DAILY),)).fetchall():
        if pending:
            if _day_in(name) < oldest:
                _mark_expired(connection, name)
            with lock_timeout(connection, _DETACH_WAIT):
                connection.execute(f"ALTER TABLE {table} DETACH PARTITION {name} FINALIZE")
    names = [name for (name,) in connection.execute(_DETACHED, (_EXPIRED,))]
    for name in names:
        _drop(connection, name)
    return {_day_in(name) for name in names}


def _mark_expired(connection: Connection, name: str) -> None:
    with locking_transaction(connection, name, _DETACH_WAIT):
        connection.execute(f"COMMENT ON TABLE {name} IS '{_EXPIRED}'")


def _drop(connection: Connection, name: str) -> None:
    with locking_transaction(connection, name):
        connection.execute(f"DROP TABLE {name}")
