"""Connections to a shard, directly or through PgBouncer in transaction mode.

Nothing is sent as the startup parameter `options`, which PgBouncer refuses. The time zone is set after connecting;
PgBouncer preserves it. Other session settings would stay on the server connection that the pooler happened to
assign: behind a pooler they are set per transaction instead, so statements that need them run inside `transaction`
or `session_settings`. A pooler is detected by the backend's process ID, which differs from the one reported at
connection time. Proxies that keep sessions look the same, so they count as direct only where the operator names them
in TOCSIN_DIRECT_URL (`connect_direct`).

A host that no longer responds is detected after 10 s without an acknowledgement of sent data, or 25 s of silence.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from functools import cache
from typing import TYPE_CHECKING, Any

import psycopg
from psycopg.conninfo import conninfo_to_dict
from psycopg.rows import namedtuple_row

from tocsin.config.shard_map import libpq_url

if TYPE_CHECKING:
    from sqlalchemy import URL, Engine

    from tocsin.config.shard_map import Shard

TCP: Mapping[str, Any] = {
    "connect_timeout": 5,  # seconds
    "keepalives_idle": 10,
    "keepalives_interval": 5,
    "keepalives_count": 3,
    "tcp_user_timeout": 10_000,  # milliseconds
}
UTC_SQL = "SET TimeZone = 'UTC'"
DIRECT_URL_FIX = (
    "set TOCSIN_DIRECT_URL to addresses without a pooler, in the format of TOCSIN_DATABASE_URL; "
    "for a pooler in session mode, set both to the same value"
)
_NEW = "tocsin_new"  # key in a pooled connection's info, until its first use


ABSENT = re.compile(r'database "(.+?)" does not exist')
_NO_TABLE = re.compile(r'relation ".+" does not exist')
_WRONG_USER = re.compile(r'authentication failed|role ".+" does not exist|no password supplied')


# With a generic plan PostgreSQL 18 skips rows of a partitioned table that another transaction changes concurrently. A
# lease would not be renewed, and its run would hang until the lease expires. So statements get custom plans.
CUSTOM_PLANS = {"plan_cache_mode": "force_custom_plan"}
# Before PostgreSQL 18, `enable_seqscan = off` and its like add 10^10 to the cost of a plan that cannot avoid such a
# step. That exceeds every threshold of JIT, which then spends 300 ms on compiling a statement that runs for 1 ms.
NO_JIT = {"jit": "off"}
# Executions after which a statement is prepared: parsing the hot ones takes longer than planning or executing them.
PREPARE_AFTER = 3
DEFAULT_SESSION: Mapping[str, str] = {"idle_in_transaction_session_timeout": "60s", **CUSTOM_PLANS}


class Connection(psycopg.Connection[Any]):
    """Connection with the settings to apply at the beginning of each transaction (none when it is direct)."""

    local: str = ""
    pooled: bool = False  # whether the connection goes through a pooler


def remedy(reason: str) -> str:
    """Return how to fix an unusable database, according to the server's error message."""
    if absent := ABSENT.search(reason):
        return (
            f'create the database on that server: CREATE DATABASE "{absent[1]}"; then run `tocsin db upgrade`'
        )
    if _WRONG_USER.search(reason):
        return "correct the user and the password in TOCSIN_DATABASE_URL"
    if "permission denied for" in reason:
        return (
            "grant the user of TOCSIN_DATABASE_URL its rights; `tocsin help production` shows the statements"
        )
    if _NO_TABLE.search(reason):
        return "run `tocsin db upgrade`"
    return "check TOCSIN_DATABASE_URL and that the server runs"


def sqlalchemy_url(url: str) -> URL:
    """Return the address for SQLAlchemy, which cannot parse `a:5432,b:5432` or an encoded socket directory."""
    from sqlalchemy import URL

    options = {name: str(value) for name, value in conninfo_to_dict(libpq_url(url)).items()}
    user, password, database = (options.pop(name, None) for name in ("user", "password", "dbname"))
    return URL.create(
        "postgresql+psycopg", username=user, password=password, database=database, query=options
    )


