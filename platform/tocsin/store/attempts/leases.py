"""Leases: the writes of a worker. Claim runs, renew their leases, end their attempts; all in batches.

Every write is conditional on (run, attempt, lease token, status). A run that is missing from a function's result was
not written: another worker has claimed it, or the lease is lost and the result is discarded.

A batch of runs without overlap policy is one statement in autocommit. When runs with an overlap policy are among
those that end, one transaction locks their jobs, ends the runs, and gives the oldest waiting runs their triggers.
Weakness: if the connection breaks between commit and response, a repeated `finish` reports the runs as lost.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from contextlib import nullcontext
from datetime import timedelta
from functools import lru_cache
from math import inf
from typing import Any

import psycopg
from msgspec import Struct
from msgspec.structs import replace
from psycopg.rows import namedtuple_row

from tocsin import __version__
from tocsin.clock import to_micros
from tocsin.config.queues import WORKFLOW
from tocsin.ids import RunKey
from tocsin.model.status import Duty, Reason, RunStatus
from tocsin.model.template import PERIOD_NAMES
from tocsin.store import features
from tocsin.store.arrays import array, bytes_array, key_arguments, text_array
from tocsin.store.attempts import overdue, sql
from tocsin.store.attempts.records import Claimed, Ending, Lease, Result
from tocsin.store.shards.connections import CUSTOM_PLANS, settings_sql
from tocsin.store.shards.worker_connections import GENERIC_PLANS, Connection, decode_json, transaction, tuned
from tocsin.store.workflows import sql as workflow_sql
from tocsin.store.workflows.workflow_tasks import (
    WorkflowTask,
    child_arguments,
    continuation_arguments,
    continued_children,
    dropped_arguments,
    event_arguments,
    label_arguments,
    workflow_task_arguments,
)
from tocsin.workflows.exact_json import task_from_text, task_with_body

# A pipeline takes one statement at a time, and has no BEGIN, which SET LOCAL needs.
_QUICK_CLAIM = "SELECT " + ", ".join(
    f"set_config('{name}', '{value}', true)"
    for name, value in (GENERIC_PLANS | {"synchronous_commit": "off"}).items()
)
CUSTOM_PLANS_SQL = settings_sql(CUSTOM_PLANS, local=True).encode()
# Index: runs_pkey of the scheduled days. Cost: one probe per run.
READ = """
SELECT r.job_id, r.scheduled_at, r.status, r.lease_owner
FROM unnest(%(partitions)s::int2[], %(jobs)s::uuid[], %(scheduled_times)s::timestamptz[])
     AS k (partition_id, job_id, scheduled_at)
JOIN runs r ON r.partition_id = k.partition_id AND r.job_id = k.job_id AND r.scheduled_at = k.scheduled_at
WHERE r.scheduled_at BETWEEN %(low)s AND %(high)s
"""
# Index: jobs_pkey.
_SCHEDULES = """
SELECT j.job_id, j.definition -> 'schedule'
FROM jobs j JOIN (SELECT DISTINCT * FROM unnest(%s::int2[], %s::uuid[])) AS k (partition_id, job_id)
  USING (partition_id, job_id)
