"""Settings of a connection: those that all statements require, and those that tune one kind of work.

An administrator may have changed a required setting for the server, the database or the role. A new connection reads
which ones differ. A direct connection sets everything once. Behind a pooler in transaction mode that would change a
session of another client, so they are made in each transaction, except those that PgBouncer tracks.
"""

from __future__ import annotations

import os
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from itertools import compress
from typing import Any

from psycopg.conninfo import conninfo_to_dict, make_conninfo

from tocsin.config.shard_map import libpq_url
from tocsin.store.shards import capacity

TCP: Mapping[str, Any] = {
    "connect_timeout": 5,  # seconds
    "keepalives_idle": 10,
    "keepalives_interval": 5,
    "keepalives_count": 3,
    "tcp_user_timeout": 10_000,  # milliseconds
}
_TRACKED = {"TimeZone": "UTC", "DateStyle": "ISO, MDY", "standard_conforming_strings": "on"}
# A direct connection always sets these, since a reload of the server's configuration also changes open sessions.
_PINNED = {
    "default_transaction_isolation": "read committed",  # first: a transaction must set it before any query
    **_TRACKED,
    "IntervalStyle": "postgres",
}
_REQUIRED = {
    **_PINNED,
    "array_nulls": "on",
    "extra_float_digits": "1",
    "enable_partition_pruning": "on",
    "quote_all_identifiers": "off",
    "idle_session_timeout": "0",
    "transaction_timeout": "0",
}
# Milliseconds. A longer limit stays, and so does none.
_SHORTEST = {
    "statement_timeout": "60000",
    "lock_timeout": "10000",
    "idle_in_transaction_session_timeout": "60000",
}
# The view pg_settings would take a new session several milliseconds. Older servers lack some settings.
_DIFFERENCES = ", ".join(
    [
        *(f"current_setting('{name}', true) <> '{value}'" for name, value in _REQUIRED.items()),
        *(
            f"nullif(current_setting('{name}'), '0')::interval < '{value} ms'"
            for name, value in _SHORTEST.items()
        ),
    ]
)
# Several times faster than the default, pglz. A server may be built without it.
_PREFER_LZ4 = (
    "DO 'BEGIN SET default_toast_compression = lz4; EXCEPTION WHEN invalid_parameter_value THEN NULL; END'"
)
_SEARCH_PATH = re.compile(r"(?:^| +)(?:-c ?|--)search_path=([a-z_][a-z0-9_]*)(?= |$)")
# Statements that begin or end a transaction, need no settings, or must not be in a transaction.
_WITHOUT_TRANSACTION = re.compile(r"(BEGIN|COMMIT|ROLLBACK|SHOW|LISTEN)\b|ALTER TABLE .* CONCURRENTLY$")


def settings_sql(session: Mapping[str, str], *, local: bool) -> str:
    """Return the statements that set these parameters, for the session or the current transaction."""
    command = "SET LOCAL" if local else "SET"
    return "; ".join(f"{command} {name} = '{value}'" for name, value in session.items())


def parse_url(url: str, application_name: str) -> tuple[str, str | None]:
    """Return libpq's parameters, and the schema of a `search_path` in `options`, which PgBouncer would refuse."""
    parameters = conninfo_to_dict(libpq_url(url))
    options = str(parameters.pop("options", ""))
    schemas = _SEARCH_PATH.findall(options)
    own: dict[str, Any] = {"application_name": application_name, "client_encoding": "UTF8"}
    own["options"] = _SEARCH_PATH.sub("", options).strip() or None
    return make_conninfo("", **{**unset_in(url, TCP), **parameters, **own}), schemas[-1] if schemas else None


def unset_in(url: str, defaults: Mapping[str, Any]) -> dict[str, Any]:
    """Return those of libpq's parameters that the user has set neither in the URL nor in the environment."""
    chosen = set(conninfo_to_dict(libpq_url(url)))
    if os.environ.get("PGCONNECT_TIMEOUT"):
        chosen.add("connect_timeout")
    return {name: value for name, value in defaults.items() if name not in chosen}


def inspection_sql(url: str) -> bytes:
    """Return the first statement of a connection, for `Session.inspected`."""
    free_connections = f"({capacity.FREE})" if capacity.needs_count(url) else "NULL"
    return f"SELECT pg_backend_pid(), {free_connections}, {_DIFFERENCES}".encode()


def needs_transaction(statement: object) -> bool:
    """Return whether a single statement behind a pooler gets a transaction for its required settings."""
    return not _WITHOUT_TRANSACTION.match(
        statement.decode() if isinstance(statement, bytes) else str(statement)
    )


@dataclass(slots=True)
class Session:
    """Settings of one connection."""

    is_pooled: bool
    required: Mapping[str, str]  # those that differ from the server's defaults
    tuning: Mapping[str, str] = field(default_factory=dict)
    _made: Mapping[str, str] = field(default_factory=dict)  # for the whole session

    @classmethod
    def inspected(cls, url: str, row: Sequence[Any], reported_pid: int, schema: str | None) -> Session:
        """Return the session for the row of `inspection_sql`. Behind a pooler the process is not the reported one."""
        pid, free_connections, *differences = row
        if pid == reported_pid and free_connections is not None:  # a pooler has its own limit
            capacity.note_free(url, free_connections)
        required = dict(compress((_REQUIRED | _SHORTEST).items(), differences))
        return cls(pid != reported_pid, required | ({"search_path": schema} if schema else {}))

    def change(self, tuning: Mapping[str, str]) -> bytes:
        """Replace the tuning, and return the statements that the session needs for it; empty if none."""
        self.tuning, made = tuning, self._made
        self._made = {
            name: value
            for name, value in {**({} if self.is_pooled else _PINNED), **self.required, **tuning}.items()
            if not self.is_pooled or name in _TRACKED
        }
        changed = {name: value for name, value in self._made.items() if made.get(name) != value}
        statements = [
            *(f"RESET {name}" for name in made if name not in self._made),
            settings_sql(changed, local=False),
            "" if made or self.is_pooled else _PREFER_LZ4,
        ]
        return "; ".join(filter(None, statements)).encode()

    def required_sql(self) -> str:
        """Return the statements with which each transaction must begin; empty if none."""
        names = self.required.keys() - {*_TRACKED, "idle_session_timeout"} if self.is_pooled else set()
        settings = {
            name.removeprefix("default_"): value for name, value in self.required.items() if name in names
        }
        return settings_sql(settings, local=True)

    def tuning_sql(self) -> str:
        """Return the statements that tune a transaction; empty if the session has the tuning."""
        return settings_sql(self.tuning, local=True) if self.is_pooled else ""
