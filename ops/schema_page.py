"""Generator of docs/internals/schema.sql: the tables, indexes and triggers of a migrated database, with explanations.

Those of tables and columns are the comments in `store/schema/tables.py`. Those of an index are the statements and
functions whose comment or docstring names it.
"""

from __future__ import annotations

import ast
import re
import textwrap
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import psycopg

from tests.support.paths import ROOT
from tests.support.postgres import StockPostgres
from tocsin.store.schema import migrate, tables

_HEAD = """\
-- Schema of one shard, revision {revision}. Generated from a migrated database by `make docs`; for reading only.
--
-- `partition_id` is one of the 1,024 partitions of jobs, and `namespace` is the team. A run is identified by
-- `partition_id`, `job_id` and `scheduled_at`. Names that end in `_us` are microseconds. Tables with PARTITION BY have
-- a part for each UTC day. There are no foreign keys. The functions are in `store/schema/functions`.
"""
_COLUMNS = """
SELECT attname, replace(format_type(atttypid, atttypmod), 'timestamp with time zone', 'timestamptz')
       || CASE WHEN attnotnull THEN ' NOT NULL' ELSE '' END || coalesce(' DEFAULT ' || pg_get_expr(adbin, adrelid), '')
FROM pg_attribute LEFT JOIN pg_attrdef ON adrelid = attrelid AND adnum = attnum
WHERE attrelid = %s::regclass AND attnum > 0 AND NOT attisdropped ORDER BY attnum
"""
_KEY = """
SELECT pg_get_constraintdef(oid), coalesce(' PARTITION BY ' || pg_get_partkeydef(conrelid), '')
FROM pg_constraint WHERE conrelid = %s::regclass AND contype = 'p'
"""
_INDEXES = """
SELECT indexrelid::regclass::text, pg_get_indexdef(indexrelid, 0, true) FROM pg_index
WHERE indrelid = %s::regclass AND NOT indisprimary ORDER BY indexrelid::regclass::text COLLATE "C"
"""
_TRIGGERS = "SELECT pg_get_triggerdef(oid, true) FROM pg_trigger WHERE tgrelid = %s::regclass ORDER BY tgname"
_VIEW = """\
CREATE VIEW live_runs AS
SELECT <the columns of old_live_runs> FROM runs WHERE scheduled_at >= live_horizon() AND finished_at IS NULL
UNION ALL SELECT * FROM old_live_runs WHERE scheduled_at < live_horizon();"""
_CHECKS = """
SELECT 'ALTER TABLE ' || conrelid::regclass || ' ADD CONSTRAINT ' || conname || ' ' || pg_get_constraintdef(oid, true)
FROM pg_constraint WHERE conrelid = %s::regclass AND contype = 'c' ORDER BY conname
"""


def _comment(lines: list[str], node: ast.stmt | ast.expr) -> str:
    """Return the comment lines above a node, and the comment at its end."""
    above: list[str] = []
    while (line := lines[node.lineno - len(above) - 2].strip()).startswith("#"):
        above.insert(0, line.removeprefix("# "))
    return " ".join([*above, lines[(node.end_lineno or 0) - 1].partition("  # ")[2]]).strip()


def table_comments() -> dict[tuple[str, str], str]:
    """Return the comments in `tables.py` by table, and by the first column or the index that a line defines."""
    source = Path(tables.__file__).read_text()
    comments = {}
    for call in ast.walk(ast.parse(source)):
        if isinstance(call, ast.Call) and ast.unparse(call.func) == "Table":
            for item in call.args[2:]:
                code = ast.unparse(item)
                name = re.search(r"(?:Column\(|Index\(|_texts\(| in \()'(\w+)'", code)
                key = name[1] if name else "PRIMARY KEY" if "PrimaryKey" in code else "partition_id"
                comments[ast.literal_eval(call.args[0]), key] = _comment(source.splitlines(), item)
    return comments


def index_users() -> dict[str, list[str]]:
    """Return the places in the source that name each index."""
    names = {str(index.name) for table in tables.metadata.tables.values() for index in table.indexes}
    users = defaultdict(list)
    for package in (ROOT / "platform/tocsin", ROOT / "beatshard/beatshard", ROOT / "api/tocsin_api"):
        for path in sorted(package.rglob("*.py")):
            if path.name == "tables.py" or "migrations" in path.parts:
                continue
            source, module = path.read_text(), str(path.relative_to(package))
            lines = source.splitlines()
            places: dict[str, list[str]] = defaultdict(list)
            for node in ast.parse(source).body:
                text = " ".join([_comment(lines, node), *lines[node.lineno - 1 : node.end_lineno]])
                subject = getattr(node, "name", None) or re.match(r"\w*", lines[node.lineno - 1])[0]  # type: ignore[index]
                for name in names.intersection(re.findall(r"\w+", text)):
                    places[name] += [subject] if subject else []
            for name, subjects in places.items():
                users[name].append(f"{module} ({', '.join(subjects)})" if subjects else module)
    return users


def _wrapped(text: str, indent: str = "") -> list[str]:
    return textwrap.wrap(text, 118, initial_indent=f"{indent}-- ", subsequent_indent=f"{indent}-- ")


def _lines(conn: psycopg.Connection[Any]) -> Iterator[str]:
    comments, users = table_comments(), index_users()
    for name, table in tables.metadata.tables.items():
        ((key, partitioning),) = conn.execute(_KEY, [name]).fetchall()
        yield from ("", *_wrapped(f"{table.comment}."), f"CREATE TABLE {name} (")
        for column, definition in (*conn.execute(_COLUMNS, [name]).fetchall(), ("PRIMARY KEY", None)):
            line, comment = (
                f"    {column} {definition}," if definition else f"    {key}",
                comments.get((name, column)),
            )
            if comment and len(line) + len(comment) < 113:
                yield f"{line}  -- {comment}"
            else:
                yield from (*_wrapped(comment or "", "    "), line)
        yield f"){partitioning};"
        for index, definition in conn.execute(_INDEXES, [name]).fetchall():
            used_by = f"For {'; '.join(users[index])}." if users[index] else ""
            yield from _wrapped(f"{comments.get((name, index), '')} {used_by}".strip())
            yield re.sub(r"::text\b(?!\[)| ONLY| USING btree", "", " ".join(definition.split())) + ";"
        for (definition,) in (*conn.execute(_CHECKS, [name]), *conn.execute(_TRIGGERS, [name])):
            yield re.sub(r"::text\b(?!\[)", "", " ".join(definition.split())) + ";"
    yield from ("", *_wrapped("Runs that have not ended; see `store/schema/live_runs.py`."), _VIEW)


def render(conn: psycopg.Connection[Any]) -> str:
    """Return the file."""
    return _HEAD.format(revision=migrate.head()) + "".join(f"{line}\n" for line in _lines(conn))


if __name__ == "__main__":
    with StockPostgres() as server:
        migrate.upgrade(server.url)
        with psycopg.connect(server.libpq_url) as connection:
            print(render(connection), end="")
