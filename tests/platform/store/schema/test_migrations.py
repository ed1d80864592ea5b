"""Every migration keeps the previous release working: it only adds, and locks no big table while it runs.

Each runs separately on a real database, and the catalog is compared before and after. A table whose storage has
changed was rewritten, under a lock that blocks all access.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, NamedTuple

import pytest
from alembic import command
from alembic.script import ScriptDirectory
from sqlalchemy import Connection, event, text

from tocsin.model.secret_reference import fill_secrets
from tocsin.store.schema import migrate
from tocsin.store.shards import engine_for
from tocsin.store.shards.transactions import driver

pytestmark = pytest.mark.gate

# Removals that are allowed because the previous release no longer needs them: "0012: jobs.old is gone".
CONTRACTED = {
    "0069: function suspension_from_previous_release() is gone or returns something else",
    *(f"0073: next_times.{name} is gone" for name in ("scheduled_at", "spec_id", "next_at")),
    # No release has had these.
    "0058: function record_skipped_run() is gone or returns something else",
    *(
        f"0059: skipped_runs.{name} is gone"
        for name in ("partition_id", "job_id", "scheduled_at", "skipped_at")
    ),
}

# Constraints that the rows of the previous release satisfy, which `tests/e2e/test_upgrade.py` shows.
SATISFIED = {f"0055: runs refuses rows by runs_{name}" for name in ("status", "lease", "suspension")}

_OWN = "c.relnamespace = 'public'::regnamespace AND c.relname <> 'alembic_version'"
COLUMNS = f"""
SELECT c.relname, a.attname, format_type(a.atttypid, a.atttypmod), a.attnotnull AND a.attidentity = '',
       pg_get_expr(d.adbin, d.adrelid) IS NOT NULL
FROM pg_class c JOIN pg_attribute a ON a.attrelid = c.oid AND a.attnum > 0 AND NOT a.attisdropped
LEFT JOIN pg_attrdef d ON d.adrelid = c.oid AND d.adnum = a.attnum
WHERE {_OWN} AND c.relkind IN ('r', 'p') AND NOT c.relispartition
"""
STORAGE = f"SELECT c.relname, c.relfilenode FROM pg_class c WHERE {_OWN} AND c.relkind = 'r'"
RULES = f"""
SELECT o.conname, c.relname FROM pg_constraint o JOIN pg_class c ON c.oid = o.conrelid
WHERE {_OWN} AND NOT c.relispartition AND o.contype IN ('c', 'f', 'u', 'x')
"""
INDEXES = f"""
SELECT i.indexrelid::regclass::text, c.relname, i.indisunique FROM pg_index i JOIN pg_class c ON c.oid = i.indrelid
WHERE {_OWN} AND NOT c.relispartition
"""
FUNCTIONS = """
SELECT p.oid::regprocedure::text, p.prorettype::regtype::text FROM pg_proc p WHERE p.pronamespace = 'public'::regnamespace
"""


class Column(NamedTuple):
    """Column properties that affect writers."""

    kind: str
    full: bool  # NOT NULL
    given: bool  # has a default


@dataclass(slots=True)
class Schema:
    """Parts of the schema that the previous release relies on."""

    columns: dict[tuple[str, str], Column]
    storage: dict[str, int]
    rules: dict[str, str]  # name → table
    indexes: dict[str, tuple[str, bool]]  # name → table, unique
    functions: set[tuple[str, str]]
    tables: set[str] = field(init=False)

    def __post_init__(self) -> None:
        self.tables = {table for table, _ in self.columns}

    @classmethod
    def read(cls, connection: Connection) -> Schema:
        def rows(statement: str) -> list[Any]:
            return list(connection.execute(text(statement)))

        return cls(
            columns={(table, name): Column(*column) for table, name, *column in rows(COLUMNS)},
            storage=dict(map(tuple, rows(STORAGE))),
            rules=dict(map(tuple, rows(RULES))),
            indexes={name: (table, unique) for name, table, unique in rows(INDEXES)},
            functions=set(map(tuple, rows(FUNCTIONS))),
        )


def breaks(old: Schema, new: Schema, statements: str) -> list[str]:
    """List the changes that would break or block the previous release."""
    findings = [f"{table}.{name} is gone" for table, name in old.columns.keys() - new.columns.keys()]
    findings += [
        f"function {name} is gone or returns something else" for name, _ in old.functions - new.functions
    ]
    for (table, name), column in new.columns.items():
        before = old.columns.get((table, name))
        if before is not None and before.kind != column.kind:
            findings.append(f"{table}.{name} was {before.kind} and is {column.kind}")
        if before is not None and column.full and not before.full:
            findings.append(f"{table}.{name} may be NULL no more")
        if table in old.tables and column.full and not column.given and (before is None or before.given):
            findings.append(f"{table}.{name} must be given: let it be NULL, or give it a default")
    for name in new.rules.keys() - old.rules.keys():
        if new.rules[name] in old.tables:
            findings.append(f"{new.rules[name]} refuses rows by {name}")
    for name in new.indexes.keys() - old.indexes.keys():
        table, unique = new.indexes[name]
        if table in old.tables and unique:
            findings.append(f"{table} refuses rows by {name}")
        elif table in old.tables and not _is_built_beside_writes(name, statements):
            findings.append(f"{table} takes no writes while {name} is built: CREATE INDEX CONCURRENTLY")
    findings += [
        f"{table} is rewritten under a lock"
        for table, place in old.storage.items()
        if new.storage.get(table, place) != place
    ]
    return findings


def _is_built_beside_writes(name: str, statements: str) -> bool:
    """Return whether the index build allows writes. A partitioned table builds each day's index concurrently."""
    if f"CREATE INDEX IF NOT EXISTS {name} ON ONLY" in statements:
        return re.search(rf"CREATE INDEX (?!CONCURRENTLY|IF NOT EXISTS {name} ON ONLY)", statements) is None
    return f"CONCURRENTLY {name}" in statements


