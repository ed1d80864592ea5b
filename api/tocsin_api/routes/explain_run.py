"""Causes of waiting runs over HTTP: an explanation, its start time, and a fix.

A run can have several causes, most important first. They are derived from the databases only: if the broker loses a
message, its run is reported as queued although workers are free, until the message is published again.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Literal

from pydantic import Field
from sqlalchemy import Connection

from tocsin.config.queues import release_pool
from tocsin.errors import GoneError, NotFoundError
from tocsin.ids import RunKey
from tocsin.model.explain import skipped
from tocsin.model.responses import Out
from tocsin.model.status import FINAL, Overlap, Reason, RunOrigin, RunStatus
from tocsin.model.tasks.task_kinds import worker_command
from tocsin.model.upstream import Absence, UpstreamState
from tocsin.store.cluster import maintenance_mode
from tocsin.store.cluster.workers import describe_slot_holders
from tocsin.store.concurrency.permits import home_of
from tocsin.store.dependencies import states, waits
from tocsin.store.run_sql.held_runs import HELD_UNTIL
from tocsin.store.runs import logs, wait_causes
from tocsin.store.runs.reading import Run
from tocsin.store.runs.wait_causes import Blocker, SharedLimit
from tocsin.store.scheduled_times.occurrences import repair_command
from tocsin.store.shards.transactions import database_now, driver
from tocsin_api.http.request import Call, Operation
from tocsin_api.http.responses import ApiResponse, Json, as_json, serialize

GRACE = timedelta(seconds=10)  # normal delay until a node publishes a due run
Code = Literal[
    "backoff", "scheduled_later", "maintenance", "not_fired", "shared_limit", "team_limit", "rate", "overlap",
    "no_worker", "workers_full", "broker_down", "queued", "polling", "sleeping", "paused", "running",
    "cancelling", "skipped", "ended", "upstream",
]  # fmt: skip


class BlockerOut(Out):
    """Run that another run is waiting for."""

    run_id: str
    job_name: str | None
    status: str | None
    since: datetime | None


class CauseOut(Out):
    """Cause of a run's current status."""

    code: Code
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


_PAUSED = Cause(code="paused", detail="The workflow is paused.", fix="Resume the workflow.")


@dataclass(frozen=True, slots=True, kw_only=True)
class _Facts:
    """Run, and related data from the same transaction."""

    run: Run
    now: datetime
    pool: str
    overlap: str
    limit: SharedLimit | None
    earlier: list[Blocker]
    unconfirmed: bool
    awaited_target: str | None  # see `wait_causes.awaited_target`
    note: str  # last line of a running attempt's log, if the worker has written it


def why(call: Call) -> ApiResponse:
    """GET /runs/{runId}/why"""
    facts, causes = causes_of(call, call.run)
    status = facts.run.row.status
    waiting = status not in FINAL and status != RunStatus.RUNNING
    items = [cause_view(cause) for cause in causes]
    return as_json(serialize(WhyOut, run_id=str(facts.run.key), status=status, waiting=waiting, causes=items))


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
    pool, overlap = wait_causes.pool_and_overlap(conn, key)
    return _Facts(
        run=run,
        now=database_now(conn),
        pool=release_pool((run.row.own or {}).get("pool") or pool, run.row.release),
        overlap=overlap,
        limit=wait_causes.shared_limit(conn, key) if run.row.reason == Reason.LIMIT else None,
        earlier=earlier,
        note=logs.last_note(conn, key, run.row.attempt) if run.row.status == RunStatus.RUNNING else "",
        awaited_target=wait_causes.awaited_target_of(conn, key),
        unconfirmed=run.row.status == RunStatus.QUEUED
        and wait_causes.is_unconfirmed(conn, key, run.row.fired_at),
    )


def _causes(call: Call, facts: _Facts) -> Iterable[Cause]:
    row = facts.run.row
    if row.cancel_requested and row.status not in FINAL:
        yield Cause(code="cancelling", detail="Cancellation was requested; the worker is stopping the run.")
    match row.status:
        case RunStatus.QUEUED:
            yield from _queued(call, facts)
        case RunStatus.WAITING:
            yield _behind_limit(call, facts, facts.limit) if facts.limit else _behind_own_job(facts)
        case RunStatus.SCHEDULED:
            yield from _scheduled(call, facts)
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


