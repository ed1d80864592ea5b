"""Store the results of attempts, in batches. A run that is missing from the returned statuses has lost its lease.

A batch of runs without overlap policy is one statement in autocommit. When runs with an overlap policy are among
those that end, one transaction locks their jobs, ends the runs, and gives the oldest waiting runs their triggers.
Weakness: if the connection breaks between commit and response, a repeated `finish` reports the runs as lost.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from datetime import timedelta
from typing import Any

import psycopg
from msgspec.structs import replace

from tocsin.clock import to_micros
from tocsin.ids import RunKey
from tocsin.model.status import FINAL, NOT_STOPPED, STATUSES, Reason, RunStatus
from tocsin.store.attempts import returned_steps, sql
from tocsin.store.attempts.leases import days_of, lease_arguments
from tocsin.store.attempts.records import Ending, Result
from tocsin.store.run_sql.overlap_queue import RELEASE_OF_JOBS
from tocsin.store.shards.arrays import array, bytes_array, key_arguments, text_array
from tocsin.store.shards.async_connections import (
    GENERIC_PLANS,
    Connection,
    session_settings,
    transaction,
)
from tocsin.store.shards.connections import CUSTOM_PLANS_SQL
from tocsin.store.shards.day_ranges import Days
from tocsin.store.shards.session import settings_sql
from tocsin.store.shards.wakeups import END_CHANNEL, NODES_CHANNEL, NOTIFY, announce, notifications
from tocsin.store.transitions import attempts
from tocsin.store.workflows import sql as workflow_sql
from tocsin.store.workflows import streams, task_writes
from tocsin.store.workflows.workflow_tasks import WorkflowTask
from tocsin.workflows.history.events import Kind

GENERIC_PLANS_SQL = settings_sql(GENERIC_PLANS, local=True)
# Maximum size in bytes of an output stored in the run's row; longer ones are stored separately.
INLINE_OUTPUT = 1000
_SOON = timedelta(seconds=1)
_CONTINUING = frozenset({Ending.RETRY, Ending.RESUME, Ending.PASS_ON, Ending.POLL})
_WRITES_MORE = _CONTINUING | {Ending.FAILED}


async def finish(conn: Connection, results: Sequence[Result]) -> dict[RunKey, RunStatus]:
    """End these attempts if their leases are still held; return the new status of each run.

    Attempts that await a callback from their target get status `running`: their lease lasts until the deadline
    without renewal, their `suspension` is `callback`, and the worker forgets them. So they use
    no slot and no heartbeats, and are not affected when the worker stops. `callbacks` describes how such a run ends.
    """
    awaiting: set[RunKey] = set()
    if waiting := [result for result in results if result.ending is Ending.CALLBACK]:
        awaiting = await _await_callbacks(conn, waiting)
        results = [result for result in results if result.ending is not Ending.CALLBACK]
        results += [_cancelled(result) for result in waiting if result.lease.key not in awaiting]
    late_blockers: list[RunKey] = []
    ended = await _end(conn, results, late_blockers) if results else {}
    if late_blockers:
        await _release_waiting(conn, late_blockers)
    if retried := [r.lease for r in results if r.lease.of and r.lease.attempt > sql.KEPT_ATTEMPTS]:
        async with session_settings(conn):
            await conn.execute(days_of(retried).bind(sql.DELETE_OLD_ATTEMPTS), lease_arguments(retried))
    await _announce(conn, results, ended)
    return dict.fromkeys(awaiting, RunStatus.RUNNING) | ended


async def _release_waiting(conn: Connection, keys: Sequence[RunKey]) -> None:
    """Let the next runs start after runs whose job got its overlap policy during their attempts."""
    jobs = (array([key.partition for key in keys]), array([key.job_id for key in keys]))
    async with transaction(conn, psycopg.AsyncClientCursor(conn).mogrify(sql.LOCK_JOBS, jobs)):
        await conn.execute(RELEASE_OF_JOBS, jobs)
        await conn.execute(NOTIFY)


async def _announce(
    conn: Connection, results: Sequence[Result], statuses: Mapping[RunKey, RunStatus]
) -> None:
    """Wake the requests that wait for these runs, for the updates that they have answered, or for their streams.

    Scheduled runs are left out: they are many, and few have a waiter.
    """
    awaited = [str(r.lease.key) for r in results if r.lease.on_request and statuses.get(r.lease.key) in FINAL]
    awaited += [
        f"{result.lease.key}/{event.data['id']}"
        for result in results
        if result.workflow_task
        for event in result.workflow_task.events
        if event.kind is Kind.UPDATED
    ]
    awaited += [
        streams.announcement(r.lease.key) for r in results if r.workflow_task and r.workflow_task.emitted
    ]
    is_due_soon = any(map(_needs_node, results))
    await announce(conn, notifications(END_CHANNEL, awaited) + ([(NODES_CHANNEL, "")] if is_due_soon else []))


def _needs_node(result: Result) -> bool:
    """Return whether a run is now due that a node would otherwise find only with its next poll."""
    if result.ending is Ending.PASS_ON:
        return result.delay < _SOON
    return bool(
        result.workflow_task and any(child.token is None for child in result.workflow_task.child_runs)
    )


async def _await_callbacks(conn: Connection, waiting: Sequence[Result]) -> set[RunKey]:
    held = [result.lease for result in waiting]
    arguments = lease_arguments(held)
    arguments["http_statuses"] = [result.http_status for result in waiting]
    arguments["sent"] = [result.sent_secrets for result in waiting]
    arguments["deliveries"] = text_array("{}" if result.is_tracked else None for result in waiting)
    async with session_settings(conn):
        cursor = await conn.execute(days_of(held).bind(attempts.AWAIT_CALLBACK), arguments)
    return {RunKey(job, to_micros(at)) for job, at in await cursor.fetchall()}


def _cancelled(result: Result) -> Result:
    """Return the result of a run that cannot await a callback, because its cancel was requested.

    If the lease is lost, it changes nothing.
    """
    return replace(
        result,
        ending=Ending.CANCELLED,
        reason=Reason.CANCELLED,
        error=f"cancelled on request; {NOT_STOPPED}",
        output=None,
    )


async def _end(
    conn: Connection, results: Sequence[Result], late_blockers: list[RunKey]
) -> dict[RunKey, RunStatus]:
    """End these attempts; those that others wait for since an edit are added to `late_blockers`.

    Locks are taken in a fixed order, which heartbeats follow as well: jobs, workflows by key, other runs by key.
    """
    blocking = [r.lease.key for r in results if r.blocks_others]
    workflows = {r.lease.key for r in results if r.workflow_task or r.lease.is_workflow}
    workflows |= {r.lease.of for r in results if r.lease.of}
    if not blocking and not workflows:
        async with session_settings(conn):
            return await _finish(conn, results, late_blockers)
    cursor = psycopg.AsyncClientCursor(conn)
    jobs = (array([key.partition for key in blocking]), array([key.job_id for key in blocking]))
    first = [cursor.mogrify(sql.LOCK_JOBS, jobs)] if blocking else []
    if workflows:
        first.append(_lock_sql(cursor, workflows))
    remaining = {r.lease.key for r in results} - workflows
    if remaining and sum(map(bool, _by_statement(results))) > 1:
        # Each statement locks its runs in order, but several statements together would not.
        first.append(_lock_sql(cursor, remaining))
    decided, _, _ = _by_statement(results)
    if decided:
        first.append(GENERIC_PLANS_SQL)
    async with transaction(conn, *first):
        ended = await _finish(conn, await returned_steps.revise(conn, results), late_blockers)
        if changes := task_writes.run_changes(*_stored_tasks(decided, ended)):
            await conn.execute(CUSTOM_PLANS_SQL)
            for statement, arguments in changes:
                await conn.execute(statement.encode(), arguments)
        if blocking:
            # This changes no run, and planning it for the recent days takes longer than executing it.
            await conn.execute(GENERIC_PLANS_SQL.encode())
            # A separate statement: its snapshot is newer than the locks and includes the runs that have just ended.
            released = (await conn.execute(RELEASE_OF_JOBS, jobs)).rowcount
            has_activities = any(result.lease.of for result in results if result.blocks_others)
            if released or has_activities:
                await conn.execute(NOTIFY)
            else:
                await conn.execute(sql.NOTIFY_LIMITS, jobs)
    return ended


def _lock_sql(cursor: psycopg.AsyncClientCursor[Any], keys: set[RunKey]) -> str:
    """Return the statement that locks these runs in the order of their keys."""
    if len(keys) > 1:
        return cursor.mogrify(Days.of_keys(keys).bind(workflow_sql.LOCK), key_arguments(list(keys)))
    (key,) = keys
    return cursor.mogrify(workflow_sql.LOCK_ONE, (key.partition, key.job_id, key.scheduled_at))


async def append(conn: Connection, results: Sequence[Result]) -> dict[RunKey, bool]:
    """Store the decisions of workflow tasks that continue and only add events.

    Returns for each workflow whose lease is still held whether new messages have arrived for it.
    """

    async def write(part: Sequence[Result]) -> dict[RunKey, bool]:
        return await task_writes.append(
            conn, *_workflow_tasks(part), lease_arguments([r.lease for r in part])
        )

    async with session_settings(conn):
        stored = await write(results)
    # The connection has generic plans, which can skip a run that a heartbeat changes; see CUSTOM_PLANS.
    if skipped := [result for result in results if result.lease.key not in stored]:
        async with transaction(conn, CUSTOM_PLANS_SQL.decode()):
            stored |= await write(skipped)
    await _announce(conn, results, {})
    return stored


async def _finish(
    conn: Connection, results: Sequence[Result], late_blockers: list[RunKey]
) -> dict[RunKey, RunStatus]:
    stored: list[tuple[Result, RunStatus, bool]] = []
    if decided := [result for result in results if result.workflow_task]:
        endings = [result.ending for result in decided]
        rows = await task_writes.store(conn, *_workflow_tasks(decided), endings, _common_arguments(decided))
        stored += [(decided[n - 1], STATUSES[status], has_policy) for n, status, has_policy in rows]
        if len(decided) < len(results):
            await conn.execute(CUSTOM_PLANS_SQL)
    for statement, arguments, batch in finish_statements(results):
        rows = await (await conn.execute(statement.encode(), arguments)).fetchall()
        stored += [(batch[n - 1], STATUSES[status], has_policy) for n, status, has_policy in rows]
    late_blockers += [
        result.lease.key
        for result, status, has_policy in stored
        if has_policy and not result.blocks_others and status in FINAL
    ]
    return {result.lease.key: status for result, status, _ in stored}


def finish_statements(results: Sequence[Result]) -> list[tuple[str, dict[str, Any], list[Result]]]:
    """Return the statements that end these attempts, with their arguments and results; not for workflow tasks.

    Most attempts need a short one; those that write more than the run's row need a long one.
    """
    _, row_only, with_more_rows = _by_statement(results)
    return [
        (days_of([result.lease for result in batch]).bind(statement), arguments(batch), batch)
        for statement, arguments, batch in (
            (attempts.FINISH_ROW_ONLY, _end_arguments, row_only),
            (attempts.FINISH, _finish_arguments, with_more_rows),
        )
        if batch
    ]


def _by_statement(results: Sequence[Result]) -> tuple[list[Result], list[Result], list[Result]]:
    """Return the workflow tasks, the attempts that need a short statement, and those that need a long one."""
    workflow_tasks: list[Result] = []
    row_only: list[Result] = []
    with_more_rows: list[Result] = []
    for result in results:
        (
            workflow_tasks if result.workflow_task else row_only if _ends_plainly(result) else with_more_rows
        ).append(result)
    return workflow_tasks, row_only, with_more_rows


def _workflow_tasks(results: Sequence[Result]) -> tuple[list[RunKey], list[WorkflowTask]]:
    """Return the keys of the workflows and their workflow tasks."""
    return [result.lease.key for result in results], [
        result.workflow_task for result in results if result.workflow_task
    ]


def _stored_tasks(
    results: Sequence[Result], statuses: Mapping[RunKey, RunStatus]
) -> tuple[list[RunKey], list[WorkflowTask]]:
    """Return the keys of the workflows whose leases were held, and the stored part of their workflow tasks."""
    keys = []
    workflow_tasks = []
    for result in results:
        if (task := result.workflow_task) and (status := statuses.get(result.lease.key)):
            # An unread message has prevented the end, so the decisions after the last input are made again.
            if status is RunStatus.SCHEDULED and result.ending is not Ending.SLEEP:
                task = replace(task, events=task.events_before_last_input)
            keys.append(result.lease.key)
            workflow_tasks.append(task)
    return keys, workflow_tasks


def _ends_plainly(result: Result) -> bool:
    """Return whether only the run's own row is written."""
    output = result.output
    output_fits = output is None or (len(output.content) <= INLINE_OUTPUT and not output.truncated)
    return output_fits and result.has_started and result.ending not in _WRITES_MORE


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
        "deferrals": array([r.deferred_ms for r in results]),
    }


