"""A limit for one block leaves the session's own limit in force."""

from __future__ import annotations

import psycopg
import pytest

from tocsin.store.schema.lock_timeouts import lock_timeout
from tocsin.store.shards import connect


def test_previous_limit_applies_again_also_after_an_error(database_url: str) -> None:
    with connect(database_url, session={"lock_timeout": "1s"}) as conn:
        with lock_timeout(conn, "0"):
            assert conn.execute("SHOW lock_timeout").fetchone() == ("0",)
        with pytest.raises(psycopg.errors.DivisionByZero), lock_timeout(conn, "3s"):
            conn.execute("SELECT 1 / 0")
        assert conn.execute("SHOW lock_timeout").fetchone() == ("1s",)
