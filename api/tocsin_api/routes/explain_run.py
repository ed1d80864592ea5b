"""Causes of waiting runs over HTTP: an explanation, its start time, and a fix.

A run can have several causes, most important first. They are derived from the databases only: if the broker loses a
message, its run is reported as queued although workers are free, until the message is published again.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from datetime import datetime
from typing import Literal, get_args

from pydantic import Field
from sqlalchemy import Connection

from tocsin.errors import GoneError, NotFoundError
from tocsin.ids import RunKey
from tocsin.model.explain import skipped
from tocsin.model.responses import Out
from tocsin.model.status import FINAL, Overlap, Reason, RunOrigin, RunStatus
from tocsin.model.tasks.celery_task import NOT_TAKEN
from tocsin.model.tasks.task_kinds import worker_command
from tocsin.model.upstream import Absence, UpstreamState
from tocsin.model.wait import WaitCode
from tocsin.store.cluster import maintenance_mode
from tocsin.store.cluster.workers import describe_slot_holders
from tocsin.store.concurrency.permits import home_of
from tocsin.store.dependencies import states, waits
from tocsin.store.run_sql.held_runs import HELD_UNTIL
from tocsin.store.runs import logs, wait_causes, waiting, waiting_search
from tocsin.store.runs.reading import Run
from tocsin.store.runs.wait_causes import Blocker
from tocsin.store.runs.wait_state import PermitUsage, WaitState, Workers
from tocsin.store.runs.waiting import WaitingRun
from tocsin.store.scheduled_times.occurrences import repair_command
from tocsin.store.shards.transactions import database_now, driver
from tocsin_api.http.request import Call, Operation
from tocsin_api.http.responses import ApiResponse, Json, as_json, serialize

Outcome = Literal["running", "cancelling", "skipped", "ended"]  # codes of runs that do not wait
Code = WaitCode | Outcome


class BlockerOut(Out):
    """Run that another run is waiting for."""

    run_id: str
    job_name: str | None
    status: str | None
    since: datetime | None


class CauseOut(Out):
    """Cause of a run's current status."""

    code: str = Field(json_schema_extra={"enum": [*WaitCode, *get_args(Outcome)]})
    detail: str = Field(description="The cause in one sentence.")
    fix: str | None = Field(description="How to resolve the cause.")
    since: datetime | None
    until: datetime | None = Field(description="Expected end of the wait, if known.")
    blocked_by: list[BlockerOut] = Field(
        description=f"At most {wait_causes.MAX_BLOCKING_RUNS} blocking runs."
    )


class WhyOut(Out):
    """Causes of a run's current status."""

    run_id: str
    status: RunStatus
    waiting: bool = Field(description="Whether the run is waiting; false for running and ended runs.")
    causes: list[CauseOut] = Field(description="Causes, most important first.")


@dataclass(frozen=True, slots=True, kw_only=True)
class Cause:
    """Cause of a run's current status; see `CauseOut`."""

    code: Code
    detail: str
    fix: str | None = None
    since: datetime | None = None
    until: datetime | None = None
    blocked_by: Iterable[Blocker] = ()


_AWAIT_TURN = "Runs get their permits in turn. If no run starts, ask an operator to run `tocsin doctor`."
_PAUSED = Cause(code=WaitCode.PAUSED, detail="The workflow is paused.", fix="Resume the workflow.")


@dataclass(frozen=True, slots=True, kw_only=True)
class _Facts:
    """Run, and related data from the same transaction."""

    run: Run
    now: datetime
    overlap: str
    wait: WaitingRun | None  # None if the run is running or has ended
    runs_ahead: int | None  # in the queue for a permit
    earlier: list[Blocker]
    note: str  # last line of a running attempt's log, if the worker has written it


def why(call: Call) -> ApiResponse:
    """GET /runs/{runId}/why"""
    facts, causes = causes_of(call, call.run)
    status = facts.run.row.status
    is_waiting = status not in FINAL and status != RunStatus.RUNNING
    items = [cause_view(cause) for cause in causes]
    return as_json(
        serialize(WhyOut, run_id=str(facts.run.key), status=status, waiting=is_waiting, causes=items)
    )


def causes_of(call: Call, key: RunKey) -> tuple[_Facts, list[Cause]]:
    """Return the causes of a run's status, most important first, and the facts behind them."""
    facts = call.transaction(key.partition, lambda conn: _facts(conn, call, key))
    return facts, list(_causes(call, facts))


