"""Clock that a test sets, for a database and for this process. The product's statements stay unchanged."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from datetime import datetime, timedelta, tzinfo

import psycopg
import pytest

from tests.support.databases import libpq
from tocsin import clock

# A sequence, because it is not transactional and each reading is a microsecond later than the one before.
_INSTALL = """
CREATE SCHEMA driven;
CREATE SEQUENCE driven.micros;
CREATE FUNCTION driven.clock_timestamp() RETURNS timestamptz LANGUAGE sql VOLATILE
    AS $$ SELECT 'epoch'::timestamptz + nextval('driven.micros') * interval '1 microsecond' $$;
CREATE FUNCTION driven.statement_timestamp() RETURNS timestamptz LANGUAGE sql STABLE
    AS $$ SELECT driven.clock_timestamp() $$;
CREATE FUNCTION driven.now() RETURNS timestamptz LANGUAGE sql STABLE AS $$ SELECT driven.clock_timestamp() $$;
DO $$ DECLARE c record; BEGIN
    EXECUTE format('ALTER DATABASE %I SET search_path = public, driven, pg_catalog', current_database());
    FOR c IN SELECT table_name, column_name FROM information_schema.columns
             WHERE table_schema = 'public' AND column_default = 'clock_timestamp()' LOOP
        EXECUTE format('ALTER TABLE %I ALTER %I SET DEFAULT driven.clock_timestamp()', c.table_name, c.column_name);
    END LOOP;
END $$
"""


class DrivenClock:
    """Time of the database's functions and of `tocsin.clock.now()`. `current_date` and `monotonic` stay real."""

    def __init__(self, conn: psycopg.Connection, start: datetime) -> None:
        self._conn = conn
        self.set(start)

    def set(self, now: datetime) -> None:
        """Set the time."""
        self.now = now
        self._conn.execute("SELECT setval('driven.micros', %s)", (clock.to_micros(now),))

    def advance(self, span: timedelta) -> None:
        """Move the time forward."""
        self.set(self.now + span)


@contextmanager
def driven_clock(url: str, start: datetime) -> Iterator[DrivenClock]:
    """Drive the clock of a migrated database for the connections that are opened from now on."""
    with psycopg.connect(libpq(url), autocommit=True) as conn, pytest.MonkeyPatch.context() as patch:
        conn.execute(_INSTALL)
        driven = DrivenClock(conn, start)

        class Driven:
            @staticmethod
            def now(zone: tzinfo) -> datetime:
                return driven.now.astimezone(zone)

        patch.setattr(clock, "datetime", Driven)
        yield driven
