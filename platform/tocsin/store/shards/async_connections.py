"""Asynchronous connections of workers and of the API, tuned for statements that get their keys as arrays.

They follow the rules of `connections`: behind a pooler, settings are applied per transaction.
"""

from __future__ import annotations

import json
import re
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager, suppress
from functools import cache
from typing import Any

import msgspec
import psycopg
from psycopg.rows import namedtuple_row, tuple_row
from psycopg.types.json import set_json_loads

from tocsin.config.shard_map import libpq_url
from tocsin.store.shards.connections import CUSTOM_PLANS, NO_JIT, PREPARE_AFTER, TCP, UTC_SQL, settings_sql

# Keys are passed as arrays. Looking up their rows by index is always right, whatever sizes the planner estimates.
_SESSION = {
    "lock_timeout": "5s",
    "idle_in_transaction_session_timeout": "60s",
    "enable_hashjoin": "off",
    "enable_mergejoin": "off",
    "enable_seqscan": "off",
    "enable_bitmapscan": "off",  # through `runs_recent`, a scan would read whole pages of other runs
    # Favours index look-ups over index scans: otherwise, while a new day has no statistics yet, all runs of the
    # scheduled times would be read and compared with every key.
    "cpu_index_tuple_cost": "1",
    **CUSTOM_PLANS,
    **NO_JIT,
}
SESSION_SQL = settings_sql(_SESSION, local=False)
# For statements that take longer to plan than to execute. Their transaction must have locked the rows that they
# change, unless these need not be changed now (see CUSTOM_PLANS).
GENERIC_PLANS = {"plan_cache_mode": "force_generic_plan"}


class Connection(psycopg.AsyncConnection[Any]):
    """Autocommit connection with the settings to apply at the beginning of each transaction (see `connections`)."""

    local: str = ""
    pooled: bool = False  # whether the connection goes through a pooler


async def connect(url: str, *, settings: Mapping[str, str] | None = None, role: str = "worker") -> Connection:
    """Open an autocommit connection for these statements; `settings` replace those of the session."""
    session = {**_SESSION, **(settings or {})}
    conn = await Connection.connect(
        libpq_url(url), autocommit=True, prepare_threshold=None, application_name=f"tocsin {role}", **TCP
    )
    set_json_loads(decode_json, conn)
    try:
        await conn.execute(UTC_SQL)
        row = await (await conn.execute("SELECT pg_backend_pid()")).fetchone()
        conn.pooled = row is not None and row[0] != conn.info.backend_pid
        if conn.pooled:
            conn.local = settings_sql(session, local=True)
        else:
            conn.prepare_threshold = PREPARE_AFTER
            await conn.execute(settings_sql(session, local=False).encode())
    except BaseException:
        await conn.close()
        raise
    return conn


async def execute_long(
    conn: psycopg.AsyncConnection[Any],
    statement: str,
    arguments: Mapping[str, Any],
    *,
    named_rows: bool = False,
) -> psycopg.AsyncRawCursor[Any]:
    """Execute a frequent statement of over 4 kB, whose placeholders psycopg would search for each time."""
    text, names = _numbered(statement)
    cursor = psycopg.AsyncRawCursor(conn, row_factory=namedtuple_row if named_rows else tuple_row)
    return await cursor.execute(text, [arguments[name] for name in names])


@cache
def _numbered(statement: str) -> tuple[bytes, list[str]]:
    """Return the statement with the placeholders of PostgreSQL, and the names of its arguments."""
    names = list(dict.fromkeys(re.findall(r"%\((\w+)\)s", statement)))
    return (statement % {name: f"${n}" for n, name in enumerate(names, start=1)}).encode(), names


def decode_json(text: str | bytes) -> Any:
    """Return what `json.loads` does, several times faster."""
    try:
        return msgspec.json.decode(text)
    except msgspec.DecodeError:  # a lone surrogate, or a number beyond the range of a float
        return json.loads(text)


@asynccontextmanager
async def transaction(conn: psycopg.AsyncConnection[Any], *first: str) -> AsyncIterator[None]:
    """Open a transaction with the session's settings.

    The statements in `first` are sent together with BEGIN: short transactions mostly wait for responses.
    """
    settings = getattr(conn, "local", "")
    try:
        await conn.execute("; ".join(["BEGIN", *filter(None, (settings, *first))]).encode(), prepare=False)
        yield
    except BaseException:
        with suppress(psycopg.Error):  # the connection may be broken
            await conn.execute("ROLLBACK", prepare=False)
        raise
    await conn.execute("COMMIT", prepare=False)


@asynccontextmanager
async def session_settings(conn: psycopg.AsyncConnection[Any]) -> AsyncIterator[None]:
    """Open a transaction only if the session's settings need one; for single statements."""
    if getattr(conn, "local", ""):
        async with transaction(conn):
            yield
    else:
        yield