def _facts(conn: Connection, call: Call, key: RunKey) -> _Facts:
    run = call.read_run(conn, key)
    earlier: list[Blocker] = []
    if run.row.reason == Reason.OVERLAP:
        earlier = wait_causes.running_at(conn, key, run.row.finished_at or key.scheduled_at)
    elif run.row.status == RunStatus.WAITING and run.row.reason != Reason.LIMIT:
        earlier = wait_causes.earlier_runs(conn, key)
    has_wait = not run.final and run.row.status != RunStatus.RUNNING
    wait = waiting.of_run(driver(conn), key, run.next_attempt_at) if has_wait else None
    if has_wait and (wait is None or wait.status != run.row.status):
        # The run has changed between the two statements. A second change in so short a time is reported as it is.
        run = call.read_run(conn, key)
        wait = waiting.of_run(driver(conn), key, run.next_attempt_at)
    return _Facts(
        run=run,
        now=database_now(conn),
        overlap=wait_causes.overlap_of(conn, key),
        wait=wait,
        runs_ahead=wait_causes.runs_ahead(conn, key) if run.row.reason == Reason.LIMIT else None,
        earlier=earlier,
        note=logs.last_note(conn, key, run.row.attempt) if run.row.status == RunStatus.RUNNING else "",
    )


def _causes(call: Call, facts: _Facts) -> Iterable[Cause]:
    row = facts.run.row
    if row.cancel_requested and row.status not in FINAL:
        yield Cause(code="cancelling", detail="Cancellation was requested; the worker is stopping the run.")
    match row.status:
        case RunStatus.SCHEDULED if cause := _not_due(facts):
            yield cause
        case RunStatus.SCHEDULED | RunStatus.WAITING | RunStatus.QUEUED if facts.wait is not None:
            yield from _waiting(call, facts, facts.wait)
        case RunStatus.RUNNING if facts.note.startswith(logs.WAITING_NOTE):
            yield Cause(
                code="running",
                detail=f"Attempt {row.attempt} waits for Kubernetes: {facts.note[len(logs.WAITING_NOTE) : -1]}",
                fix="Remove this cause in the cluster, or cancel the run and correct the job.",
                since=row.attempt_started_at,
            )
        case RunStatus.RUNNING:
            yield Cause(
                code="running",
                detail=f"{row.lease_owner or 'A worker'} executes attempt {row.attempt}.",
                since=row.attempt_started_at,
                until=row.deadline_at,
            )
        case RunStatus.SKIPPED:
            yield _skipped(facts)
        case _:
            yield Cause(code="ended", detail=f"The run has ended: {row.status}.", since=row.finished_at)


def _not_due(facts: _Facts) -> Cause | None:
    """Return the cause of a scheduled run that waits for its time, its target, a resume or an event."""
    reason = facts.run.row.reason
    due = facts.run.next_attempt_at
    if reason == Reason.PAUSED:
        return _PAUSED
    if reason == Reason.JOB_PAUSED:
        fix = f"Resume the job: `tocsin job resume {facts.run.job_name}`. Cancel the run if it is not needed."
        return Cause(code=WaitCode.PAUSED, detail="The job was paused before this run began.", fix=fix)
    if reason == Reason.POLLING:
        detail = "The target is still processing the run; tocsin will poll it again."
        return Cause(code=WaitCode.POLLING, detail=detail, until=due)
    if reason == Reason.SLEEPING:
        detail = "The workflow waits for an activity, a timer or a message."
        return Cause(code=WaitCode.SLEEPING, detail=detail, until=due)
    if reason != Reason.UPSTREAM and due is not None and due > facts.now:
        return _due_later(facts, due)
    return None


def _waiting(call: Call, facts: _Facts, wait: WaitingRun) -> Iterable[Cause]:
    """Yield the causes of a run that is due. The first one has the code that the list of waiting runs shows."""
    state = WaitState(call.settings, waiting_search.in_transaction)
    match code := state.cause_of(wait):
        case WaitCode.PAUSED:
            yield _PAUSED
        case WaitCode.UPSTREAM:
            yield from _behind_upstream(call, facts, wait.since)
        case WaitCode.OVERLAP:
            yield _behind_own_job(facts, wait.since)
        case WaitCode.SHARED_LIMIT | WaitCode.RATE | WaitCode.TEAM_LIMIT:
            yield _behind_limit(call, facts, wait, state, code)
        case WaitCode.MAINTENANCE if maintenance := _maintenance(call):
            yield maintenance
        case WaitCode.NOT_FIRED:
            yield Cause(
                code=code,
                detail="The run is due, but no beat node has sent it to a worker.",
                fix="Ask an operator to run `tocsin doctor`: a node may be down.",
                since=wait.since,
            )
        case WaitCode.BROKER_DOWN:
            yield Cause(
                code=code,
                detail="The broker has not accepted the run yet.",
                fix="Ask an operator to run `tocsin doctor`: the broker may be down.",
                since=wait.since,
            )
            yield _queued(call, wait, state)
        case _ if wait.status == RunStatus.QUEUED:
            yield _queued(call, wait, state)
        case _:
            yield Cause(
                code=WaitCode.QUEUED, detail="The run is due and is being sent to a worker.", since=wait.since
            )