"""

_STATUSES = {status.value: status for status in RunStatus}  # calling the enum takes ten times as long
CACHED_TASK = 2000  # longest text of a task that a worker keeps for the job's next run
# Maximum size in bytes of an output stored in the run's row; longer ones are stored separately.
INLINE_OUTPUT = 1000


# Time after its deadline in which an attempt may still report its timeout.
DEADLINE_GRACE = timedelta(seconds=5)


async def claim(
    conn: Connection,
    requested: Sequence[Lease],
    *,
    owner: str,
    lease: timedelta,
    notified: Sequence[RunKey] = (),
    available: float = inf,
) -> dict[RunKey, Claimed]:
    """Claim these attempts if their runs are queued at that attempt.

    `requested` may contain each run only once. Runs in `notified` are new workflows that PostgreSQL has announced,
    possibly before a node has sent them. A batch of only such runs commits asynchronously, because a claim that is
    lost in a crash only repeats a workflow task. Any later commit makes the claim durable, so it is durable before an
    unrepeatable activity starts. `available` is the number of seconds for which the worker has been available.
    """
    arguments = {**lease_arguments(requested), "owner": owner, "lease": lease}
    cursor = conn.cursor(row_factory=namedtuple_row)
    # One round trip: the statements of a pipeline are one transaction.
    async with tuned(conn), conn.pipeline() if notified else nullcontext():
        if notified:
            if len(notified) == len(requested):
                await conn.execute(_QUICK_CLAIM.encode())
            await conn.execute(sql.SEND_NOTIFIED, key_arguments(notified))
        await cursor.execute(sql.CLAIM, arguments)
    claimed_runs: dict[RunKey, Claimed] = {}
    late, with_period = [], []
    rows: list[Any] = await cursor.fetchall()
    for row in rows:
        claimed = _claimed(row, requested)
        claimed_runs[key := claimed.lease.key] = claimed
        if row.lateness > available and claimed.is_first and row.of_job is None and not row.has_messages:
            late.append(key)
        if row.changed_task or ("{{" in row.task and any(name in row.task for name in PERIOD_NAMES)):
            with_period.append(key)
    if with_period:
        jobs = ([key.partition for key in with_period], [key.job_id for key in with_period])
        schedules = dict(await (await conn.execute(_SCHEDULES, jobs)).fetchall())
        for key in with_period:
            claimed_runs[key] = replace(claimed_runs[key], schedule=schedules.get(key.job_id))
    for key in await overdue.mark_missed(conn, late, available) if late else ():
        claimed_runs[key] = replace(claimed_runs[key], is_missed=True)
    return claimed_runs


def _claimed(row: Any, requested: Sequence[Lease]) -> Claimed:
    """Convert a row of CLAIM."""
    task = _task_of(row.task)
    lease = requested[row.n - 1]
    if row.of_job is not None or WORKFLOW in task:
        # A detached child that must wait for its parent locks it as well, so that it does not miss the resume.
        workflow = RunKey(row.of_job, to_micros(row.of_scheduled_at)) if row.is_awaited or row.hold else None
        lease = replace(lease, of=workflow, is_workflow=WORKFLOW in task)
    return Claimed(
        lease=lease,
        job_name=row.name,
        task=row.changed_task or task_with_body(task, row.json_body),
        task_text=""
        if row.changed_task or row.json_body is not None or len(row.task) > CACHED_TASK
        else row.task,
        retry_policy=_policy_of(row.retry_policy),
        timeout=row.timeout_us / 1e6 if row.poll_left is None else max(0.0, row.poll_left),
        blocks_others=row.limited,
        cancel_requested=row.cancel_requested,
        lateness=row.lateness,
        owner=row.owner,
        time_zone=row.time_zone,
        namespace=row.namespace,
        elapsed=row.elapsed,
        past_attempts=row.past_attempts,
        poll_url=row.poll_url,
        sent_secrets=row.sent_secrets,
        deaths=row.deaths,
        is_poison=row.attempt_age is None,
        passed_on_seconds=row.attempt_age or 0.0,
        own_pool=row.own_pool,
        catch_up=row.catch_up,
        stands_for=row.stands_for,
        upstreams=row.upstreams,
        repeats=row.repeats or 0,
        late_on_purpose=row.late_on_purpose,
        has_messages=row.has_messages,
        hold=row.hold,
        first_run_id=row.first_run_id,
    )


def _task_of(text: str) -> dict[str, Any]:
    """Return a task; runs of the same job share it, so it must not be changed."""
    return _cached_task(text) if len(text) <= CACHED_TASK else _cached_task.__wrapped__(text)


@lru_cache(1000)
def _cached_task(text: str) -> dict[str, Any]:
    return task_from_text(decode_json(text))


@lru_cache(1000)
def _policy_of(text: str) -> Any:
    return decode_json(text)


async def start_poison_run(conn: Connection, lease: Lease) -> bool:
    """Store that this attempt starts now; return False when its lease or its partition is lost."""
    key = lease.key
    async with tuned(conn):
        row = (key.partition, key.job_id, key.scheduled_at, lease.attempt, lease.token)
        return (await conn.execute(sql.START_POISON_RUN, row)).rowcount == 1


async def heartbeat(conn: Connection, held: Sequence[Lease], *, lease: timedelta) -> dict[RunKey, bool]:
    """Renew these leases; return for each lease still held whether a cancel was requested."""
    async with tuned(conn):
        cursor = await conn.execute(
            sql.HEARTBEAT, {**lease_arguments(held), "lease": lease, "grace": DEADLINE_GRACE}
        )
    return {RunKey(job, to_micros(at)): cancel for job, at, cancel in await cursor.fetchall()}


async def finish(conn: Connection, results: Sequence[Result]) -> dict[RunKey, RunStatus]:
    """End these attempts if their leases are still held; return the new status of each run.

    Attempts that await a callback from their target get status `running`: their lease lasts until the deadline
    without renewal, `lease_owner` becomes `callback:` and the worker's name, and the worker forgets them. So they use
    no slot and no heartbeats, and are not affected when the worker stops. `callbacks` describes how such a run ends.
    """
    waiting = [result for result in results if result.ending is Ending.CALLBACK]
    if not waiting:
        return await _end(conn, results)
    awaiting = await _await_callbacks(conn, waiting)
    finished = [result for result in results if result.ending is not Ending.CALLBACK]
    finished += [_cancelled(result) for result in waiting if result.lease.key not in awaiting]
    ended = await _end(conn, finished) if finished else {}
    return {**dict.fromkeys(awaiting, RunStatus.RUNNING), **ended}


async def _await_callbacks(conn: Connection, waiting: Sequence[Result]) -> set[RunKey]:
    arguments = lease_arguments([result.lease for result in waiting])
    arguments["http_statuses"] = [result.http_status for result in waiting]
    arguments["sent"] = [result.sent_secrets for result in waiting]
    async with tuned(conn):
        cursor = await conn.execute(sql.AWAIT_CALLBACK, arguments)
    return {RunKey(job, to_micros(at)) for job, at in await cursor.fetchall()}


def _cancelled(result: Result) -> Result:
    """Return the result of a run that cannot await a callback, because its cancel was requested.

    If the lease is lost, it changes nothing.
    """
    return replace(
        result, ending=Ending.CANCELLED, reason=Reason.CANCELLED, error="cancelled on request", output=None
    )


async def _end(conn: Connection, results: Sequence[Result]) -> dict[RunKey, RunStatus]:
    """End these attempts.

    Locks are taken in a fixed order, which heartbeats follow as well: jobs, workflows by key, other runs by key.
    """
    blocking = [r.lease.key for r in results if r.blocks_others]
    workflows = {r.lease.key for r in results if r.workflow_task or r.lease.is_workflow}
    workflows |= {r.lease.of for r in results if r.lease.of}
    if not blocking and not workflows:
        async with tuned(conn):
            return await _finish(conn, results)
    cursor = psycopg.AsyncClientCursor(conn)
    jobs = ([key.partition for key in blocking], [key.job_id for key in blocking])
    first = [cursor.mogrify(sql.LOCK_JOBS, jobs)] if blocking else []
    if workflows:
        first.append(_lock_sql(cursor, workflows))
    remaining = {r.lease.key for r in results} - workflows
    if remaining and sum(map(bool, _by_statement(results))) > 1:
        # Each statement locks its runs in order, but several statements together would not.
        first.append(_lock_sql(cursor, remaining))
    workflow_tasks = [result for result in results if result.workflow_task]
    if workflow_tasks:
        first.append(settings_sql(GENERIC_PLANS, local=True))
    async with transaction(conn, *first):
        ended = await _finish(conn, results)
        dropped, labels = (
            f(*_workflow_tasks(workflow_tasks)) if workflow_tasks else None
            for f in (dropped_arguments, label_arguments)
        )
        if workflow_tasks and (dropped or labels or blocking):
            await conn.execute(CUSTOM_PLANS_SQL)
        if dropped:
            await conn.execute(workflow_sql.DROP, dropped)
        if labels:
            await conn.execute(workflow_sql.LABEL, labels)
        # A separate statement: its snapshot is newer than the locks and includes the runs that have just ended.
        if blocking:
            released = (await conn.execute(sql.RELEASE, jobs)).rowcount
            has_activities = any(result.lease.of for result in results if result.blocks_others)
            if released or has_activities:
                await conn.execute(sql.NOTIFY)
            else:
                await conn.execute(sql.NOTIFY_LIMITS, jobs)
    return ended


def _lock_sql(cursor: psycopg.AsyncClientCursor[Any], keys: set[RunKey]) -> str:
    """Return the statement that locks these runs in the order of their keys."""
    if len(keys) > 1:
        return cursor.mogrify(workflow_sql.LOCK, key_arguments(list(keys)))
    (key,) = keys
    return cursor.mogrify(workflow_sql.LOCK_ONE, (key.partition, key.job_id, key.scheduled_at))


async def append(conn: Connection, results: Sequence[Result]) -> dict[RunKey, bool]:
    """Store the decisions of workflow tasks that continue and only add events.

    Returns for each workflow whose lease is still held whether new messages have arrived for it.
    """
    arguments = lease_arguments([result.lease for result in results])
    arguments |= event_arguments([result.workflow_task for result in results if result.workflow_task])
    async with tuned(conn):
        cursor = await conn.execute(workflow_sql.APPEND, arguments)
    return {RunKey(job, to_micros(at)): has_messages for job, at, has_messages in await cursor.fetchall()}


async def note_details(conn: Connection, details_by_lease: Sequence[tuple[Lease, Any]]) -> None:
    """Store the details that activities sent with their heartbeats, if their leases are still held."""
    encoded = [json.dumps(details) for _, details in details_by_lease]
    async with tuned(conn):
        await conn.execute(
            sql.NOTE, {**lease_arguments([lease for lease, _ in details_by_lease]), "details": encoded}
        )


async def register(
    conn: Connection,
    worker: str,
    *,
    tiers: Sequence[str],
    queues: Sequence[str],
    slots: int,
    running: int,
    down: Sequence[str] = (),
    lease: timedelta,
) -> tuple[Duty, int]:
    """Upsert the worker's registration, valid for `lease`.

    Returns the state that an operator requested for it, and the number of registered workers. `down` lists the hosts
    that do not respond to this worker.
    """
    row = {"worker": worker, "tiers": list(tiers), "slots": slots, "running": running, "lease": lease}
    row |= {"queues": list(queues), "down": list(down)}
    row |= {"version": __version__, "features": features.names()}
    ((duty, workers),) = await (await conn.execute(sql.REGISTER, row)).fetchall()
    return Duty(duty), workers


async def unregister(conn: Connection, worker: str) -> None:
    """Delete the worker's registration."""
    await conn.execute(sql.UNREGISTER, (worker,))


