"""Connections to a shard, directly or through PgBouncer in transaction mode.

Behind a pooler, settings are made per transaction (`session`): statements that need their tuning run inside
`transaction` or `session_settings`, and the connection itself adds the required ones. A pooler is detected by the
backend's process ID. Proxies that keep sessions look the same, so they count as direct only where the operator names
them in TOCSIN_DIRECT_URL (`connect_direct`). Work with the state of a session takes a `DirectConnection`.

A host that no longer responds is detected after 10 s without an acknowledgement of sent data, and one that still
acknowledges by the `watchdog`.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, nullcontext
from typing import TYPE_CHECKING, Any, NewType, Self, TypeGuard

import psycopg
from psycopg.pq import TransactionStatus
from psycopg.rows import namedtuple_row

from tocsin.errors import TocsinError
from tocsin.store.shards import capacity
from tocsin.store.shards.session import Session, inspection_sql, needs_transaction, parse_url, settings_sql
from tocsin.store.shards.watchdog import Watch, WatchedConnection

if TYPE_CHECKING:
    from sqlalchemy import Engine

    from tocsin.config.shard_map import Shard

DIRECT_URL_FIX = (
    "set TOCSIN_DIRECT_URL to addresses without a pooler, in the format of TOCSIN_DATABASE_URL; "
    "for a pooler in session mode, set both to the same value"
)
DIALECT = "postgresql+psycopg://"
_NEW = "tocsin_new"  # key in a pooled connection's info, until its first use


# With a generic plan PostgreSQL 18 skips rows of a partitioned table that another transaction changes concurrently. A
# lease would not be renewed, and its run would hang until the lease expires. So statements get custom plans.
CUSTOM_PLANS = {"plan_cache_mode": "force_custom_plan"}
CUSTOM_PLANS_SQL = settings_sql(CUSTOM_PLANS, local=True).encode()
# Before PostgreSQL 18, `enable_seqscan = off` and its like add 10^10 to the cost of a plan that cannot avoid such a
# step. That exceeds every threshold of JIT, which then spends 300 ms on compiling a statement that runs for 1 ms.
NO_JIT = {"jit": "off"}
# Executions after which a statement is prepared: parsing the hot ones takes longer than planning or executing them.
PREPARE_AFTER = 3
DEFAULT_SESSION: Mapping[str, str] = {"idle_in_transaction_session_timeout": "60s", **CUSTOM_PLANS}


class Connection(WatchedConnection):
    """Connection with the settings that its transactions begin with; none when it is direct."""

    session: Session
    required = ""
    local = ""  # the tuning

    @property
    def pooled(self) -> bool:
        """Whether the connection goes through a pooler."""
        return self.session.is_pooled

    def tune(self, tuning: Mapping[str, str]) -> None:
        """Replace the tuning of this autocommit connection. Raises psycopg.Error."""
        if statements := self.session.change(tuning):
            psycopg.Cursor(self).execute(statements, prepare=False)
        self.required, self.local = self.session.required_sql(), self.session.tuning_sql()
        self.cursor_factory = _PooledCursor if self.required else psycopg.Cursor
        self.prepare_threshold = None if self.pooled else PREPARE_AFTER

    @contextmanager
    def transaction(self, *args: Any, **kwargs: Any) -> Iterator[psycopg.Transaction]:
        """Open a transaction with the required settings, or a savepoint."""
        needs_settings = self.required and self.pgconn.transaction_status == TransactionStatus.IDLE
        with super().transaction(*args, **kwargs) as block:
            if needs_settings:
                psycopg.Cursor(self).execute(self.required.encode())
            yield block


# For state that outlasts a transaction: advisory locks, settings, temporary tables and LISTEN.
DirectConnection = NewType("DirectConnection", psycopg.Connection[Any])


def is_direct(conn: psycopg.Connection[Any]) -> TypeGuard[DirectConnection]:
    """Return whether the connection keeps its session. Only `connect` detects a pooler."""
    return not (isinstance(conn, Connection) and conn.pooled)


class PooledError(TocsinError):
    """Shard that can only be reached through a pooler, although the work needs a session."""

    code = "pooled"

    @classmethod
    def of(cls, shard: Shard) -> Self:
        """Return the error for the addresses of a shard."""
        if shard.direct_url:
            return cls("TOCSIN_DIRECT_URL leads to a pooler in transaction mode")
        return cls("the database is behind a pooler; set its direct address in TOCSIN_DIRECT_URL")


class _PooledCursor(psycopg.Cursor[Any]):
    """Cursor whose statements have the required settings also if the caller has not opened a transaction."""

    def execute(self, query: Any, *args: Any, **kwargs: Any) -> Self:
        with self._with_settings(query):
            return super().execute(query, *args, **kwargs)

    def executemany(self, query: Any, *args: Any, **kwargs: Any) -> None:
        with self._with_settings(query):
            super().executemany(query, *args, **kwargs)

    @contextmanager
    def _with_settings(self, query: Any) -> Iterator[None]:
        conn = self.connection
        assert isinstance(conn, Connection)
        if conn.pgconn.transaction_status != TransactionStatus.IDLE:
            yield
        elif not conn.autocommit:
            psycopg.Cursor(conn).execute(conn.required.encode())  # begins the caller's transaction
            yield
        else:
            with conn.transaction() if needs_transaction(query) else nullcontext():
                yield


def connect(
    url: str,
    *,
    autocommit: bool = True,
    session: Mapping[str, str] = DEFAULT_SESSION,
    patience: float = capacity.REFUSAL_SECONDS,
    is_long_work: bool = False,
) -> Connection:
    """Open a dedicated connection; the caller closes it. Raises psycopg.Error.

    `patience`: seconds to wait if the server has no free connection. `is_long_work`: see `watchdog.Doubt`.
    """
    conninfo, schema = parse_url(url, "tocsin")
    conn = _open(url, conninfo, patience)
    try:
        conn.watch = Watch(conn, conninfo, is_long_work=is_long_work)
        (row,) = conn.execute(inspection_sql(url)).fetchall()
        conn.session = Session.inspected(url, row, conn.info.backend_pid, schema)
        conn.watch.backend_pid = None if conn.pooled else conn.info.backend_pid
        conn.tune({**NO_JIT, **session})
        conn.autocommit = autocommit
    except BaseException:
        conn.close()
        raise
    return conn


def _open(url: str, conninfo: str, patience: float) -> Connection:
    pauses = capacity.pauses(patience)
    while True:
        try:
            return Connection.connect(conninfo, autocommit=True, prepare_threshold=None)
        except psycopg.OperationalError as error:
            if not capacity.note_refusal(url, error) or (pause := next(pauses, None)) is None:
                raise
        time.sleep(pause)


def connect_direct(
    shard: Shard, *, session: Mapping[str, str] = DEFAULT_SESSION, is_long_work: bool = False
) -> DirectConnection:
    """Open a connection for work that needs a session. Raises PooledError and psycopg.Error."""
    conn = connect_preferring_direct(shard, session=session, is_long_work=is_long_work)
    if is_direct(conn):
        return conn
    conn.close()
    raise PooledError.of(shard)


def connect_preferring_direct(
    shard: Shard, *, session: Mapping[str, str] = DEFAULT_SESSION, is_long_work: bool = False
) -> Connection:
    """Open a connection that keeps its session if the shard has an address for that. Raises psycopg.Error."""
    conn = connect(shard.direct, session=session, is_long_work=is_long_work)
    try:
        if conn.pooled and shard.direct_url and _keeps_session(conn, shard.direct_url):
            assert conn.watch is not None
            conn.session.is_pooled, conn.watch.backend_pid = False, backend_pid(conn)
            conn.tune(conn.session.tuning)
    except BaseException:
        conn.close()
        raise
    return conn


def _keeps_session(conn: Connection, url: str) -> bool:
    """Return whether this autocommit connection keeps its server process while another client of `url` needs one.

    Weakness: a busy pooler in transaction mode can pass by chance.
    """
    own_pid = backend_pid(conn)
    with connect(url, autocommit=False) as other:
        return backend_pid(other) != own_pid and backend_pid(conn) == own_pid


def backend_pid(conn: psycopg.Connection[Any]) -> int:
    """Return the ID of the server's process that responds."""
    ((pid,),) = conn.execute("SELECT pg_backend_pid()").fetchall()
    return int(pid)