def upstream_states(call: Call, key: RunKey) -> tuple[waits.Wait | None, list[UpstreamState]]:
    """Return the wait of a run for upstream jobs, if it has one, and their states."""
    wait = call.transaction(key.partition, lambda conn: waits.of_run(driver(conn), key))
    if wait is None:
        return None, []
    shards = call.settings.shards
    period = wait.period
    return wait, [states.read(shards, call.namespace, name, [period])[period] for name in wait.names]


def _behind_upstream(call: Call, facts: _Facts, since: datetime) -> Iterable[Cause]:
    """Yield a cause for each upstream job that does not suffice; those that need a repair first."""
    wait, upstream = upstream_states(call, facts.run.key)
    missing = wait and wait.missing(upstream)
    if wait is None or not missing:
        yield _maintenance(call) or Cause(
            code=WaitCode.UPSTREAM,
            detail="Its upstream jobs have ended; a node is about to start the run.",
            since=since,
        )
        return
    for state in sorted(missing, key=lambda state: state.in_progress):
        blockers = [
            Blocker(key=key, job_name=state.name, status=status, since=None, stands_for=at)
            for key, at, status in filter(None, [state.obstacle])
        ]
        yield Cause(
            code=WaitCode.UPSTREAM,
            detail=f"The run waits: {missing[state]}.",
            fix=_upstream_fix(call, state),
            since=since,
            until=None if wait.give_up_at == HELD_UNTIL else wait.give_up_at,
            blocked_by=blockers,
        )


def _upstream_fix(call: Call, state: UpstreamState) -> str:
    """Return the advice for an upstream job. A failed workflow needs a repair, unless it is past the retention."""
    is_failed_workflow = state.is_workflow and state.failed and not state.in_progress
    if not is_failed_workflow or state.obstacle is None or state.absence not in (None, Absence.PAUSED):
        return state.fix
    key = state.obstacle.key
    try:
        command = call.transaction(key.partition, lambda conn: repair_command(conn, call.read_run(conn, key)))
    except GoneError, NotFoundError:
        return state.fix
    if command is None:
        return (
            f"The workflow {key} has no failure to continue from. Reset it to an event of its history, or set"
            " `after.when` to `ended` to start without it."
        )
    return f"Correct the cause, then repair it: `{command}`."


def _maintenance(call: Call) -> Cause | None:
    maintenance = maintenance_mode.read(call.settings.shards)
    if maintenance is None:
        return None
    return Cause(
        code=WaitCode.MAINTENANCE,
        detail=f"Maintenance mode is on, so no runs start{f': {maintenance.reason}' if maintenance.reason else ''}.",
        fix="Wait until maintenance ends, or ask an operator.",
        since=maintenance.since,
    )


def _due_later(facts: _Facts, due: datetime) -> Cause:
    row = facts.run.row
    if row.reason == Reason.RESUMED and (row.error or "").startswith(NOT_TAKEN):
        return Cause(code=WaitCode.BACKOFF, detail=f"Waiting, because {row.error.rstrip('.')}.", until=due)
    if row.reason == Reason.RESUMED:
        detail = (
            f"Waiting for another worker: {row.error}." if row.error else "Another worker resumes the run."
        )
        return Cause(code=WaitCode.BACKOFF, detail=detail, until=due)
    if row.attempt:
        return Cause(
            code=WaitCode.BACKOFF,
            detail=f"Attempt {row.attempt} failed; the next attempt follows the job's retry policy.",
            fix=f"If the cause is corrected, do not wait: `tocsin run start-now {facts.run.key}`.",
            until=due,
        )
    if facts.run.jitter and row.origin == RunOrigin.MANUAL:
        return Cause(
            code=WaitCode.SCHEDULED_LATER, detail="The workflow waits for the end of its delay.", until=due
        )
    return Cause(code=WaitCode.SCHEDULED_LATER, detail="The run is scheduled for later.", until=due)


def _queued(call: Call, wait: WaitingRun, state: WaitState) -> Cause:
    """Return the cause of a run that is in the queue of its tier, pool and kind."""
    queue = f"tier {wait.tier}, pool {wait.pool}" + (f", {wait.kind} jobs" if wait.kind != "http" else "")
    code = state.worker_cause(wait)
    fix = None
    workers = state.workers(wait.tier, wait.pool, wait.kind)
    if code == WaitCode.NO_WORKER and workers.out_of_service:
        detail = f"No worker takes runs of {queue}; {workers.out_of_service} are out of service."
        fix = "Put a worker back into service."
    elif code == WaitCode.NO_WORKER:
        detail = f"No worker takes runs of {queue}."
        fix = f"Start a worker: {worker_command(wait.kind, wait.tier, wait.pool)}"
    elif target := wait.awaited_target:
        detail = f"Waiting for {target}, which gets no further slots for now.{_holders(call, workers)}"
        fix = f"Check why {target} is slow or unreachable. If it is healthy, ask an operator for more slots."
    elif code == WaitCode.WORKERS_FULL:
        detail = f"The workers for {queue} have no free slot.{_holders(call, workers)}"
        fix = "Wait, or start another worker."
    else:
        detail = f"The run is in the queue of {queue}."
    return Cause(code=code, detail=detail, fix=fix, since=wait.since)


