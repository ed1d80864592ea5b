"""Reports of Celery workers about their tasks, stored in batches.

The runs are read without a lock, `model/delivery.py` decides, and a write succeeds only if its run has not changed
meanwhile. Otherwise the report takes part in the next round. So reads and states can have generic plans.

The token of an expired lease stays valid until a later copy of the message begins. A report with that token takes the
run back from the worker that is looking for the task.
"""

from __future__ import annotations

import hmac
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Any
from uuid import UUID

from msgspec.structs import replace
from sqlalchemy import Connection as ApiConnection

from tocsin.clock import to_micros
from tocsin.ids import RunKey
from tocsin.model.delivery import AwaitedAttempt, Progress, Verdict, decide_progress, read_delivery
from tocsin.model.status import FINAL, NOT_STOPPED, Reason
from tocsin.store.attempts import callbacks, results
from tocsin.store.attempts.records import Lease, Result
from tocsin.store.run_sql import time_limits
from tocsin.store.shards import partition_locations
from tocsin.store.shards.arrays import array, key_arguments, run_arguments, text_array
from tocsin.store.shards.async_connections import Connection, execute_long
from tocsin.store.shards.day_ranges import Days
from tocsin.store.shards.shard_connection import ShardConnection
from tocsin.store.transitions import celery_tasks
from tocsin.telemetry.metrics import run_ended

MAX_ROUNDS = 5
OVERDUE = (
    f"the task has exceeded its timeout, and is not repeated because it still runs; {NOT_STOPPED};"
    " set time_limit to stop it"
)

# Index: runs_pkey of the scheduled days, jobs_pkey.
READ = f"""
SELECT k.n, r.version, r.attempt, r.past_attempts, r.lease_token, r.sent_token, r.cancel_requested, r.delivery,
       r.deadline_at, r.lease_expires_at, r.http_status, r.limited AS has_overlap_policy, j.namespace,
       j.gate IS NOT NULL OR (r.own ? 'gate') IS TRUE AS has_limit, r.own -> 'of' AS workflow,
       coalesce(r.own, j.definition) -> 'retryPolicy' AS policy, {time_limits.timeout("j")} AS timeout,
       r.started_at + {time_limits.total("j")} AS total_end, statement_timestamp() AS now,
       date_part('epoch', statement_timestamp() - r.started_at) AS elapsed
FROM unnest(%(partitions)s::int2[], %(jobs)s::uuid[], %(scheduled_times)s::timestamptz[])
     WITH ORDINALITY AS k (partition_id, job_id, scheduled_at, n)
CROSS JOIN LATERAL (
    SELECT *, xmin::text AS version FROM runs r WHERE r.partition_id = k.partition_id AND r.job_id = k.job_id
      AND r.scheduled_at = k.scheduled_at AND ON_DAYS(r.scheduled_at) LIMIT 1) r
CROSS JOIN LATERAL (SELECT * FROM jobs j WHERE j.partition_id = k.partition_id AND j.job_id = k.job_id LIMIT 1) j
WHERE r.task_kind = 'celery' AND r.status IN ('scheduled', 'queued', 'running')
"""


@dataclass(frozen=True, slots=True, eq=False)
class TaskReport:
    """Progress or outcome of the task of a run."""

    key: RunKey
    token: UUID
    content: Progress | callbacks.Report
    note: str | None = None


_Change = tuple[TaskReport, Any, AwaitedAttempt]  # with the row that was read


async def store(
    generic: ShardConnection, custom: ShardConnection, reports: Sequence[TaskReport]
) -> list[Verdict]:
    """Store the reports through connections with generic and custom plans. Raises ShardUnavailableError."""
    verdicts: dict[TaskReport, Verdict] = {}
    for _ in range(MAX_ROUNDS):
        # A round takes the first open report of each run.
        if open_reports := {report.key: report for report in reversed(reports) if report not in verdicts}:
            verdicts |= await _store_round(generic, custom, list(open_reports.values()))
    return [verdicts.get(report, Verdict.UNAVAILABLE) for report in reports]


