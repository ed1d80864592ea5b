"""Keys and hot statements stay within their partitions, so that partitions can be distributed among shards.

Read from a real database: every unique key of a distributed table leads with partition_id; in the plan of every
hot statement each scan of a distributed table is bound by its partition_id, to values or to another table's.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any

import psycopg
import pytest

from tests.support.query_plans import generic
from tocsin.ids import PARTITIONS
from tocsin.store.attempts import sql as attempts_sql
from tocsin.store.cluster import workers
from tocsin.store.run_sql import overlap_queue
from tocsin.store.runs import sql as runs_sql
from tocsin.store.shards import connect, partition_locations, wakeups
from tocsin.store.shards.day_ranges import Days
from tocsin.store.transitions import attempts, cancellation, creation, details, queueing, repeats
from tocsin.store.triggers import partitions, plans
from tocsin.store.triggers import sql as triggers_sql

DISTRIBUTED = {
    "jobs", "triggers", "runs", "attempts", "run_outputs", "gaps", "partitions", "idempotency_keys", "shard_moves",
    "run_logs", "dead_runs", "secrets", "secret_uses", "workflow_events", "workflow_inbox",
    "workflow_jobs", "workflows", "workflow_links", "audit_events", "gate_queue", "permits", "checks", "breaches", "level_days",
    "old_live_runs", "job_events", "last_outcomes", "old_failures", "delayed_tasks", "delayed_revocations",
    "notices", "notice_jobs", "notice_cursors", "takeovers", "backfills", "upstream_uses", "upstream_waits",
}  # fmt: skip
REFERENCE = {"specs"}  # the same rows everywhere, read with every partition
# These are not distributed by partition. The coordinator's claims are one small table that is read whole.
LOCAL = {
    "overflow",
    "maintenance_windows",
    "nodes",
    "partition_claims",
    "workers",
    "celery_apps",
    "celery_beats",
    "releases",
    "shard_identity",
    "alembic_version",
    "dead_messages",
    "delayed_stamp_revocations",
    "tokens",
}
CONDITIONS = {"Index Cond", "Recheck Cond", "TID Cond", "Filter", "Join Filter", "Hash Cond", "Merge Cond"}

TRANSITIONS = (attempts, cancellation, creation, details, queueing, repeats)
HOT = {
    f"{module.__name__.removeprefix('tocsin.store.')}.{name}": Days.between(None, None).bind(text)
    for module in (
        *TRANSITIONS,
        triggers_sql,
        attempts_sql,
        overlap_queue,
        runs_sql,
        wakeups,
        workers,
        partitions,
    )
    for name, text in vars(module).items()
    if name.isupper()
    and not name.startswith("_")
    and isinstance(text, str)
    and ":part" not in text  # statements of SQLAlchemy are not hot
    and "%(first)s" not in text  # nor those of moves
    and re.match(r"\s*(SELECT|INSERT|UPDATE|DELETE|WITH)\b", text)
}
HOT["partition_locations.AWAY"] = partition_locations.AWAY
HOT["partition_locations.OPEN"] = partition_locations.OPEN
WITHOUT_PARTITIONS = {
    "shards.wakeups.NOTIFY",
    "cluster.workers.REGISTER",
    "cluster.workers.UNREGISTER",
    "triggers.sql.NOTIFY_CANCEL",
    "triggers.sql.OLDEST_OPEN",
}


@pytest.fixture
def db(database_url: str) -> Iterator[psycopg.Connection[Any]]:
    # Without pruning, because a plan that is executed with NULLs would lose the scans of all days.
    session = {
        "enable_seqscan": "off",
        "plan_cache_mode": "force_generic_plan",
        "enable_partition_pruning": "off",
    }
    with connect(database_url, session=session) as conn:
        yield conn


def test_every_table_is_distributed_or_known_not_to_be(db: psycopg.Connection[Any]) -> None:
    rows = db.execute(
        "SELECT relname FROM pg_class WHERE relnamespace = 'public'::regnamespace"
        " AND relkind IN ('r', 'p') AND NOT relispartition"
    )
    assert {name for (name,) in rows} == DISTRIBUTED | REFERENCE | LOCAL


def test_every_unique_key_of_a_distributed_table_leads_with_the_partition(
    db: psycopg.Connection[Any],
) -> None:
    rows = db.execute(
        "SELECT c.relname, i.indexrelid::regclass::text, a.attname FROM pg_index i"
        " JOIN pg_class c ON c.oid = i.indrelid AND NOT c.relispartition"
        " LEFT JOIN pg_attribute a ON a.attrelid = i.indrelid AND a.attnum = i.indkey[0]"
        " WHERE i.indisunique AND c.relname = ANY(%s)",
        (sorted(DISTRIBUTED),),
    ).fetchall()
    assert {table for table, _, _ in rows} == DISTRIBUTED
    assert [row for row in rows if row[2] != "partition_id"] == []


def test_column_has_one_type_in_all_of_them(db: psycopg.Connection[Any]) -> None:
    """Tables are co-located by it."""
    rows = db.execute(
        "SELECT attrelid::regclass::text, atttypid::regtype::text, attnotnull FROM pg_attribute"
        " WHERE attname = 'partition_id' AND attrelid::regclass::text = ANY(%s)",
        (sorted(DISTRIBUTED),),
    ).fetchall()
    assert {table for table, _, _ in rows} == DISTRIBUTED
    assert {(kind, not_null) for _, kind, not_null in rows} == {("smallint", True)}
    assert PARTITIONS <= 2**15


def scans(plan: dict[str, Any]) -> Iterator[dict[str, Any]]:
    """Every node of the plan."""
    yield plan
    for child in plan.get("Plans", ()):
        yield from scans(child)


def unbound(db: psycopg.Connection[Any], statement: str) -> list[str]:
    """The aliases of distributed tables that the statement reads without their partition_id."""
    numbered = generic(statement)
    db.execute(f"PREPARE hot AS {numbered}".encode())
    nulls = ", ".join("NULL" for _ in set(re.findall(r"\$\d+", numbered)))
    row = db.execute(
        f"EXPLAIN (VERBOSE, FORMAT JSON) EXECUTE hot {nulls and f'({nulls})'}".encode()
    ).fetchone()
    assert row is not None
    nodes = list(scans(row[0][0]["Plan"]))
    conditions = " ; ".join(str(node[key]) for node in nodes for key in CONDITIONS & node.keys())
    aliases = []
    for node in nodes:
        name = node.get("Relation Name", "")
        table = re.sub(r"_\d{8}$", "", name)
        if table in DISTRIBUTED and node["Node Type"] != "ModifyTable":
            # A join over a table's day partitions names the parent table, not the day.
            alias = node["Alias"] if name == table else re.sub(r"_\d+$", r"(_\\d+)?", node["Alias"])
            if table == "old_live_runs":  # a join with the view names the first of its two tables
                alias = rf"({alias}|runs(_\d+)?)"
            column = rf"\b{alias}\.partition_id"
            if not re.search(rf"{column} = |= {column}\b", conditions):
                aliases.append(f"{node['Alias']} ({table})")
    return aliases


@pytest.mark.slow
@pytest.mark.parametrize("name", sorted(HOT.keys() - WITHOUT_PARTITIONS))
def test_hot_statement_stays_in_its_partitions(db: psycopg.Connection[Any], name: str) -> None:
    statement = HOT[name]
    assert re.search(rf"\b(live_runs|{'|'.join(DISTRIBUTED)})\b", statement), (
        "it is about a distributed table"
    )
    assert unbound(db, statement) == []
    for table, columns in re.findall(r"INSERT INTO (\w+)(?: AS \w+)? \(([^)]*)\)", statement):
        assert table in DISTRIBUTED
        assert columns.split(",")[0].strip() == "partition_id"


@pytest.mark.parametrize("name", sorted(WITHOUT_PARTITIONS))
def test_others_touch_no_distributed_table(name: str) -> None:
    assert not re.search(rf"\b({'|'.join(DISTRIBUTED)})\b", HOT[name])


def test_specs_are_read_without_joins() -> None:
    """A reference table; no hot statement joins it, so it need not even be one."""
    assert re.findall(r"FROM (\w+)", plans.LOAD_SPECS) == ["specs"]
    assert [name for name, text in HOT.items() if re.search(r"\bspecs\b", text)] == []


@pytest.mark.parametrize(
    "statement",
    [
        "SELECT * FROM jobs WHERE job_id = %s",
        "SELECT * FROM runs r JOIN jobs j ON j.job_id = r.job_id WHERE r.partition_id = %s",
        "DELETE FROM triggers t USING unnest(%s::tid[]) AS k (row) WHERE t.ctid = k.row",
    ],
)
def test_check_sees_a_statement_that_crosses(db: psycopg.Connection[Any], statement: str) -> None:
    assert len(unbound(db, statement)) >= 1