async def _finish(conn: Connection, results: Sequence[Result]) -> dict[RunKey, RunStatus]:
    workflow_tasks = [result for result in results if result.workflow_task]
    ended = await _store_workflow_tasks(conn, workflow_tasks) if workflow_tasks else {}
    if workflow_tasks and len(workflow_tasks) < len(results):
        await conn.execute(CUSTOM_PLANS_SQL)
    for statement, arguments, batch in finish_statements(results):
        rows = await (await conn.execute(statement.encode(), arguments)).fetchall()
        ended |= {batch[n - 1].lease.key: _STATUSES[status] for n, status in rows}
    return ended


async def _store_workflow_tasks(conn: Connection, results: Sequence[Result]) -> dict[RunKey, RunStatus]:
    """Store workflow tasks, and start the activities and children that they requested."""
    keys, workflow_tasks = _workflow_tasks(results)
    arguments = _common_arguments(results) | workflow_task_arguments(workflow_tasks)
    stored = await (await conn.execute(workflow_sql.STORE_TASKS.encode(), arguments)).fetchall()
    children = [
        (keys[n - 1], child)
        for n, status, is_stale in stored
        for child in workflow_tasks[n - 1].children_to_start(results[n - 1].ending, status, is_stale)
    ]
    if children:
        arguments = key_arguments([key for key, _ in children]) | child_arguments(workflow_tasks, children)
        await conn.execute(workflow_sql.START_CHILDREN.encode(), arguments)
        if continued := continued_children(children):
            await conn.execute(workflow_sql.CONTINUE.encode(), continuation_arguments(continued))
    return {keys[n - 1]: _STATUSES[status] for n, status, _ in stored}