def found_by(connection: Connection, change: Callable[[], object]) -> list[str]:
    """Apply `change` and list its incompatibilities with the previous release."""
    statements: list[str] = []

    def hear(_conn: Any, _cursor: Any, statement: str, *_: Any) -> None:
        statements.append(statement)

    old = Schema.read(connection)
    connection.commit()
    event.listen(connection, "before_cursor_execute", hear)
    change()
    event.remove(connection, "before_cursor_execute", hear)
    findings = breaks(old, Schema.read(connection), " ".join(" ".join(statements).split()))
    connection.commit()
    return findings


def make_a_day(connection: Connection) -> None:
    """Add a partition to every partitioned table that has none: only partitions store rows."""
    for (table,) in connection.execute(
        text(
            "SELECT relname FROM pg_class WHERE relkind = 'p' AND oid NOT IN (SELECT inhparent FROM pg_inherits)"
        )
    ).fetchall():
        bounds = "FROM ('2026-01-01 00:00+00') TO ('2026-01-02 00:00+00')"
        connection.execute(text(f"CREATE TABLE {table}_20260101 PARTITION OF {table} FOR VALUES {bounds}"))
    connection.commit()


@pytest.mark.slow
def test_every_migration_keeps_the_previous_release_working(new_database: Callable[..., str]) -> None:
    with engine_for(new_database(migrated=False)).connect() as connection:
        config = migrate.config(connection)
        steps = [step.revision for step in ScriptDirectory.from_config(config).walk_revisions()][::-1]
        command.upgrade(config, steps[0])
        findings = []
        for step in steps[1:]:
            make_a_day(connection)
            broken = found_by(connection, lambda step=step: command.upgrade(config, step))  # type: ignore[misc]
            findings += [f"{step}: {what}" for what in broken]
    assert set(findings) - CONTRACTED - SATISFIED == set()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("statement", "finding"),
    [
        ("ALTER TABLE jobs DROP COLUMN pause_reason", "jobs.pause_reason is gone"),
        ("ALTER TABLE runs RENAME COLUMN reason TO why", "runs.reason is gone"),
        ("ALTER TABLE triggers RENAME TO due", "triggers.kind is gone"),
        (
            "ALTER TABLE jobs ALTER COLUMN owner TYPE varchar(8)",
            "jobs.owner was text and is character varying(8)",
        ),
        ("ALTER TABLE runs ADD COLUMN x TEXT NOT NULL", "runs.x must be given"),
        ("ALTER TABLE jobs ALTER COLUMN version DROP DEFAULT", "jobs.version must be given"),
        ("ALTER TABLE runs ALTER COLUMN error SET NOT NULL", "runs.error may be NULL no more"),
        ("ALTER TABLE jobs ADD CHECK (length(name) < 9)", "jobs refuses rows by jobs_name_check"),
        ("CREATE UNIQUE INDEX one ON jobs (owner)", "jobs refuses rows by one"),
        ("CREATE INDEX slow ON jobs (owner)", "jobs takes no writes while slow is built"),
        ("ALTER TABLE runs ADD COLUMN x uuid DEFAULT gen_random_uuid()", "is rewritten under a lock"),
        ("DROP FUNCTION jitter_of", "function jitter_of"),
    ],
)
def test_migration_that_breaks_it_is_refused(database_url: str, statement: str, finding: str) -> None:
    with engine_for(database_url).connect() as connection:
        findings = found_by(connection, lambda: connection.execute(text(statement)))
    assert [what for what in findings if finding in what] != []