@contextmanager
def transaction(conn: psycopg.Connection[Any]) -> Iterator[None]:
    """Open a transaction with the session's settings."""
    with conn.transaction():
        local = getattr(conn, "local", "")
        if local:
            conn.execute(local.encode())
        yield


@contextmanager
def session_settings(conn: psycopg.Connection[Any]) -> Iterator[None]:
    """Open a transaction only if the session's settings need one; for single statements."""
    if getattr(conn, "local", ""):
        with transaction(conn):
            yield
    else:
        yield


def named_rows(conn: psycopg.Connection[Any], statement: str, arguments: Any) -> list[Any]:
    """Execute a statement and return its rows, with the columns as attributes."""
    return conn.cursor(row_factory=namedtuple_row).execute(statement.encode(), arguments).fetchall()


_engines: dict[str, tuple[bool, Engine]] = {}  # by address, with whether its pool is the small one
_engines_lock = threading.Lock()


def engine_for(url: str) -> Engine:
    """Return the pooled engine of a database. It is replaced when connections become scarce, or plentiful again."""
    is_scarce = capacity.is_scarce(url)
    with _engines_lock:
        is_small, engine = _engines.get(url, (is_scarce, None))
        if engine is None or is_small != is_scarce:
            if engine is not None:
                engine.dispose()
            engine = _create_engine(url, capacity.TRANSACTIONS if is_scarce else 10)
            _engines[url] = is_scarce, engine
        return engine


def _create_engine(url: str, size: int) -> Engine:
    # Loaded here: it takes half a second of CPU, and nodes and workers do not need it.
    from sqlalchemy import create_engine, event
    from sqlalchemy.exc import InvalidatePoolError

    def create() -> Connection:
        conn = connect(url, autocommit=False, session={}, patience=0)
        # `transactions` tunes each transaction. Prepared statements would get generic plans; see CUSTOM_PLANS.
        conn.local = ""
        conn.prepare_threshold = None
        return conn

    def connected(_conn: Any, record: Any) -> None:
        record.info[_NEW] = True

    def taken(conn: Any, record: Any, _proxy: object) -> None:
        """Replace the pool's connections when this one is broken, or leads to a former primary."""
        if record.info.pop(_NEW, False):
            return  # a new connection may lead to a standby: it can be read, and there is no primary at present
        try:
            (read_only,) = _autocommit(conn, "SHOW transaction_read_only").fetchone()
        except psycopg.Error as error:
            raise InvalidatePoolError from error
        if read_only == "on":
            raise InvalidatePoolError

    engine = create_engine(DIALECT, creator=create, pool_size=size, max_overflow=20 - size, pool_timeout=5)
    event.listen(engine, "connect", connected)
    event.listen(engine, "checkout", taken)
    return engine


def _autocommit(conn: Any, statement: str) -> Any:
    before = conn.autocommit
    conn.autocommit = True
    cursor = conn.execute(statement)
    conn.autocommit = before
    return cursor