def finish_statements(results: Sequence[Result]) -> list[tuple[str, dict[str, Any], list[Result]]]:
    """Return the statements that end these attempts, with their arguments and results; not for workflow tasks.

    Most attempts need a short one; those that write more than the run's row need a long one.
    """
    _, plain, rest = _by_statement(results)
    statements = []
    if plain:
        statements.append((sql.FINISH_ROW_ONLY, _end_arguments(plain), plain))
    if rest:
        statements.append((sql.FINISH, _finish_arguments(rest), rest))
    return statements


def _by_statement(results: Sequence[Result]) -> tuple[list[Result], list[Result], list[Result]]:
    """Return the workflow tasks, the attempts that need a short statement, and those that need a long one."""
    workflow_tasks: list[Result] = []
    plain: list[Result] = []
    rest: list[Result] = []
    for result in results:
        (workflow_tasks if result.workflow_task else plain if _ends_plainly(result) else rest).append(result)
    return workflow_tasks, plain, rest


def _workflow_tasks(results: Sequence[Result]) -> tuple[list[RunKey], list[WorkflowTask]]:
    """Return the keys of the workflows and their workflow tasks."""
    return [result.lease.key for result in results], [
        result.workflow_task for result in results if result.workflow_task
    ]


_WRITES_MORE = frozenset({Ending.RETRY, Ending.RESUME, Ending.PASS_ON, Ending.POLL, Ending.FAILED})


