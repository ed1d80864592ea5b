"""Day partitions of runs, attempts and outputs: created ahead of time, dropped after the retention.

A day is a UTC day of the scheduled time. A partition is created before the first row of its day is written: ahead of
time by maintenance, immediately for a scheduled time outside that range. It is created as a separate table and
attached, because `CREATE TABLE … PARTITION OF` locks out all readers and writers of its parent.

Dropping detaches concurrently first, so that no reader waits; it needs a connection in autocommit mode. An
interrupted detach is completed by the next call.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from datetime import UTC, date, datetime, timedelta
from typing import Any, cast

import psycopg

Connection = psycopg.Connection[Any]  # psycopg's, because nodes do not load SQLAlchemy
# The tables that `tables` partitions by day.
DAILY = ("runs", "attempts", "run_outputs", "run_logs", "workflow_events")
_FILLFACTOR = {"runs": 70}
# Two processes that attach partitions concurrently would wait for each other's locks in turn.
_LOCK_SQL = "SELECT pg_advisory_xact_lock(hashtext('tocsin days'))"
# Waiting to detach blocks no reader or writer; waiting for a lock on a whole table does.
_DETACH_WAIT = "5s"
_TABLE_WAIT = "500ms"
# The comment of a partition that retention detaches. Tables that an operator has detached lack it and are kept.
_EXPIRED = "tocsin: past retention"
_ATTACHED = """
SELECT inhparent::regclass::text, inhrelid::regclass::text, inhdetachpending FROM pg_inherits
WHERE inhparent::regclass::text = ANY(%s)
"""
_NOW = """
SELECT now, (SELECT count(*) FROM unnest(%s::text[]) AS name JOIN pg_inherits
             ON inhrelid = to_regclass(name || to_char(now AT TIME ZONE 'UTC', '"_"YYYYMMDD')))
FROM clock_timestamp() AS now
"""
_FOREIGN_OWNER = """
SELECT current_user::text, pg_get_userbyid(relowner)::text FROM pg_class
WHERE oid = 'runs'::regclass AND NOT pg_has_role(relowner, 'USAGE')
"""
_DETACHED = """
SELECT c.oid::regclass::text FROM pg_description d JOIN pg_class c ON c.oid = d.objoid
WHERE d.classoid = 'pg_class'::regclass AND d.objsubid = 0 AND d.description = %s AND NOT c.relispartition
"""


def day_of(instant: datetime) -> date:
    """Return the UTC day, which determines the partition."""
    return instant.astimezone(UTC).date()


def _name(table: str, day: date) -> str:
    return f"{table}_{day:%Y%m%d}"


def _day_in(name: str) -> date:
    return datetime.strptime(name.rpartition("_")[2], "%Y%m%d").replace(tzinfo=UTC).date()


def _create(connection: Connection, table: str, day: date) -> None:
    """Create one partition. ATTACH adds the indexes of the parent; the table is empty, so that takes no time."""
    name = _name(table, day)
    storage = f" WITH (fillfactor = {_FILLFACTOR[table]})" if table in _FILLFACTOR else ""
    connection.execute(f"CREATE TABLE {name} (LIKE {table} INCLUDING ALL EXCLUDING INDEXES){storage}")
    bounds = f"FROM ('{day} 00:00+00') TO ('{day + timedelta(days=1)} 00:00+00')"
    connection.execute(f"ALTER TABLE {table} ATTACH PARTITION {name} FOR VALUES {bounds}")


def ensure(connection: Connection, days: Iterable[date]) -> list[date]:
    """Create missing partitions of these days; return the days that were new.

    Runs in the caller's transaction, if there is one. A concurrent process waits, and finds them created.
    """
    days = set(days)
    if days <= existing(connection):
        return []
    with connection.transaction():
        connection.execute(_LOCK_SQL)
        missing = sorted(days - existing(connection))
        attached = _attached(connection)
        for day in missing:
            for table in DAILY:
                if table not in attached.get(day, ()):
                    _create(connection, table, day)
    return missing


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


def missing(connection: Connection, ahead: int) -> list[date]:
    """Return the days without partitions among today and the next ones, `ahead` days in all.

    There are none as long as maintenance creates `ahead` days after today at least once a day.
    """
    now = today(connection)
    return sorted({now + timedelta(days=n) for n in range(ahead)} - existing(connection))


def foreign_owner(connection: Connection) -> tuple[str, str] | None:
    """Return this session's role and the owner of the tables, if the role cannot create or drop partitions."""
    return connection.execute(_FOREIGN_OWNER).fetchone()


