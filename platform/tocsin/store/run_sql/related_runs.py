"""Runs that count for another scheduled time than that of their key: repairs of workflows, and stand-ins.

A stand-in is the requested run of a time older than the history. Both may be on any later day, so they
are searched a few days at a time, and chains of repairs are followed here instead of in SQL.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import nullcontext
from datetime import datetime
from typing import Any
from uuid import UUID

from psycopg import Connection

from tocsin.clock import to_micros
from tocsin.ids import RunKey, partition_of
from tocsin.model.account import COLUMNS
from tocsin.store.run_sql.accounts import SUCCEEDED_AT
from tocsin.store.shards.arrays import array, key_arguments
from tocsin.store.shards.connections import named_rows
from tocsin.store.shards.day_ranges import Days, groups, scan

_MAX_KEPT_DAYS = 4  # that a read by keys leaves locked
_OF_RUN = "(e.partition_id, e.job_id, e.scheduled_at) = (r.partition_id, r.job_id, r.scheduled_at)"
# Whether a reset has created the run `r`, unlike a plain rerun. Releases up to 0.2.0 set no `stands_for`, so their
# repairs are recognized by the event. Index: workflow_events_pkey, workflow_inbox_pkey.
IS_REPAIR = f"""(r.rerun_of IS NOT NULL AND (r.stands_for IS NOT NULL OR r.task_kind = 'workflow' AND EXISTS (
    SELECT FROM workflow_events e WHERE {_OF_RUN} AND ON_DAYS(e.scheduled_at) AND e.kind = 'reset'
    UNION ALL SELECT FROM workflow_inbox e WHERE {_OF_RUN} AND e.kind IN ('reset', 'repair'))))"""
# The runs `r` of the keys that `read_runs` passes. Index: runs_pkey.
OF_KEYS = """FROM unnest(%(partitions)s::int2[], %(jobs)s::uuid[], %(scheduled_times)s::timestamptz[])
     AS k (partition_id, job_id, scheduled_at)
CROSS JOIN LATERAL (
    SELECT * FROM runs r WHERE r.partition_id = k.partition_id AND r.job_id = k.job_id
      AND r.scheduled_at = k.scheduled_at AND ON_DAYS(r.scheduled_at) OFFSET 0
) r"""
_STATES = f"""
SELECT r.job_id, r.scheduled_at, r.status, r.reason, r.task_kind, r.stands_for, r.created_at, r.finished_at {OF_KEYS}
"""
_ORIGINS = f"SELECT r.job_id, r.scheduled_at, r.origin, r.rerun_of, {IS_REPAIR} AS is_repair {OF_KEYS}"

# Index: runs_pkey. Cost: the runs of each job from `since` on, so callers use it only for workflows.
_REPAIRS = f"""
SELECT r.* FROM unnest(%(partitions)s::int2[], %(jobs)s::uuid[], %(since)s::timestamptz[])
     AS k (partition_id, job_id, since)
CROSS JOIN LATERAL (
    SELECT r.job_id, r.scheduled_at, r.rerun_of, r.task_kind, {", ".join(f"r.{name}" for name in COLUMNS)},
           {SUCCEEDED_AT} AS succeeded_at
    FROM runs r WHERE r.partition_id = k.partition_id AND r.job_id = k.job_id AND r.scheduled_at >= k.since
      AND ON_DAYS(r.scheduled_at) AND {IS_REPAIR} OFFSET 0
) r
"""

_OF_BACKFILLS = """b.partition_id = %(partition)s AND b.job_id = %(job)s AND b.from_at <= %(high)s
  AND b.to_at >= %(low)s AND b.from_at < coalesce(b.ended_at, 'infinity') - interval '1 day'"""
# Index: backfills_pkey.
_BACKFILL_SPAN = f"""
SELECT min(created_at), CASE WHEN every(ended_at IS NOT NULL) THEN max(ended_at) END
FROM backfills b WHERE {_OF_BACKFILLS}
"""
# A stand-in has the instant of its start in its key, and a row in `backfills` also if it is a manual run.
# Index: backfills_pkey, runs_pkey of the days on which these backfills ran.
_STAND_INS = f"""
SELECT r.* FROM backfills b CROSS JOIN LATERAL (
    SELECT scheduled_at, status, reason, task_kind, stands_for, created_at, finished_at FROM runs r
    WHERE r.partition_id = b.partition_id AND r.job_id = b.job_id AND ON_DAYS(r.scheduled_at)
      AND r.scheduled_at BETWEEN b.created_at AND coalesce(b.ended_at, 'infinity')
      AND r.stands_for BETWEEN %(low)s AND %(high)s AND r.rerun_of IS NULL
    OFFSET 0
) r WHERE {_OF_BACKFILLS} ORDER BY r.scheduled_at
"""


def key_at(job_id: UUID, at: datetime) -> RunKey:
    """Return the key of a job's run, like `runs.manual.key_of`, whose module needs SQLAlchemy."""
    return RunKey(job_id, to_micros(at))


def read_runs(conn: Connection[Any], statement: str, keys: Collection[RunKey]) -> list[Any]:
    """Return the rows of a query that has `ON_DAYS` and the arguments of `OF_KEYS`."""
    # Unlike with `read_in_groups`, the first group is released too: callers read several times in one transaction.
    has_many_days = len({key.scheduled_at.date() for key in keys}) > _MAX_KEPT_DAYS
    rows: list[Any] = []
    for group in groups(list(keys), lambda key: key):
        with conn.transaction(force_rollback=True) if has_many_days else nullcontext():
            rows += named_rows(conn, Days.of_keys(group).bind(statement), key_arguments(group))
    return rows