def _finish_arguments(results: Sequence[Result]) -> dict[str, Any]:
    outputs = [(n, r.output) for n, r in enumerate(results, start=1) if r.output is not None]
    return {
        **_common_arguments(results),
        "endings": array([RunStatus.SCHEDULED if r.ending in _CONTINUING else r.ending for r in results]),
        "next_attempts": array([r.lease.attempt + (r.ending is Ending.RETRY) for r in results]),
        "started": [r.has_started for r in results],
        "delays": [r.delay for r in results],
        "poll_urls": [_text(r.poll_url) for r in results],
        "sent": [r.sent_secrets for r in results],
        "tracebacks": [r.traceback and json.dumps(r.traceback) for r in results],
        "suspensions": array([r.suspension for r in results]),
        "releases": text_array([r.release for r in results]),
        "out_n": [n for n, _ in outputs],
        "out_types": [_text(o.content_type) for _, o in outputs],
        "out_sizes": [o.size for _, o in outputs],
        "out_cut": [o.truncated for _, o in outputs],
        "out_content": [o.content for _, o in outputs],
    }


def _text(text: str | None) -> str | None:
    """Return the text without NUL and lone surrogates, which Postgres does not store."""
    if not text:
        return text
    return text.encode(errors="backslashreplace").decode().replace("\x00", "\N{REPLACEMENT CHARACTER}")