def _scheduled(call: Call, facts: _Facts) -> Iterable[Cause]:
    """Yield the causes of a run that waits for its trigger, its target, or an event of its workflow."""
    row, due = facts.run.row, facts.run.next_attempt_at
    if facts.limit is not None:
        yield _behind_limit(call, facts, facts.limit)
    elif row.reason == Reason.UPSTREAM:
        yield from _behind_upstream(call, facts)
    elif row.reason == Reason.PAUSED:
        yield _PAUSED
    elif row.reason == Reason.JOB_PAUSED:
        fix = f"Resume the job: `tocsin job resume {facts.run.job_name}`. Cancel the run if it is not needed."
        yield Cause(code="paused", detail="The job was paused before this run began.", fix=fix)
    elif row.reason == Reason.POLLING:
        yield Cause(
            code="polling",
            detail="The target is still processing the run; tocsin will poll it again.",
            until=due,
        )
    elif row.reason == Reason.SLEEPING:
        yield Cause(
            code="sleeping", detail="The workflow waits for an activity, a timer or a message.", until=due
        )
    elif due is not None and due > facts.now:
        yield _due_later(facts, due)
    elif maintenance := _maintenance(call):
        yield maintenance
    elif due is None or facts.now - due > GRACE:
        yield Cause(
            code="not_fired",
            detail="The run is due, but no beat node has sent it to a worker.",
            fix="Ask an operator to run `tocsin doctor`: a node may be down.",
            since=due,
        )
    else:
        yield Cause(code="queued", detail="The run is due and is being sent to a worker.", since=due)


def upstream_states(call: Call, key: RunKey) -> tuple[waits.Wait | None, list[UpstreamState]]:
    """Return the wait of a run for upstream jobs, if it has one, and their states."""
    wait = call.transaction(key.partition, lambda conn: waits.of_run(driver(conn), key))
    if wait is None:
        return None, []
    shards, period = call.settings.shards, wait.period
    return wait, [states.read(shards, call.namespace, name, [period])[period] for name in wait.names]


def _behind_upstream(call: Call, facts: _Facts) -> Iterable[Cause]:
    """Yield a cause for each upstream job that does not suffice; those that need a repair first."""
    key, since = facts.run.key, facts.run.row.created_at
    wait, upstream = upstream_states(call, key)
    missing = wait and wait.missing(upstream)
    if wait is None or not missing:
        yield _maintenance(call) or Cause(
            code="upstream",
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
            code="upstream", detail=f"The run waits: {missing[state]}.", fix=_upstream_fix(call, state), since=since,
            until=None if wait.give_up_at == HELD_UNTIL else wait.give_up_at, blocked_by=blockers,
        )  # fmt: skip


def _upstream_fix(call: Call, state: UpstreamState) -> str:
    """Return the advice for an upstream job. A failed workflow needs a repair, unless it is past the retention."""
    is_failed_workflow = state.is_workflow and state.failed and not state.in_progress
    if not is_failed_workflow or state.obstacle is None or state.absence not in (None, Absence.PAUSED):
        return state.fix
    key = state.obstacle.key
    try:
        command = call.transaction(key.partition, lambda conn: repair_command(conn, call.read_run(conn, key)))
    except (GoneError, NotFoundError):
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
        code="maintenance",
        detail=f"Maintenance mode is on, so no runs start{f': {maintenance.reason}' if maintenance.reason else ''}.",
        fix="Wait until maintenance ends, or ask an operator.",
        since=maintenance.since,
    )


def _due_later(facts: _Facts, due: datetime) -> Cause:
    row = facts.run.row
    if row.reason == Reason.RESUMED:
        detail = (
            f"Waiting for another worker: {row.error}." if row.error else "Another worker resumes the run."
        )
        return Cause(code="backoff", detail=detail, until=due)
    if row.attempt:
        return Cause(
            code="backoff",
            detail=f"Attempt {row.attempt} failed; the next attempt follows the job's retry policy.",
            fix=f"If the cause is corrected, do not wait: `tocsin run start-now {facts.run.key}`.",
            until=due,
        )
    if facts.run.jitter and row.origin == RunOrigin.MANUAL:
        return Cause(code="scheduled_later", detail="The workflow waits for the end of its delay.", until=due)
    return Cause(code="scheduled_later", detail="The run is scheduled for later.", until=due)


