"""Leases of attempts: claim runs and renew their leases, in batches. `results` ends the attempts.

Every write is conditional on (run, attempt, lease token, status). A run that is missing from a function's result was
not written: another worker has claimed it, or the lease is lost.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from contextlib import nullcontext
from datetime import timedelta
from math import inf
from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from tocsin.clock import to_micros
from tocsin.ids import RunKey
from tocsin.model.status import RunStatus
from tocsin.store.attempts import exhausted, overdue, task_patches, task_times, workflow_facts
from tocsin.store.attempts.claimed_rows import claimed_of
from tocsin.store.attempts.claimed_tasks import task_of
from tocsin.store.attempts.records import Claimed, Lease
from tocsin.store.shards.arrays import array, key_arguments, text_array
from tocsin.store.shards.async_connections import (
    GENERIC_PLANS,
    Connection,
    execute_long,
    session_settings,
)
from tocsin.store.shards.day_ranges import Days, groups
from tocsin.store.transitions import attempts, details, queueing

# A pipeline takes one statement at a time, and has no BEGIN, which SET LOCAL needs.
_QUICK_CLAIM = "SELECT " + ", ".join(
    f"set_config('{name}', '{value}', true)"
    for name, value in (GENERIC_PLANS | {"synchronous_commit": "off"}).items()
)
# Index: runs_pkey of the scheduled days. Cost: one probe per run.
READ = """
SELECT r.job_id, r.scheduled_at, r.status, r.lease_owner, r.attempt
FROM unnest(%(partitions)s::int2[], %(jobs)s::uuid[], %(scheduled_times)s::timestamptz[])
     AS k (partition_id, job_id, scheduled_at)
