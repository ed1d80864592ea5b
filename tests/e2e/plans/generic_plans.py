"""Plans of the statements that the workload does not execute, made without their arguments."""

from __future__ import annotations

import re
from datetime import datetime
from typing import Any
from uuid import uuid4

from psycopg import Connection

from tests.support.query_plans import generic, nodes
from tocsin.store.shards.async_connections import SESSION_SQL
from tocsin.store.shards.day_ranges import Days

# Their rows do not grow with the number of jobs and runs.
SMALL_TABLES = {
    "celery_apps",
    "celery_beats",
    "nodes",
    "notices",
    "partition_claims",
    "partitions",
    "pg_authid",
    "pg_database",
    "releases",
    "secrets",
    "shard_identity",
    "shard_moves",
    "tokens",
    "workers",
}
# A partial index has only the rows that its statements need, so any scan of it is allowed.
_FIRST_COLUMNS = "SELECT indexrelid::regclass::text, pg_get_indexdef(indexrelid, 1, true) FROM pg_index WHERE indpred IS NULL"


class Planner:
    """Planner with the session of a worker. It reports the large tables that a statement would read completely."""

    def __init__(self, conn: Connection[Any], today: datetime) -> None:
        self._conn = conn
        self._days = Days.of([today])
        self._first_columns = dict(conn.execute(_FIRST_COLUMNS).fetchall())
        conn.execute(SESSION_SQL.encode())
        # Pruning would remove every day from a plan whose arguments are null.
        conn.execute("SET plan_cache_mode = force_generic_plan; SET enable_partition_pruning = off")

    def whole_tables(self, statement: str) -> set[str]:
        steps = [step for step in nodes(self._plan(statement)) if "Relation Name" in step]
        return {step["Relation Name"] for step in steps if self._reads_everything(step)} - SMALL_TABLES

    def _plan(self, statement: str) -> dict[str, Any]:
        text = re.sub(r"(?<![:\w]):([a-z]\w+)", r"%(\1)s", self._days.bind(statement)).replace("%b", "%s")
        text = re.sub(r"(\(\) [-+] \$\d+)(?![\d:]| \*)", r"\1::interval", generic(text)).replace("%%", "%")
        arguments = ", ".join("NULL" for _ in set(re.findall(r"\$\d+", text)))
        name = f"checked_{uuid4().hex}"
        self._conn.execute(f"PREPARE {name} AS {text}".encode(), prepare=False)
        explain = f"EXPLAIN (FORMAT JSON) EXECUTE {name} {arguments and f'({arguments})'}"
        return self._conn.execute(explain.encode(), prepare=False).fetchall()[0][0][0]["Plan"]

    def _reads_everything(self, step: dict[str, Any]) -> bool:
        first_column = self._first_columns.get(step.get("Index Name"))
        if first_column:
            return not re.search(rf"\b{re.escape(first_column)}\b", step.get("Index Cond", ""))
        return step["Node Type"] == "Seq Scan"
