"""Limits on waiting for a lock that apply to one block of statements."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from psycopg import Connection

from tocsin.store.shards.connections import is_direct

_SET = "SELECT set_config('lock_timeout', %s, %s)"


@contextmanager
def lock_timeout(connection: Connection[Any], limit: str) -> Iterator[None]:
    """Limit how long the statements of this block wait for a lock. Needs autocommit mode.

    The session's previous limit applies again afterwards. RESET would choose the server's, which is usually none.
    """
    if not is_direct(connection):
        with connection.transaction():
            connection.execute(_SET, (limit, True))
            yield
        return
    ((previous,),) = connection.execute("SHOW lock_timeout").fetchall()
    connection.execute(_SET, (limit, False))
    try:
        yield
    finally:
        if not connection.closed:
            connection.execute(_SET, (previous, False))