def _ends_plainly(result: Result) -> bool:
    """Return whether only the run's own row is written."""
    output = result.output
    output_fits = output is None or (len(output.content) <= INLINE_OUTPUT and not output.truncated)
    return output_fits and result.ending not in _WRITES_MORE


def _common_arguments(results: Sequence[Result]) -> dict[str, Any]:
    return {
        **lease_arguments([r.lease for r in results]),
        "endings": array([r.ending for r in results]),
        "reasons": array([r.reason for r in results]),
        "errors": text_array([r.error and _text(r.error) for r in results]),
        "http_statuses": array([r.http_status for r in results]),
    }


def _end_arguments(results: Sequence[Result]) -> dict[str, Any]:
    return {
        **_common_arguments(results),
        "types": text_array([_text(r.output.content_type) if r.output else None for r in results]),
        "contents": bytes_array([r.output.content if r.output else None for r in results]),
    }


def _finish_arguments(results: Sequence[Result]) -> dict[str, Any]:
    outputs = [(n, r.output) for n, r in enumerate(results, start=1) if r.output is not None]
    return {
        **_common_arguments(results),
        "delays": [r.delay for r in results],
        "poll_urls": [_text(r.poll_url) for r in results],
        "sent": [r.sent_secrets for r in results],
        "tracebacks": [r.traceback and json.dumps(r.traceback) for r in results],
        "out_n": [n for n, _ in outputs],
        "out_types": [_text(o.content_type) for _, o in outputs],
        "out_sizes": [o.size for _, o in outputs],
        "out_cut": [o.truncated for _, o in outputs],
        "out_content": [o.content for _, o in outputs],
    }


def lease_arguments(leases: Sequence[Lease]) -> dict[str, Any]:
    """Return the arguments that identify leases in all statements."""
    return {
        **key_arguments([lease.key for lease in leases]),
        "attempts": array([lease.attempt for lease in leases]),
        "tokens": array([lease.token for lease in leases]),
    }


def _text(text: str | None) -> str | None:
    """Return the text without NUL and lone surrogates, which Postgres does not store."""
    if not text:
        return text
    return text.encode(errors="backslashreplace").decode().replace("\x00", "\N{REPLACEMENT CHARACTER}")


class RunState(Struct, frozen=True, kw_only=True):
    """Status of a run, and the worker of its latest attempt."""

    status: RunStatus
    owner: str | None


async def states(conn: Connection, keys: Sequence[RunKey]) -> dict[RunKey, RunState]:
    """Return the states of these runs; missing ones are left out."""
    if not keys:
        return {}
    cursor = await conn.execute(READ, key_arguments(keys))
    return {
        RunKey(job, to_micros(at)): RunState(status=RunStatus(status), owner=owner)
        for job, at, status, owner in await cursor.fetchall()
    }
