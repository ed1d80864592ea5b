"""Interpretation of the rows that `attempts.CLAIM` returns. Pure."""

from __future__ import annotations

from datetime import datetime
from functools import lru_cache
from typing import Any
from uuid import UUID

from msgspec import convert
from msgspec.structs import replace

from tocsin.clock import to_micros
from tocsin.ids import RunKey
from tocsin.model.status import Overlap, RunOrigin
from tocsin.model.tasks.task_kinds import WORKFLOW
from tocsin.store.attempts.claimed_tasks import ClaimedTask
from tocsin.store.attempts.records import Claimed, Lease, SentTask
from tocsin.workflows.values.json_text import decode_json

_REQUESTED = (RunOrigin.MANUAL, RunOrigin.RERUN)
_NOTHING: dict[str, Any] = {}


def claimed_of(row: Any, lease: Lease, claimed_task: ClaimedTask, of_workflow: Any) -> Claimed:
    """Return the attempt of a row; `of_workflow` has its `workflow_facts`, or is None."""
    own = decode_json(row.own) if row.own else _NOTHING
    task = claimed_task.task
    hold = of_workflow and of_workflow.hold
    if own or row.origin in _REQUESTED or WORKFLOW in task:
        # A detached child that must wait for its parent locks it as well, so that it does not miss the resume.
        parent = own.get("of") or (hold and own.get("parent"))
        workflow = (
            RunKey(UUID(parent["job"]), to_micros(datetime.fromisoformat(parent["at"]))) if parent else None
        )
        lease = replace(lease, of=workflow, is_workflow=WORKFLOW in task, on_request=row.origin in _REQUESTED)
    timeout = own.get("timeoutSec")
    timeout = row.timeout_us / 1e6 if timeout is None else float(timeout)
    return Claimed(
        lease=lease,
        job_name=row.name,
        job=_decoded(row.job) if row.job else _NOTHING,
        task=task,
        is_outline=row.is_outline,
        task_text=claimed_task.cache_key,
        retry_policy=own["retryPolicy"] if "retryPolicy" in own else _decoded(row.retry_policy),
        timeout=timeout if row.poll_left is None else max(0.0, row.poll_left),
        blocks_others=row.limited or row.gate is not None or "gate" in own,
        cancel_requested=row.cancel_requested,
        lateness=row.lateness,
        start_delay=row.start_delay,
        owner=row.owner if own.get("owner") is None else own["owner"],
        time_zone=row.time_zone,
        namespace=row.namespace,
        elapsed=row.elapsed,
        past_attempts=row.past_attempts or 0,
        poll_url=row.poll_url,
        sent_secrets=row.sent_secrets,
        deaths=row.deaths or 0,
        is_poison=row.attempt_age is None,
        passed_on_seconds=row.attempt_age or 0.0,
        pool=own.get("pool") or row.pool,
        release=row.release,
        is_pinned=bool(row.is_pinned),
        is_scheduled=row.origin == RunOrigin.SCHEDULE and row.past_attempts is None,
        is_step="of" in own or "parent" in own,
        stands_for=row.kept_time or row.stands_for,
        upstreams=row.upstreams,
        repeats=row.repeats or 0,
        late_on_purpose=row.late_on_purpose,
        skips_overlap=row.overlap == Overlap.SKIP,
        next_run_in=row.next_run_in or 0.0,
        has_messages=bool(of_workflow and of_workflow.has_messages),
        hold=hold,
        is_workflow_job=bool(of_workflow and of_workflow.is_workflow_job),
        is_sent=row.sent_attempt == lease.attempt,
        sent=row.sent_task and convert(row.sent_task, SentTask),
        start_key=row.start_key,
        first_run_id=own.get("runId"),
    )


@lru_cache(1000)
def _decoded(text: str) -> Any:
    return decode_json(text)