def _holders(call: Call, workers: Workers) -> str:
    """Return a sentence about the targets with the most slots. Only operators see those of other teams."""
    holders = [
        holder
        if call.principal.operator or holder.team == call.namespace
        else holder._replace(target="other teams")
        for holder in workers.slot_holders
    ]
    return f" Slots in use: {describe_slot_holders(holders)}." if holders else ""


def _behind_own_job(facts: _Facts, since: datetime) -> Cause:
    if facts.overlap == Overlap.SKIP:
        detail = "Earlier runs of the job are late, and have not ended."
        return Cause(code=WaitCode.OVERLAP, detail=detail, since=since, blocked_by=facts.earlier)
    return Cause(
        code=WaitCode.OVERLAP,
        detail="The job queues overlapping runs, and earlier runs have not ended.",
        fix="Cancel the earlier run if it hangs, or raise `concurrency.max` of the job.",
        since=since,
        blocked_by=facts.earlier,
    )


def _behind_limit(call: Call, facts: _Facts, wait: WaitingRun, state: WaitState, code: WaitCode) -> Cause:
    """Return the cause of a run without a permit. The permits are stored in the partition of the team."""
    team = call.namespace
    home = home_of(call.namespace)
    limit_key = f"{team}/" if code == WaitCode.TEAM_LIMIT or wait.limit_key is None else wait.limit_key
    holders = call.transaction(home, lambda conn: wait_causes.permit_holders(conn, home, limit_key))
    blockers = [blocker for holder in holders if (blocker := _with_job_name(call, holder))]
    key = limit_key.partition("/")[2]
    limit_name = f'"{key}"' if not key.startswith(" ") else "the limit of this job"
    usage = state.permits(team).get(limit_key, PermitUsage())
    contact = call.settings.policy.quotas.contact
    if code == WaitCode.SHARED_LIMIT:
        detail = f"Waiting for a free slot in {limit_name} ({usage.running} of {wait.max_running} in use)."
        is_full = usage.running >= (wait.max_running or 0)
        fix = "Cancel a run that hangs, or raise the limit." if is_full else _AWAIT_TURN
    elif code == WaitCode.RATE:
        detail = f"Waiting for the rate of {limit_name} ({wait.per_minute} runs a minute)."
        fix = "Wait, or raise `concurrency.perMinute`."
    elif state.is_quota_full(team):
        detail = f"The team {team} has reached its limit of concurrent runs."
        fix = f"Cancel a run that hangs, or ask {contact} for a higher limit."
    elif state.is_quota_rate_reached(team):
        detail = f"The team {team} has reached its limit of runs a minute."
        fix = f"Wait, or ask {contact} for a higher limit."
    else:
        detail = f"Waiting for a permit under the quota of the team {team}, which has room."
        fix = _AWAIT_TURN
    ahead = f" Runs ahead of it: {facts.runs_ahead}." if facts.runs_ahead else ""
    if state.worker_cause(wait) == WaitCode.NO_WORKER:  # then other runs may pass it
        without_worker = _queued(call, wait, state)
        ahead += f" {without_worker.detail}"
        fix += f" {without_worker.fix}"
    return Cause(code=code, detail=detail + ahead, fix=fix, since=wait.since, blocked_by=blockers)


def _with_job_name(call: Call, holder: Blocker) -> Blocker | None:
    return call.transaction(
        holder.key.partition, lambda conn: wait_causes.named(conn, holder, call.namespace)
    )


def _skipped(facts: _Facts) -> Cause:
    row = facts.run.row
    _, detail, fix = skipped(row.reason, row.error, facts.overlap)
    return Cause(code="skipped", detail=detail, fix=fix, since=row.finished_at, blocked_by=facts.earlier)


def cause_view(cause: Cause) -> Json:
    """Return a cause as `CauseOut`."""
    blockers = [serialize(BlockerOut, blocker, run_id=str(blocker.key)) for blocker in cause.blocked_by]
    return serialize(CauseOut, cause, blocked_by=blockers)


OPERATIONS = (
    Operation(
        "explainRun",
        "GET",
        "/runs/{run_id}/why",
        why,
        "Explain what a run waits for",
        tag="runs",
        response=WhyOut,
        problems=("not_found", "gone"),
    ),
)