async def _store_round(
    generic: ShardConnection, custom: ShardConnection, reports: Sequence[TaskReport]
) -> dict[TaskReport, Verdict]:
    verdicts: dict[TaskReport, Verdict] = {}
    endings: list[tuple[TaskReport, str, Result]] = []

    async def store_states(conn: Connection) -> None:
        keys = [report.key for report in reports]
        changes = list[_Change]()
        cursor = await execute_long(conn, Days.of_keys(keys).bind(READ), key_arguments(keys), named_rows=True)
        rows = {keys[row.n - 1]: row for row in await cursor.fetchall()}
        away = await partition_locations.away_async(conn, (key.partition for key in keys if key not in rows))
        for report in reports:
            row: Any = rows.get(report.key)
            decision = Verdict.UNAVAILABLE if report.key.partition in away else _decide(report, row)
            if isinstance(decision, Verdict):
                verdicts[report] = decision
            elif isinstance(decision, Result):
                endings.append((report, row.namespace, decision))
            else:
                changes.append((report, row, decision))
        for report, _, attempt in await _write(conn, changes) if changes else ():
            if isinstance(report.content, Progress):
                is_holder = attempt.delivery.holder == report.content.holder
                verdicts[report] = Verdict.ACCEPTED if is_holder else Verdict.DUPLICATE

    await generic.run(store_states)
    if endings:
        statuses = await custom.run(lambda conn: results.finish(conn, [result for *_, result in endings]))
        for report, namespace, _ in endings:
            if status := statuses.get(report.key):
                verdicts[report] = (
                    Verdict.REFUSED if isinstance(report.content, Progress) else Verdict.ACCEPTED
                )
                if status in FINAL:
                    run_ended(namespace, "celery", status)
    return verdicts


def _decide(report: TaskReport, row: Any) -> Verdict | Result | AwaitedAttempt:
    if row is None:
        return Verdict.REFUSED
    content = report.content
    has_lease = _is_token(row.lease_token, report)
    if has_lease and isinstance(content, callbacks.Report):
        return _result(report, row, content)
    if row.cancel_requested or not (has_lease or _is_token(row.sent_token, report)):
        return Verdict.REFUSED
    attempt = AwaitedAttempt(delivery=read_delivery(row.delivery))
    if isinstance(content, callbacks.Report):  # takes the run back, and ends it in the next round
        return replace(attempt, deadline=row.now + row.timeout, lease_end=row.now + row.timeout)
    if has_lease:
        attempt = replace(attempt, deadline=row.deadline_at, lease_end=row.lease_expires_at)
    decision = decide_progress(attempt, report.token, content, row.now, row.timeout, row.total_end)
    if (
        has_lease
        and not isinstance(decision, Verdict)
        and _is_running(decision)
        and decision.deadline <= row.now
    ):
        failure = callbacks.Report(succeeded=False, error=OVERDUE, retry=False)
        return replace(_result(report, row, failure), reason=Reason.TIMEOUT)
    return decision


def _is_token(stored: UUID | None, report: TaskReport) -> bool:
    return stored is not None and hmac.compare_digest(stored.bytes, report.token.bytes)


def _is_running(attempt: AwaitedAttempt) -> bool:
    return attempt.delivery.state == "running"


def _result(report: TaskReport, row: Any, outcome: callbacks.Report) -> Result:
    parent = row.workflow and RunKey(
        UUID(row.workflow["job"]), to_micros(datetime.fromisoformat(row.workflow["at"]))
    )
    lease = Lease(key=report.key, attempt=row.attempt, token=report.token, of=parent, on_request=not parent)
    return replace(
        callbacks.result_of(lease, row, outcome), blocks_others=row.has_overlap_policy or row.has_limit
    )


async def _write(conn: Connection, changes: Sequence[_Change]) -> list[_Change]:
    """Return the changes whose runs had not changed meanwhile."""
    reports, rows, attempts = zip(*changes, strict=True)
    keys = [report.key for report in reports]
    arguments = key_arguments(keys) | {
        "versions": array([row.version for row in rows]),
        "tokens": array([report.token for report in reports]),
        "starts": array([getattr(report.content, "state", None) == "starting" for report in reports]),
        "deliveries": text_array(attempt.delivery.stored() for attempt in attempts),
        "deadlines": array([attempt.deadline for attempt in attempts]),
        "lease_ends": array([attempt.lease_end for attempt in attempts]),
        "notes": text_array(report.note for report in reports),
    }
    cursor = await execute_long(conn, Days.of_keys(keys).bind(celery_tasks.STORE_PROGRESS), arguments)
    return [changes[n - 1] for (n,) in await cursor.fetchall()]


def note_probe(conn: ApiConnection, key: RunKey, token: str) -> None:
    """Store that a probe has reached a Celery worker, unless the task has been reported before it."""
    conn.exec_driver_sql(celery_tasks.OVERTAKE, run_arguments(key) | {"token": token})
