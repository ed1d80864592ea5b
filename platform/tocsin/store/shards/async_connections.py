"""Asynchronous connections of workers and of the API, tuned for statements that get their keys as arrays.

They follow the rules of `connections`: behind a pooler, settings are applied per transaction.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager, nullcontext, suppress
from functools import lru_cache
from typing import Any, NewType, Self

import psycopg
from psycopg.pq import TransactionStatus
from psycopg.rows import namedtuple_row, tuple_row
from psycopg.types.json import set_json_loads

from tocsin.config.shard_map import Shard
from tocsin.store.shards import capacity
from tocsin.store.shards.connections import CUSTOM_PLANS, NO_JIT, PREPARE_AFTER, PooledError
from tocsin.store.shards.session import Session, inspection_sql, needs_transaction, parse_url, settings_sql
from tocsin.store.shards.watchdog import Watch, WatchedAsyncConnection
from tocsin.workflows.values.json_text import decode_json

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


class Connection(WatchedAsyncConnection):
    """Autocommit connection; see `connections.Connection`."""

    session: Session
    required = ""
    local = ""

    @property
    def pooled(self) -> bool:
        """Whether the connection goes through a pooler."""
        return self.session.is_pooled

    async def tune(self, tuning: Mapping[str, str]) -> None:
        """Replace the tuning. Raises psycopg.Error."""
        if statements := self.session.change(tuning):
            await psycopg.AsyncCursor(self).execute(statements, prepare=False)
        self.required, self.local = self.session.required_sql(), self.session.tuning_sql()
        self.cursor_factory = _PooledCursor if self.required else psycopg.AsyncCursor
        self.prepare_threshold = None if self.pooled else PREPARE_AFTER


DirectConnection = NewType("DirectConnection", Connection)  # see `connections.DirectConnection`


class _PooledCursor(psycopg.AsyncCursor[Any]):
    """Cursor whose statements have the required settings also if the caller has not opened a transaction."""

    async def execute(self, query: Any, *args: Any, **kwargs: Any) -> Self:
        is_idle = self.connection.pgconn.transaction_status == TransactionStatus.IDLE
        async with transaction(self.connection) if is_idle and needs_transaction(query) else nullcontext():
            return await super().execute(query, *args, **kwargs)


def tuning_with(settings: Mapping[str, str] | None) -> Mapping[str, str]:
    """Return the tuning of these connections, in which `settings` replace the defaults."""
    return {**_SESSION, **(settings or {})}


async def connect(
    url: str,
    *,
    settings: Mapping[str, str] | None = None,
    role: str = "worker",
    patience: float = capacity.REFUSAL_SECONDS,
) -> Connection:
    """Open an autocommit connection for these statements; see `tuning_with` and `connections.connect`."""
    conninfo, schema = parse_url(url, f"tocsin {role}")
    conn = await _open(url, conninfo, patience)
    set_json_loads(decode_json, conn)
    try:
        conn.watch = Watch(conn, conninfo)
        (row,) = await (await conn.execute(inspection_sql(url))).fetchall()
        conn.session = Session.inspected(url, row, conn.info.backend_pid, schema)
        conn.watch.backend_pid = None if conn.pooled else conn.info.backend_pid
        await conn.tune(tuning_with(settings))
    except BaseException:
        await conn.close()
        raise
    return conn


async def connect_direct(shard: Shard, *, role: str) -> DirectConnection:
    """Open a connection that keeps its session; see `connections.connect_direct`."""
    conn = await connect(shard.direct, role=role)
    try:
        if conn.pooled and not (shard.direct_url and await _keeps_session(conn, shard.direct_url, role)):
            raise PooledError.of(shard)
    except BaseException:
        await conn.close()
        raise
    return DirectConnection(conn)


async def _keeps_session(conn: Connection, url: str, role: str) -> bool:
    async def backend_of(client: Connection) -> object:
        return await (await client.execute("SELECT pg_backend_pid()")).fetchone()

    own_backend = await backend_of(conn)
    async with await connect(url, role=role) as other, transaction(other):
        return await backend_of(other) != own_backend and await backend_of(conn) == own_backend


async def _open(url: str, conninfo: str, patience: float) -> Connection:
    pauses = capacity.pauses(patience)
    while True:
        try:
            return await Connection.connect(conninfo, autocommit=True, prepare_threshold=None)
        except psycopg.OperationalError as error:
            if not capacity.note_refusal(url, error) or (pause := next(pauses, None)) is None:
                raise
        await asyncio.sleep(pause)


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
    is_alone = getattr(conn, "required", "") and conn.pgconn.transaction_status == TransactionStatus.IDLE
    async with transaction(conn) if is_alone else nullcontext():
        return await cursor.execute(text, [arguments[name] for name in names])


@lru_cache(256)  # the text of a statement changes with its days
def _numbered(statement: str) -> tuple[bytes, list[str]]:
    """Return the statement with the placeholders of PostgreSQL, and the names of its arguments."""
    names = list(dict.fromkeys(re.findall(r"%\((\w+)\)s", statement)))
    return (statement % {name: f"${n}" for n, name in enumerate(names, start=1)}).encode(), names


@asynccontextmanager
async def transaction(conn: psycopg.AsyncConnection[Any], *first: str) -> AsyncIterator[None]:
    """Open a transaction with the session's settings.

    The statements in `first` are sent together with BEGIN: short transactions mostly wait for responses.
    """
    settings = getattr(conn, "required", ""), getattr(conn, "local", "")
    try:
        await conn.execute("; ".join(["BEGIN", *filter(None, (*settings, *first))]).encode(), prepare=False)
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
