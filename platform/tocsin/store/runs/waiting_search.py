"""Search among the waiting runs of a team.

Weakness: the queued and overlapping runs of all teams are read to find those that match a filter.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Any
from uuid import UUID

import psycopg
from sqlalchemy import Connection, Select, column, literal_column, select, text, true

from tocsin.store.jobs.listing import JobFilter
from tocsin.store.runs import recent
from tocsin.store.runs.waiting import FIELDS, SOURCES, WaitingRun, distinct, source_arguments
from tocsin.store.schema.tables import jobs
from tocsin.store.shards import Shard, ShardMap, transactions
from tocsin.store.shards.merged_lists import MissingShard, newest_first


@dataclass(frozen=True, slots=True, kw_only=True)
class WaitingRuns:
    """Waiting runs, longest wait first. `complete`: whether no source has reached its limit."""

    runs: list[WaitingRun]
    complete: bool
    missing: list[MissingShard]


def position(run: WaitingRun) -> tuple[datetime, datetime, UUID]:
    """Return the place of a run in the list."""
    return run.since, run.scheduled_at, run.job_id


def search(
    shards: ShardMap,
    job_filter: JobFilter,
    *,
    limit: int,
    tiers: Sequence[str] = (),
    target: str | None = None,
) -> WaitingRuns:
    """Return the waiting runs of a team that match, at most `limit` of each source and database."""
    criteria: list[Any] = [literal_column(FIELDS["tier"]).in_(tiers)] if tiers else []
    if target is not None:
        criteria.append(literal_column(FIELDS["target"]) == target)

    def read(conn: Connection, partitions: list[int] | None) -> list[list[WaitingRun]]:
        recent.read_by_index(conn)
        job_criteria = recent.job_conditions(conn, job_filter, partitions)
        arguments = source_arguments(transactions.driver(conn), job_filter.namespace)
        statements = (_select(source, job_criteria).where(*criteria).limit(limit + 1) for source in SOURCES)
        return [list(map(WaitingRun._make, conn.execute(statement, arguments))) for statement in statements]

    parts, missing = newest_first(shards, read, lambda _: 0, len(SOURCES) * len(shards.shards))
    return WaitingRuns(
        runs=sorted(distinct(part[:limit] for part in parts), key=position),
        complete=all(len(part) <= limit for part in parts),
        missing=missing,
    )


def _select(source: str, job_criteria: Sequence[Any]) -> Select[Any]:
    with_names = re.sub(r"%\((\w+)\)s", r":\1", source)  # SQLAlchemy's form of parameters
    run = text(with_names).columns(column("partition_id"), column("job_id")).subquery("r")
    job = select(jobs).where(recent.job_of(run, job_criteria)).limit(1).lateral("j")
    fields: list[Any] = [literal_column(FIELDS[name]).label(name) for name in WaitingRun._fields]
    return select(*fields).select_from(run.join(job, true()))


def in_transaction(shard: Shard, work: Callable[[psycopg.Connection[Any]], Any]) -> Any:
    """Run `work` on a pooled connection; this is the `RunIn` of the API."""
    return transactions.run(shard, lambda conn: work(transactions.driver(conn)))