JOIN runs r ON r.partition_id = k.partition_id AND r.job_id = k.job_id AND r.scheduled_at = k.scheduled_at
WHERE ON_DAYS(r.scheduled_at)
"""

CLAIM_WORKFLOWS = f"{attempts.CLAIM}, {workflow_facts.COLUMNS}"

# Time after its deadline in which an attempt may still report its timeout.
DEADLINE_GRACE = timedelta(seconds=5)


async def claim(
    conn: Connection,
    requested: Sequence[Lease],
    *,
    owner: str,
    lease: timedelta,
    routes: Sequence[str] = (),
    notified: Sequence[RunKey] = (),
    available: float = inf,
    of_workflows: bool = False,
) -> dict[RunKey, Claimed]:
    """Claim these attempts if their runs are queued at that attempt.

    `requested` may contain each run only once. `routes` are those of their messages (`queues.route_of`).
    Runs in `notified` are new workflows that PostgreSQL has announced,
    possibly before a node has sent them. A batch of only such runs commits asynchronously, because a claim that is
    lost in a crash only repeats a workflow task. Any later commit makes the claim durable, so it is durable before an
    unrepeatable activity starts. `available` is the number of seconds for which the worker has been available.
    `of_workflows`: the runs are probably workflows or activities; see `workflow_facts`.
    """
    arguments = {**lease_arguments(requested), "owner": owner, "lease": lease, "routes": text_array(routes)}
    days = days_of(requested)
    # One round trip: the statements of a pipeline are one transaction.
    async with session_settings(conn), conn.pipeline() if notified else nullcontext():
        if notified:
            if len(notified) == len(requested):
                await conn.execute(_QUICK_CLAIM.encode())
            await conn.execute(days.bind(queueing.SEND_NOTIFIED), key_arguments(notified))
        statement = days.bind(CLAIM_WORKFLOWS if of_workflows else attempts.CLAIM)
        cursor = await execute_long(conn, statement, arguments, named_rows=True)
    rows: list[Any] = await cursor.fetchall()
    facts: dict[RunKey, Any] = {}
    if not of_workflows and (keys := [requested[row.n - 1].key for row in rows if row.is_of_workflow]):
        facts = await workflow_facts.read(conn, keys)
    claimed_runs: dict[RunKey, Claimed] = {}
    late = []
    with_times = []
    for row in rows:
        held = requested[row.n - 1]
        claimed_task = task_of(row, held.attempt)
        claimed = claimed_of(row, held, claimed_task, row if of_workflows else facts.get(held.key))
        if held.attempt > 1 and not claimed.is_step and exhausted.is_exhausted(claimed):
            claimed = await exhausted.with_last_failure(conn, claimed)
        if claimed_task.patches and not claimed.last_failure:
            claimed = await task_patches.with_patches(conn, claimed, claimed_task.patches)
        claimed_runs[held.key] = claimed
        is_late = claimed.lateness > available and claimed.is_scheduled and not claimed.late_on_purpose
        if is_late and claimed.is_first and not claimed.has_messages:
            late.append(held.key)
        if task_times.needs_job(claimed, str(claimed.task) if claimed_task.patches else claimed_task.text):
            with_times.append(claimed)
    if with_times:
        claimed_runs |= await task_times.with_times(conn, with_times)
    for key in await overdue.mark_missed(conn, late, available) if late else ():
        claimed_runs[key] = replace(claimed_runs[key], is_missed=True)
    return claimed_runs


async def start_poison_run(conn: Connection, lease: Lease) -> bool:
    """Store that this attempt starts now; return False when its lease or its partition is lost."""
    key = lease.key
    async with session_settings(conn):
        row = (key.partition, key.job_id, key.scheduled_at, lease.attempt, lease.token)
        return (await conn.execute(details.START_POISON_RUN, row)).rowcount == 1


async def heartbeat(conn: Connection, held: Sequence[Lease], *, lease: timedelta) -> dict[RunKey, bool]:
    """Renew these leases; return for each lease still held whether a cancel was requested."""
    rows = []
    for group in groups(held, lambda held_lease: held_lease.key):
        statement = days_of(group).bind(details.HEARTBEAT)
        async with session_settings(conn):
            cursor = await conn.execute(
                statement, {**lease_arguments(group), "lease": lease, "grace": DEADLINE_GRACE}
            )
        rows += await cursor.fetchall()
    return {RunKey(job, to_micros(at)): cancel for job, at, cancel in rows}


async def note_details(conn: Connection, details_by_lease: Sequence[tuple[Lease, Any]]) -> None:
    """Store `heartbeatAt` and `details` of the last heartbeats of activities, if their leases are still held."""
    held = [lease for lease, _ in details_by_lease]
    encoded = [json.dumps(value) for _, value in details_by_lease]
    async with session_settings(conn):
        await conn.execute(days_of(held).bind(details.NOTE), {**lease_arguments(held), "details": encoded})


def days_of(leases: Sequence[Lease]) -> Days:
    """Return the days of the runs with these leases."""
    return Days.of_keys([lease.key for lease in leases])


def lease_arguments(leases: Sequence[Lease]) -> dict[str, Any]:
    """Return the arguments that identify leases in all statements."""
    return {
        **key_arguments([lease.key for lease in leases]),
        "attempts": array([lease.attempt for lease in leases]),
        "tokens": array([lease.token for lease in leases]),
    }


class RunState(Struct, frozen=True, kw_only=True):
    """Status of a run, and the worker and number of its latest attempt."""

    status: RunStatus
    owner: str | None
    attempt: int


async def states(conn: Connection, keys: Sequence[RunKey]) -> dict[RunKey, RunState]:
    """Return the states of these runs; missing ones are left out."""
    rows = []
    for group in groups(keys, lambda key: key):
        rows += await (await conn.execute(Days.of_keys(group).bind(READ), key_arguments(group))).fetchall()
    return {
        RunKey(job, to_micros(at)): RunState(status=RunStatus(status), owner=owner, attempt=attempt)
        for job, at, status, owner, attempt in rows
    }