def _queued(call: Call, facts: _Facts) -> Iterable[Cause]:
    """Yield the causes of a run that is in the queue of its tier, pool and kind."""
    row = facts.run.row
    if facts.unconfirmed and facts.now - row.fired_at > GRACE:
        yield Cause(
            code="broker_down",
            detail="The broker has not accepted the run yet.",
            fix="Ask an operator to run `tocsin doctor`: the broker may be down.",
            since=row.fired_at,
        )
    queue = f"tier {row.tier}, pool {facts.pool}" + (
        f", {row.task_kind} jobs" if row.task_kind != "http" else ""
    )
    spread = call.settings.queue_spread
    workers = call.first_shard(
        lambda conn: wait_causes.workers_of(conn, row.tier, facts.pool, row.task_kind, spread)
    )
    if not workers.serving:
        cordoned = workers.out_of_service
        yield Cause(
            code="no_worker",
            detail=f"No worker takes runs of {queue}"
            + (f"; {cordoned} are out of service." if cordoned else "."),
            fix="Put a worker back into service."
            if cordoned
            else f"Start a worker: {worker_command(row.task_kind, row.tier, facts.pool)}",
            since=row.fired_at,
        )
    elif target := facts.awaited_target:
        yield Cause(
            code="workers_full",
            detail=f"Waiting for {target}, which gets no further slots for now.{_holders(call, workers)}",
            fix=f"Check why {target} is slow or unreachable. If it is healthy, ask an operator for more slots.",
            since=row.fired_at,
        )
    elif facts.awaited_target is not None or workers.running >= workers.slots:
        yield Cause(
            code="workers_full",
            detail=f"The workers for {queue} have no free slot.{_holders(call, workers)}",
            fix="Wait, or start another worker.",
            since=row.fired_at,
        )
    else:
        yield Cause(code="queued", detail=f"The run is in the queue of {queue}.", since=row.fired_at)


def _holders(call: Call, workers: wait_causes.Workers) -> str:
    """Return a sentence about the targets with the most slots. Only operators see those of other teams."""
    holders = [
        holder
        if call.principal.operator or holder.team == call.namespace
        else holder._replace(target="other teams")
        for holder in workers.slot_holders
    ]
    return f" Slots in use: {describe_slot_holders(holders)}." if holders else ""


def _behind_own_job(facts: _Facts) -> Cause:
    if facts.overlap == Overlap.SKIP:
        detail = "Earlier runs of the job are late, and have not ended."
        return Cause(code="overlap", detail=detail, since=facts.run.row.created_at, blocked_by=facts.earlier)
    return Cause(
        code="overlap",
        detail="The job queues overlapping runs, and earlier runs have not ended.",
        fix="Cancel the earlier run if it hangs, or raise `concurrency.max` of the job.",
        since=facts.run.row.created_at,
        blocked_by=facts.earlier,
    )


def _behind_limit(call: Call, facts: _Facts, limit: SharedLimit) -> Cause:
    """Return the cause of a run without a permit. The permits are stored in the partition of the team."""
    if limit.is_paused:
        return _PAUSED
    home, key = home_of(call.namespace), limit.limit_key.partition("/")[2]
    holders = call.transaction(home, lambda conn: wait_causes.permit_holders(conn, home, limit.limit_key))
    blockers = [blocker for holder in holders if (blocker := _with_job_name(call, holder))]
    ahead = "" if not limit.ahead else f" Runs ahead of it: {limit.ahead}."
    if not key:
        return Cause(
            code="team_limit",
            detail=f"The team {call.namespace} has reached its limit of concurrent runs.{ahead}",
            fix=f"Cancel a run that hangs, or ask {call.settings.policy.quotas.contact} for a higher limit.",
            since=facts.run.row.created_at,
            blocked_by=blockers,
        )
    is_retry = bool(facts.run.attempts)
    is_rate_limit = limit.per_minute is not None and (is_retry or len(blockers) < (limit.most or 1))
    limit_name = f'"{key}"' if not key.startswith(" ") else "the limit of this job"
    in_use = f" ({limit.most} of {limit.most} in use)" if limit.most else ""
    return Cause(
        code="rate" if is_rate_limit else "shared_limit",
        detail=f"Waiting for the rate of {limit_name} ({limit.per_minute} runs a minute).{ahead}"
        if is_rate_limit
        else f"Waiting for a free slot in {limit_name}{in_use}.{ahead}",
        fix="Wait: a permit becomes available within a minute."
        if is_rate_limit
        else "Cancel a run that hangs, or raise the limit.",
        since=facts.run.row.created_at,
        blocked_by=blockers,
    )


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
        "explainRun", "GET", "/runs/{run_id}/why", why, "Explain what a run waits for", tag="runs",
        response=WhyOut, problems=("not_found", "gone"),
    ),
)  # fmt: skip
