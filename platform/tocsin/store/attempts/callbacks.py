"""Runs that await a callback from their target.

Their worker has left the completion to the target (`results.finish`). Such a run ends by the callback (here), by its
deadline (the reaper), or by a cancel, which needs no worker. Each write is conditional on the lease, so the first one
wins. A callback that arrives before the worker has written the hand-over ends the run as well; the worker then finds
no lease.

The Celery hook reports in batches (`task_reports`). It uses these callbacks for large results, and in release 0.5.0
also to report that a task waits or has begun (`set_state`).
"""

from __future__ import annotations

import hmac
import random
from dataclasses import dataclass
from datetime import timedelta
from typing import Any
from uuid import UUID

from sqlalchemy import Connection as ApiConnection
from sqlalchemy import and_, func, select

from tocsin.errors import ConflictError
from tocsin.ids import RunKey
from tocsin.model.policy import Failure, decide_retry, read_policy
from tocsin.model.status import FINAL, Reason, RunStatus
from tocsin.store.attempts import results, sql
from tocsin.store.attempts.records import Ending, Lease, Result
from tocsin.store.run_sql.overlap_queue import RELEASE_OF_JOBS
from tocsin.store.runs.cancellation import count_ended
from tocsin.store.runs.manual import run_condition
from tocsin.store.runs.output import Output
from tocsin.store.schema.tables import jobs, runs
from tocsin.store.shards.wakeups import NOTIFY
from tocsin.store.transitions import celery_tasks, details


@dataclass(frozen=True, slots=True, kw_only=True)
class Report:
    """Result that a target reports in its callback. `retry`: whether a failure may be retried."""

    succeeded: bool
    error: str | None = None
    output: Output | None = None
    retry: bool = True
    traceback: str | None = None


def complete(conn: ApiConnection, key: RunKey, token: UUID, report: Report) -> bool:
    """End the attempt whose lease has this token; return False without a change when there is none.

    Lock order: jobs (only with an overlap policy), runs; the trigger of a retry is new. Index: runs_pkey.
    """
    attempt = (
        select(
            runs.c.attempt,
            runs.c.task_kind,
            runs.c.past_attempts,
            runs.c.lease_token,
            runs.c.sent_token,
            runs.c.limited.label("has_overlap_policy"),
            runs.c.http_status,
            jobs.c.namespace,
            func.extract("epoch", func.clock_timestamp() - runs.c.started_at).label("elapsed"),
            func.coalesce(runs.c.own["retryPolicy"], jobs.c.definition["retryPolicy"]).label("policy"),
        )
        .join_from(
            runs, jobs, and_(jobs.c.partition_id == runs.c.partition_id, jobs.c.job_id == runs.c.job_id)
        )
        .where(run_condition(key))
    )
    row = conn.execute(attempt).first()
    if row is not None and row.sent_token is not None and set_state(conn, key, token, has_begun=True):
        row = conn.execute(attempt).first()
    stored_token = row.lease_token.bytes if row is not None and row.lease_token is not None else bytes(16)
    if not hmac.compare_digest(stored_token, token.bytes) or row is None:
        return False
    lease = Lease(key=key, attempt=row.attempt, token=token)
    result = result_of(lease, row, report)
    if row.has_overlap_policy:
        conn.exec_driver_sql(sql.LOCK_JOBS, ([key.partition], [key.job_id]))
    ((statement, arguments, _),) = results.finish_statements([result])
    ended = conn.exec_driver_sql(statement, arguments).all()
    count_ended(conn, [(row.namespace, row.task_kind, status) for _, status, _ in ended if status in FINAL])
    if (
        row.has_overlap_policy
        and conn.exec_driver_sql(RELEASE_OF_JOBS, ([key.partition], [key.job_id])).rowcount
    ):
        conn.exec_driver_sql(NOTIFY)
    return bool(ended)


def has_token(conn: ApiConnection, key: RunKey, token: UUID) -> bool:
    """Return whether `complete` may accept this token. Index: runs_pkey."""
    row = conn.execute(select(runs.c.lease_token, runs.c.sent_token).where(run_condition(key))).first()
    return any(stored and hmac.compare_digest(stored.bytes, token.bytes) for stored in row or ())