def states_of(conn: Connection[Any], keys: Collection[RunKey]) -> dict[RunKey, Any]:
    """Return the status and times of the runs that exist with these keys."""
    return {key_at(row.job_id, row.scheduled_at): row for row in read_runs(conn, _STATES, keys)}


def stand_ins(conn: Connection[Any], job_id: UUID, low: datetime, high: datetime) -> list[Any]:
    """Return the stand-ins for the job's times from `low` to `high`, oldest first."""
    arguments = {"partition": partition_of(job_id), "job": job_id, "low": low, "high": high}
    ((began_at, ended_at),) = conn.execute(_BACKFILL_SPAN.encode(), arguments).fetchall()
    if began_at is None:
        return []

    def read(days: Days) -> list[Any]:
        return named_rows(conn, days.bind(_STAND_INS), arguments)

    return list(scan(conn, read, low=began_at, high=ended_at, oldest_first=True))


def repairs(conn: Connection[Any], created: Iterable[tuple[UUID, datetime]]) -> dict[RunKey, list[Any]]:
    """Return the repairs of workflows, oldest first, under the key of each run before them in their chain.

    `created` has the job and the creation time of each workflow whose repairs are needed.
    """
    since = dict(sorted(created, reverse=True))
    if not since:
        return {}
    arguments = {
        "partitions": array([*map(partition_of, since)]),
        "jobs": array(list(since)),
        "since": array(list(since.values())),
    }
    rows = scan(conn, lambda days: named_rows(conn, days.bind(_REPAIRS), arguments), low=min(since.values()))
    by_key = dict(sorted((key_at(row.job_id, row.scheduled_at), row) for row in rows))
    chains: dict[RunKey, list[Any]] = defaultdict(list)
    for repair in by_key.values():
        member = repair
        while member is not None:
            repaired = key_at(member.job_id, member.rerun_of)
            chains[repaired].append(repair)
            member = by_key.get(repaired)
    return dict(chains)


def newest_repairs(conn: Connection[Any], created: Iterable[tuple[UUID, datetime]]) -> dict[RunKey, Any]:
    """Return `repairs` with only the outcome of each repaired run: the repair that is live or has ended last.

    A run that was started again after its repairs is its own outcome, and has no entry.
    """
    newest = {key: max(reversed(chain), key=_end) for key, chain in repairs(conn, created).items()}
    runs = states_of(conn, newest)
    return {
        key: repair for key, repair in newest.items() if key not in runs or _end(runs[key]) <= _end(repair)
    }


def _end(run: Any) -> tuple[bool, datetime | None]:
    """Return the sort key that puts live runs after all others."""
    return run.finished_at is None, run.finished_at


def repairs_of(conn: Connection[Any], job_id: UUID, at: datetime, run: Any) -> list[Any]:
    """Return the repairs of the run with this time in its key, oldest first."""
    if run.task_kind != "workflow":
        return []
    return repairs(conn, [(job_id, run.created_at)]).get(key_at(job_id, at), [])


def with_newest_repairs(conn: Connection[Any], job_id: UUID, runs: Sequence[Any]) -> list[Any]:
    """Return these runs of a job, with the newest repair in the place of each repaired one."""
    newest = newest_repairs(conn, [(job_id, run.created_at) for run in runs if run.task_kind == "workflow"])
    return [newest.get(key_at(job_id, run.scheduled_at), run) for run in runs]


def runs_of(conn: Connection[Any], job_id: UUID, times: Sequence[datetime]) -> dict[datetime, Any]:
    """Return the runs that have the newest outcomes of these ascending scheduled times."""
    runs = first_runs_of(conn, job_id, times)
    return dict(zip(runs, with_newest_repairs(conn, job_id, list(runs.values())), strict=True))


def first_runs_of(conn: Connection[Any], job_id: UUID, times: Sequence[datetime]) -> dict[datetime, Any]:
    """Return the runs of these ascending scheduled times, including stand-ins."""
    if not times:
        return {}
    old = {row.stands_for: row for row in stand_ins(conn, job_id, times[0], times[-1])}
    runs = states_of(conn, [key_at(job_id, at) for at in times])
    return old | {key.scheduled_at: row for key, row in runs.items()}


def of_backfills(conn: Connection[Any], keys: Collection[RunKey]) -> set[RunKey]:
    """Return the runs among these that belong to a backfill, or repair a workflow that does."""
    members: set[RunKey] = set()
    origins = _origins(conn, keys)
    ancestors: Mapping[RunKey, Any] = {
        key: row for key, row in origins.items() if row.origin == "backfill" or row.is_repair
    }
    while ancestors:
        members |= {key for key, row in ancestors.items() if row.origin == "backfill"}
        earlier = {
            key: key_at(row.job_id, row.rerun_of)
            for key, row in ancestors.items()
            if row.rerun_of and key not in members
        }
        origins = _origins(conn, set(earlier.values()))
        ancestors = {key: origins[repeated] for key, repeated in earlier.items() if repeated in origins}
    return members


def _origins(conn: Connection[Any], keys: Collection[RunKey]) -> dict[RunKey, Any]:
    return {key_at(row.job_id, row.scheduled_at): row for row in read_runs(conn, _ORIGINS, keys)}