def settings_sql(session: Mapping[str, str], *, local: bool) -> str:
    """Return the statements that set these parameters, for the session or the current transaction."""
    command = "SET LOCAL" if local else "SET"
    return "; ".join(f"{command} {name} = '{value}'" for name, value in session.items())


def connect(url: str, *, autocommit: bool = True, session: Mapping[str, str] = DEFAULT_SESSION) -> Connection:
    """Open a dedicated connection for the hot statements; the caller closes it. Raises psycopg.Error."""
    conn = Connection.connect(
        libpq_url(url), autocommit=True, prepare_threshold=None, application_name="tocsin", **TCP
    )
    try:
        conn.execute(UTC_SQL)
        conn.pooled = is_pooled(conn)
        _apply_settings(conn, session)
        conn.autocommit = autocommit
    except BaseException:
        conn.close()
        raise
    return conn


def connect_direct(shard: Shard, *, session: Mapping[str, str] = DEFAULT_SESSION) -> Connection:
    """Open a connection for work that needs a session; `pooled` is set if it has none. Raises psycopg.Error."""
    conn = connect(shard.direct, session=session)
    try:
        if conn.pooled and shard.direct_url and keeps_session(conn, shard.direct_url):
            conn.pooled = False
            _apply_settings(conn, session)
    except BaseException:
        conn.close()
        raise
    return conn


def _apply_settings(conn: Connection, session: Mapping[str, str]) -> None:
    statements = settings_sql({**NO_JIT, **session}, local=conn.pooled)
    conn.local = statements if conn.pooled else ""
    if not conn.pooled:
        conn.prepare_threshold = PREPARE_AFTER
        conn.execute(statements.encode())


class KeptConnections:
    """Connections of one thread: one for each shard, opened on first use and again after an error."""

    def __init__(self, session: Mapping[str, str]) -> None:
        self._session = session
        self._connections: dict[Shard, Connection] = {}

    def to(self, shard: Shard) -> Connection:
        """Return the connection to a shard. Raises psycopg.Error."""
        conn = self._connections.get(shard)
        if conn is None or conn.closed:
            conn = self._connections[shard] = connect(shard.url, session=self._session)
        return conn

    @contextmanager
    def use(self, shard: Shard) -> Iterator[Connection]:
        """Lend the connection to a shard; a psycopg.Error closes it."""
        conn = self.to(shard)
        try:
            yield conn
        except psycopg.Error:
            conn.close()
            raise

    def close(self) -> None:
        """Close all connections."""
        while self._connections:
            self._connections.popitem()[1].close()


def is_pooled(conn: psycopg.Connection[Any]) -> bool:
    """Return whether another server process responds than the one that accepted the connection."""
    return _backend_pid(conn) != conn.info.backend_pid


def keeps_session(conn: psycopg.Connection[Any], url: str) -> bool:
    """Return whether this autocommit connection keeps its server process while another client of `url` needs one.

    Weakness: a busy pooler in transaction mode can pass by chance.
    """
    own_pid = _backend_pid(conn)
    with psycopg.connect(libpq_url(url), prepare_threshold=None, **TCP) as other:
        return _backend_pid(other) != own_pid and _backend_pid(conn) == own_pid


def _backend_pid(conn: psycopg.Connection[Any]) -> int:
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


@cache
def engine_for(url: str) -> Engine:
    """Return the pooled engine of a database, one per process and address.

    It uses no server-side prepared statements, so that it also works with PgBouncer's transaction mode.
    """
    # Loaded here: it takes half a second of CPU, and nodes and workers do not need it.
    from sqlalchemy import create_engine, event
    from sqlalchemy.exc import InvalidatePoolError

    def connected(conn: Any, record: Any) -> None:
        _autocommit(conn, UTC_SQL)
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

    engine = create_engine(
        sqlalchemy_url(url),
        pool_size=10,
        max_overflow=10,
        pool_timeout=5,
        connect_args={"prepare_threshold": None, "application_name": "tocsin", **TCP},
    )
    event.listen(engine, "connect", connected)
    event.listen(engine, "checkout", taken)
    return engine


def _autocommit(conn: Any, statement: str) -> Any:
    before, conn.autocommit = conn.autocommit, True
    cursor = conn.execute(statement)
    conn.autocommit = before
    return cursor