def set_state(
    conn: ApiConnection,
    key: RunKey,
    token: UUID,
    *,
    has_begun: bool,
    delay: float = 0.0,
    note: str | None = None,
) -> bool:
    """Store that the target has begun or waits for `delay` seconds; return False if the run does not want it."""
    arguments = {
        "partition": key.partition,
        "job": key.job_id,
        "scheduled_at": key.scheduled_at,
        "token": token,
    }
    state = {"has_begun": has_begun, "delay": timedelta(seconds=delay), "note": note}
    return conn.exec_driver_sql(celery_tasks.TARGET_STATE, arguments | state).rowcount == 1


def step_kind(conn: ApiConnection, key: RunKey) -> str | None:
    """Return the kind of a run whose output a workflow receives; None for other runs. Index: runs_pkey."""
    return conn.execute(select(runs.c.task_kind).where(run_condition(key), runs.c.own.has_key("of"))).scalar()


def sent_secrets(conn: ApiConnection, key: RunKey) -> bytes | None:
    """Return the secrets sent to the run's target, encrypted (`store/secrets/sent`). Index: runs_pkey."""
    return conn.execute(select(runs.c.sent_secrets).where(run_condition(key))).scalar()


@dataclass(frozen=True, slots=True, kw_only=True)
class Progress:
    """Progress that a target reports. `extend`: restart the attempt's timeout."""

    percent: int | None = None
    note: str | None = None
    extend: bool = False


def report(conn: ApiConnection, key: RunKey, token: UUID, progress: Progress) -> bool:
    """Store the progress of the run whose lease has this token; return False when there is none.

    An attempt can be extended only within the limit of all attempts: raises ConflictError when the job has none.
    Index: runs_pkey.
    """
    row = conn.execute(
        select(
            runs.c.lease_token,
            func.coalesce(runs.c.own, jobs.c.definition)["retryPolicy"]["totalSec"].label("total"),
        )
        .join_from(
            runs, jobs, and_(jobs.c.partition_id == runs.c.partition_id, jobs.c.job_id == runs.c.job_id)
        )
        .where(run_condition(key), runs.c.status == str(RunStatus.RUNNING))
    ).first()
    stored_token = row.lease_token.bytes if row is not None and row.lease_token is not None else bytes(16)
    if not hmac.compare_digest(stored_token, token.bytes) or row is None:
        return False
    if progress.extend and row.total is None:
        raise ConflictError(
            "the attempt cannot be extended, because the job sets no time limit for all attempts",
            code="no_total",
            fix="set retryPolicy.total in the job, or leave out extend",
        )
    arguments = {
        "partition": key.partition,
        "job": key.job_id,
        "scheduled_at": key.scheduled_at,
        "token": token,
    }
    arguments |= {"percent": progress.percent, "note": progress.note, "extend": progress.extend}
    return conn.exec_driver_sql(details.PROGRESS, arguments).rowcount == 1


def result_of(lease: Lease, row: Any, report: Report) -> Result:
    """Return the result of an attempt under the retry policy in the row of its run."""
    ending = Ending.SUCCEEDED
    delay = timedelta(0)
    if not report.succeeded:
        policy = read_policy(row.policy)
        failure = Failure(reason=Reason.REPORTED, http_status=row.http_status)
        draw = random.random()
        elapsed = float(row.elapsed or 0)
        retry = (
            decide_retry(policy, lease.attempt - (row.past_attempts or 0), failure, draw, elapsed)
            if report.retry
            else None
        )
        ending, delay = (Ending.RETRY, retry.delay) if retry else (Ending.FAILED, delay)
    return Result(
        lease=lease,
        blocks_others=row.has_overlap_policy,
        ending=ending,
        reason=None if report.succeeded else Reason.REPORTED,
        error=report.error,
        traceback=report.traceback,
        http_status=row.http_status,
        delay=delay,
        output=report.output,
    )