def test_migration_that_only_adds_passes(database_url: str) -> None:
    with engine_for(database_url).connect() as connection:
        for statement in (
            "ALTER TABLE runs ADD COLUMN x TEXT, ADD COLUMN y INTEGER DEFAULT 1 NOT NULL",
            "CREATE TABLE another (x INTEGER NOT NULL PRIMARY KEY, y TEXT UNIQUE)",
        ):
            assert found_by(connection, lambda s=statement: connection.execute(text(s))) == []  # type: ignore[misc]


def test_text_that_looks_like_a_secret_stays_text(new_database: Callable[..., str]) -> None:
    """Jobs of the first release, which knew no secrets."""
    engine = engine_for(new_database(migrated=False))
    with engine.connect() as connection:
        config = migrate.config(connection)
        command.upgrade(config, "0004")
        connection.execute(
            text(
                "INSERT INTO jobs (partition_id, job_id, namespace, name, owner, definition, task_kind, tier, timeout_us,"
                " overlap, max_running, queue_limit) SELECT 1, gen_random_uuid(), 'default', 'n', 'o',"
                " jsonb_build_object('body', 'pay $' || '{secret:abc}, $$' || '{secret:d}, $' || '{x}'), 'http', 'default', 1,"
                " 'allow', 1, 1"
            )
        )
        command.upgrade(config, "0005")
        body = connection.execute(text("SELECT definition ->> 'body' FROM jobs")).scalar_one()
    engine.dispose()
    assert fill_secrets(body, {}) == "pay ${secret:abc}, $${secret:d}, ${x}"


@pytest.mark.slow
def test_every_statement_that_blocks_others_has_a_lock_timeout(new_database: Callable[..., str]) -> None:
    limits: dict[str, str] = {}

    def note_limit(conn: Connection, _cursor: Any, statement: str, *_: Any) -> None:
        ((limits[statement],),) = driver(conn).execute("SHOW lock_timeout").fetchall()

    with engine_for(new_database(migrated=False)).connect() as connection:
        config = migrate.config(connection)
        command.upgrade(config, "0001")
        make_a_day(connection)
        connection.execute(text("SET lock_timeout = '1s'"))
        connection.commit()
        event.listen(connection, "before_cursor_execute", note_limit)
        command.upgrade(config, "head")
        event.remove(connection, "before_cursor_execute", note_limit)
    assert {("CONCURRENTLY" in statement, limit) for statement, limit in limits.items()} == {
        (True, "0"),
        (False, "1s"),
    }


@pytest.mark.slow
def test_events_from_before_the_upgrade_are_kept(new_database: Callable[..., str]) -> None:
    with engine_for(new_database(migrated=False)).connect() as connection:
        command.upgrade(migrate.config(connection), "0048")
        connection.exec_driver_sql(
            "INSERT INTO jobs (partition_id, job_id, namespace, name, owner, definition, extras, task_kind, tier,"
            " timeout_us, overlap, max_running, queue_limit, updated_at)"
            " SELECT 1, gen_random_uuid(), 'billing', name, '', '{}', extras::jsonb, 'http', 'default', 1, 'allow', 1, 1, '2020-01-01'"
            """ FROM (VALUES ('watched', '{"notify": {}}'), ('other', NULL)) AS j (name, extras);"""
            "INSERT INTO dead_runs SELECT 1, job_id, at, at FROM jobs, unnest('{2026-01-01, 2026-01-02}'::timestamptz[]) at"
        )
        connection.commit()
        command.upgrade(migrate.config(connection), "head")
        kept = "SELECT name, source, scheduled_at::date::text FROM job_events JOIN jobs USING (job_id)"
        assert connection.exec_driver_sql(kept).all() == [("watched", "failure", "2026-01-02")]
