"""Reservations of announced triggers (`store/triggers/lead.py`), whose runs a worker prepares before their time."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from datetime import datetime, timedelta
from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from tocsin.ids import RunKey
from tocsin.store.attempts import task_times
from tocsin.store.attempts.claimed_rows import first_attempt_of
from tocsin.store.attempts.records import Claimed, Lease
from tocsin.store.run_sql.trigger_times import ALLOWS_LEAD, IS_UNRESERVED, MAX_DELAY, rounded
from tocsin.store.shards.arrays import array, key_arguments, text_array
from tocsin.store.shards.async_connections import Connection, execute_long, session_settings
from tocsin.store.shards.wakeups import NOTIFY
from tocsin.store.transitions import attempts, creation

# Index: triggers_pkey, next_times_pkey, jobs_pkey. Cost: one new version of the trigger per run.
RESERVE = f"""
WITH free AS MATERIALIZED (
    SELECT k.n, k.delay_ms, t.row, x.next_at, {attempts.JOB_COLUMNS}
    FROM unnest(%(partitions)s::int2[], %(jobs)s::uuid[], %(scheduled_times)s::timestamptz[], %(delays)s::int4[])
         WITH ORDINALITY AS k (partition_id, job_id, scheduled_at, delay_ms, n)
    CROSS JOIN LATERAL (
        SELECT t.ctid AS row, t.job_version, t.spec_id FROM triggers t
        WHERE t.partition_id = k.partition_id AND t.fire_at = k.scheduled_at AND t.job_id = k.job_id
          AND {IS_UNRESERVED} FOR UPDATE SKIP LOCKED) t
    CROSS JOIN LATERAL (
        SELECT next_at FROM next_times x WHERE x.scheduled_at = k.scheduled_at AND x.spec_id = t.spec_id OFFSET 0) x
    CROSS JOIN LATERAL (
        SELECT * FROM jobs j WHERE j.partition_id = k.partition_id AND j.job_id = k.job_id
          AND j.version = t.job_version AND NOT j.paused AND j.deleted_at IS NULL AND {ALLOWS_LEAD}
          AND j.tier || '/' || j.pool = ANY(%(queues)s::text[]) OFFSET 0) j
    WHERE k.scheduled_at > (SELECT clock_timestamp())
)
UPDATE triggers t SET fire_at = t.scheduled_at + j.delay_ms * interval '1 ms' FROM free j WHERE t.ctid = j.row
RETURNING j.n, {attempts.JOB_FACTS}, j.definition ->> 'task' AS task, j.next_at,
    t.limited, t.job_version, t.fire_at, date_part('epoch', {rounded("t.scheduled_at")}) AS not_before
"""

# Index: triggers_pkey. A trigger that is locked is being fired or edited.
GIVE_BACK = f"""
WITH {creation.RESERVED}
UPDATE triggers t SET fire_at = t.scheduled_at FROM reserved r WHERE t.ctid = r.row
"""


class Scope(Struct, frozen=True, kw_only=True):
    """Facts that limit which jobs a worker may reserve. A job may have changed since its announcement."""

    queues: Collection[tuple[str, str]]  # tiers and pools of the worker
    teams_with_quota: Sequence[str] = ()


class Reservation(Struct, frozen=True, kw_only=True):
    """Reserved trigger with the first attempt of its run, as if that were claimed at its scheduled time."""

    claimed: Claimed
    version: int  # of the job
    not_before: float  # the scheduled time in epoch seconds, rounded up as nodes do
    next_at: datetime | None  # the scheduled time after it
    expires_at: datetime  # a node fires the trigger then
    size: int  # of the task's text


async def reserve(
    conn: Connection, leases: Sequence[Lease], delays: Sequence[float], scope: Scope
) -> list[Reservation]:
    """Reserve the triggers of these runs, each until its delay in seconds after its scheduled time.

    Triggers that are not announced, or are reserved or due, are left out.
    """
    arguments = key_arguments([lease.key for lease in leases])
    arguments["teams"] = text_array(scope.teams_with_quota)
    arguments["queues"] = text_array(f"{tier}/{pool}" for tier, pool in scope.queues)
    arguments["delays"] = array([round(min(delay, MAX_DELAY) * 1000) for delay in delays])
    cursor = await _execute(conn, RESERVE, arguments, named_rows=True)
    rows: list[Any] = await cursor.fetchall()
    claims = [first_attempt_of(row, leases[row.n - 1]) for row in rows]
    with_times = [c for c, row in zip(claims, rows, strict=True) if task_times.needs_job(c, row.task)]
    completed = await task_times.with_times(conn, with_times) if with_times else {}
    return [
        Reservation(
            claimed=completed.get(claimed.lease.key, claimed),
            version=row.job_version,
            next_at=row.next_at,
            not_before=row.not_before,
            expires_at=row.fire_at,
            size=len(row.task) + len(str(row.json_body or "")),
        )
        for claimed, row in zip(claims, rows, strict=True)
    ]


async def claim(
    conn: Connection, reservations: Sequence[Reservation], *, owner: str, lease: timedelta
) -> dict[RunKey, Claimed]:
    """Fire the reserved triggers that are still valid and claim their runs; give the others back to the nodes."""
    arguments = _arguments(reservations) | {"owner": owner, "lease": lease}
    cursor = await _execute(conn, creation.FIRE_RESERVED, arguments)
    ((now, positions),) = await cursor.fetchall()
    claimed_runs = {}
    for position in positions:
        claimed = reservations[position - 1].claimed
        delay = now - claimed.lease.key.scheduled_us / 1e6
        next_run_in = claimed.next_run_in and claimed.next_run_in - delay
        claimed_runs[claimed.lease.key] = replace(
            claimed, lateness=delay, start_delay=delay, next_run_in=next_run_in
        )
    if len(claimed_runs) < len(reservations):
        await give_back(conn, [r for r in reservations if r.claimed.lease.key not in claimed_runs])
    return claimed_runs


async def give_back(conn: Connection, reservations: Sequence[Reservation]) -> None:
    """End these reservations, so that the nodes fire the triggers at their scheduled time."""
    async with session_settings(conn):
        cursor = await execute_long(conn, GIVE_BACK, _arguments(reservations))
    if cursor.rowcount:
        await conn.execute(NOTIFY)


async def database_time(conn: Connection) -> float:
    """Return the database's time in epoch seconds."""
    ((now,),) = await (await conn.execute("SELECT date_part('epoch', clock_timestamp())")).fetchall()
    return float(now)


async def _execute(
    conn: Connection, statement: str, arguments: dict[str, Any], *, named_rows: bool = False
) -> Any:
    """Execute a statement that locks no run and takes as long to plan as to execute."""
    async with session_settings(conn), conn.pipeline():  # the statements of a pipeline are one transaction
        await conn.execute("SELECT set_config('plan_cache_mode', 'force_generic_plan', true)")
        return await execute_long(conn, statement, arguments, named_rows=named_rows)


def _arguments(reservations: Sequence[Reservation]) -> dict[str, Any]:
    leases = [reservation.claimed.lease for reservation in reservations]
    return {
        "partitions": array([lease.key.partition for lease in leases]),
        "jobs": array([lease.key.job_id for lease in leases]),
        "tokens": array([lease.token for lease in leases]),
        "fire_times": array([reservation.expires_at for reservation in reservations]),
        "nexts": array([reservation.next_at for reservation in reservations]),
        "versions": array([reservation.version for reservation in reservations]),
    }