def make_ahead(connection: Connection, *, back: int, ahead: int) -> list[date]:
    """Create the partitions from `back` days before today to `ahead` days after it."""
    now = today(connection)
    return ensure(connection, [now + timedelta(days=n) for n in range(-back, ahead + 1)])


def _live(day: date) -> str:
    """Return an SQL condition: the day has a run that is not final."""
    live = "status IN ('scheduled', 'waiting', 'queued', 'running')"
    return f"EXISTS (SELECT FROM {_name('runs', day)} WHERE {live})"


def empty_outputs_before(connection: Connection, oldest: date) -> list[date]:
    """Delete the outputs and logs of the days before `oldest`; return the days that had any.

    The connection must be in autocommit mode. A day with a run that is not final keeps its data.
    """
    emptied = []
    for day in sorted(d for d in existing(connection) if d < oldest):
        tables = [_name(table, day) for table in ("run_outputs", "run_logs")]
        ((has_data, has_live_runs),) = connection.execute(
            f"SELECT EXISTS (SELECT FROM {tables[0]}) OR EXISTS (SELECT FROM {tables[1]}), {_live(day)}"
        ).fetchall()
        if has_data and not has_live_runs:
            with _lock_timeout(connection, _TABLE_WAIT):
                connection.execute(f"TRUNCATE {', '.join(tables)}")
            emptied.append(day)
    return emptied


def drop_before(connection: Connection, oldest: date) -> list[date]:
    """Drop every day partition before `oldest`; return the days. The connection must be in autocommit mode.

    A day with runs that are not final is kept, so that retention never deletes a live run.
    """
    dropped = _finish_drops(connection, oldest)
    for day, tables in sorted(_attached(connection).items()):
        if day >= oldest:
            break
        if "runs" in tables and connection.execute(f"SELECT {_live(day)}").fetchall() == [(True,)]:
            continue
        for table in (table for table in reversed(DAILY) if table in tables):
            name = _name(table, day)
            with _lock_timeout(connection, _DETACH_WAIT):
                _mark_expired(connection, name)
                connection.execute(f"ALTER TABLE {table} DETACH PARTITION {name} CONCURRENTLY")
            _drop(connection, name)
        dropped.add(day)
    return sorted(dropped)


def _finish_drops(connection: Connection, oldest: date) -> set[date]:
    """Drop the partitions that an interrupted call has left; return their days.

    A partition whose detach is pending is already invisible, but prevents others of its table from being detached.
    """
    for table, name, pending in connection.execute(_ATTACHED, (list(DAILY),)).fetchall():
        if pending:
            with _lock_timeout(connection, _DETACH_WAIT):
                if _day_in(name) < oldest:
                    _mark_expired(connection, name)
                connection.execute(f"ALTER TABLE {table} DETACH PARTITION {name} FINALIZE")
    names = [name for (name,) in connection.execute(_DETACHED, (_EXPIRED,))]
    for name in names:
        _drop(connection, name)
    return {_day_in(name) for name in names}


def _mark_expired(connection: Connection, name: str) -> None:
    connection.execute(f"COMMENT ON TABLE {name} IS '{_EXPIRED}'")


def _drop(connection: Connection, name: str) -> None:
    with _lock_timeout(connection, _TABLE_WAIT):
        connection.execute(f"DROP TABLE {name}")


@contextmanager
def _lock_timeout(connection: Connection, limit: str) -> Iterator[None]:
    """Limit how long the statements of this block wait for a lock. Needs autocommit mode."""
    connection.execute(f"SET lock_timeout = '{limit}'")
    try:
        yield
    finally:
        connection.execute("RESET lock_timeout")
