"""JSON representations of stored jobs and runs."""

from __future__ import annotations

import base64
from datetime import datetime, timedelta
from typing import Any

from tocsin.ids import format_job_id, run_id
from tocsin.model.account import LATE, account_of
from tocsin.model.job import JobDocument
from tocsin.model.status import RunOrigin
from tocsin.store.jobs import Job
from tocsin.store.runs.reading import Attempt, Run
from tocsin.store.triggers.occurrences import Occurrence

# Order of the fields of a job document; a schedule lists the fields of all its kinds. Empty objects here hold the
# user's own keys, which keep their order.
_ORDER: dict[str, Any] = JobDocument.model_validate(
    {"name": "x", "task": {"http": {"url": "http://x/"}}}
).document() | {
    "schedule": dict.fromkeys(
        ("cron", "everySec", "anchor", "at", "timeZone", "gap", "fold", "start", "end", "jitterSec")
    )
}


def instant(when: datetime | None) -> str | None:
    """Format a time as RFC 3339 in UTC with microseconds and `Z`."""
    return None if when is None else when.strftime("%Y-%m-%dT%H:%M:%S.%fZ").zfill(27)


def job_view(job: Job) -> dict[str, Any]:
    """Return a job's canonical document with the fields that the server adds."""
    return {
        "jobId": format_job_id(job.job_id),
        **_ordered(job.document, _ORDER),
        "version": job.version,
        "createdAt": instant(job.created_at),
        "updatedAt": instant(job.updated_at),
        "nextRunAt": instant(job.next_run_at),
        "pauseReason": job.pause_reason,
    }


def last_run_view(row: Any) -> dict[str, Any] | None:
    """Return the last run of a job in a list; None for a job without runs."""
    if row is None:
        return None
    return {
        "runId": run_id(row.job_id, row.scheduled_at),
        "nominalTime": instant(row.scheduled_at),
        "status": row.status,
        "reason": row.reason,
        "finishedAt": instant(row.finished_at),
    }


def _ordered(value: dict[str, Any], order: dict[str, Any]) -> dict[str, Any]:
    """Sort keys in the order of the job document, since PostgreSQL does not preserve the order of JSON keys."""
    sorted_value = {key: value[key] for key in order if key in value} | value
    return {
        key: _ordered(inner, order[key]) if isinstance(inner, dict) and order.get(key) else inner
        for key, inner in sorted_value.items()
    }


def _delay(run: Run) -> dict[str, Any] | None:
    """Return the largest part of the delay of a run that has started."""
    row = run.row
    due_at = run.key.scheduled_at + run.jitter
    execution = account_of(
        row, due_at, row.started_at, maintenance=run.maintenance, may_wait=run.had_upstreams
    ).executions[-1]
    cause, waited = execution.longest_wait()
    return {"cause": cause, "sec": _seconds(waited)} if waited > LATE / 2 else None


def run_view(run: Run, *, output: bool = False) -> dict[str, Any]:
    """Return a run, optionally with its output."""
    row = run.row
    started_at, finished_at = row.started_at, row.finished_at
    view = {
        "runId": str(run.key),
        "jobId": format_job_id(run.key.job_id),
        "jobName": run.job_name,
        "nominalTime": instant(run.key.scheduled_at),
        "status": row.status,
        # Clients of the previous release do not know the origin of backfills.
        "origin": RunOrigin.MANUAL if row.origin == RunOrigin.BACKFILL else row.origin,
        "backfill": row.origin == RunOrigin.BACKFILL,
        "notification": bool(row.is_notification),
        "attempt": row.attempt,
        "reason": row.reason,
        "error": row.error,
        "httpStatus": row.http_status,
        "createdAt": instant(row.created_at),
        "firedAt": instant(row.fired_at),
        "startedAt": instant(started_at),
        "finishedAt": instant(finished_at),
        "latenessSec": None
        if started_at is None or row.origin == RunOrigin.BACKFILL
        else _seconds(started_at - run.key.scheduled_at - run.jitter),
        "durationSec": None
        if started_at is None or finished_at is None
        else _seconds(finished_at - started_at),
        "nextAttemptAt": instant(run.next_attempt_at),
        "cancelRequested": row.cancel_requested,
        "progress": row.progress,
        "progressNote": row.progress_note,
        "redriven": row.past_attempts is not None,
        "rerunOf": None if row.rerun_of is None else run_id(run.key.job_id, row.rerun_of),
        "attempts": [_attempt(attempt) for attempt in run.attempts],
    }
    if (view["latenessSec"] or 0) > LATE.total_seconds():
        view["delay"] = _delay(run)
    if row.upstreams is not None:
        view["upstreams"] = [
            {name: upstream[name] for name in ("job", "runId", "status")} for upstream in row.upstreams
        ]
    if output:
        view["output"] = None if run.output is None else output_view(run.output)
        view["task"] = row.changed_task
        view |= _traceback(run)
    return view


def occurrence_view(occurrence: Occurrence) -> dict[str, Any]:
    """Return a scheduled time with its outcome, without empty fields."""
    view = {
        "nominalTime": instant(occurrence.scheduled_at),
        "outcome": occurrence.outcome,
        "runId": occurrence.run_id,
        "status": occurrence.status,
        "reason": occurrence.reason,
        "lastTime": instant(occurrence.last),
        "count": occurrence.count,
        "atLeast": occurrence.at_least,
    }
    return {key: value for key, value in view.items() if value is not None}


def _attempt(attempt: Attempt) -> dict[str, Any]:
    return {
        "attempt": attempt.attempt,
        "startedAt": instant(attempt.started_at),
        "finishedAt": instant(attempt.finished_at),
        "reason": attempt.reason,
        "error": attempt.error,
        "httpStatus": attempt.http_status,
        "worker": attempt.worker,
        **_traceback(attempt),
    }


def _traceback(failure: Run | Attempt) -> dict[str, Any]:
    return {"traceback": failure.traceback} if failure.traceback else {}


def output_view(row: Any) -> dict[str, Any]:
    """Return the stored part of an output: text if it is UTF-8 (without a truncated last character), else base64."""
    content = bytes(row.content)
    view: dict[str, Any] = {
        "contentType": row.content_type,
        "size": row.size,
        "truncated": row.truncated,
    }
    text = _text(content, row.truncated)
    return view | ({"base64": base64.b64encode(content).decode()} if text is None else {"text": text})


def _text(content: bytes, truncated: bool) -> str | None:
    try:
        return content.decode("utf-8")
    except UnicodeDecodeError as error:
        if truncated and error.end == len(content) and len(content) - error.start < 4:
            return content[: error.start].decode("utf-8")
        return None


def _seconds(span: timedelta) -> float:
    return span / timedelta(seconds=1)
