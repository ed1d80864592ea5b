"""Explain a scheduled time of a job: why it ran, ran late, or did not run. Pure.

`store/scheduled_times/occurrences.py` gathers the facts. Records decide: a run, then a gap.
Only a time without a record is
explained by the job's present state. Of several causes, the answer names the one without which the run would have
started on time; the others are steps. Delays come from the run's account; what it does not contain is not guessed.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Literal

from tocsin import schedules
from tocsin.model.account import LATE, Execution, WaitCause
from tocsin.model.backfill import again_command
from tocsin.model.status import (
    FINAL,
    POSTPONED,
    CatchUp,
    GapReason,
    Overlap,
    Reason,
    RunOrigin,
    RunStatus,
)
from tocsin.model.tasks.celery_task import MISSED_IN_OUTAGE
from tocsin.model.time_facts import Facts, GapFacts, RunFacts, wall
from tocsin.schedules.local import resolve_wall
from tocsin.schedules.values import duration_text

_SEARCH = timedelta(days=366 * 5)  # how far back the previous scheduled time is searched
_MICROSECOND = timedelta(microseconds=1)
Code = Literal[
    "on_time",
    "late_node",
    "late_worker",
    "running",
    "retrying",
    "failed",
    "cancelled",
    "overlap",
    "queue_full",
    "replaced",
    "limit",
    "team_limit",
    "upstream",
    "excluded",
    "shifted",
    "clock_change",
    "missed",
    "paused",
    "edited",
    "deleted",
    "before_start",
    "after_end",
    "not_a_time",
    "no_schedule",
    "no_worker",
    "pool_full",
    "broker_down",
    "maintenance",
    "unowned",
    "not_due_yet",
    "beyond_history",
    "caught_up",
    "late_unknown",
]
# Codes for the causes that `tocsin run why` reports about a run that waits.
_WAITING: dict[str, Code] = {
    "backoff": "retrying",
    "cancelling": "cancelled",
    "scheduled_later": "not_due_yet",
    "maintenance": "maintenance",
    "not_fired": "late_node",
    "shared_limit": "limit",
    "rate": "limit",
    "team_limit": "team_limit",
    "overlap": "overlap",
    "no_worker": "no_worker",
    "workers_full": "pool_full",
    "broker_down": "broker_down",
    "queued": "late_worker",
    "paused": "paused",
    "upstream": "upstream",
}
# Why a run was skipped, and how to avoid it; `{run}` is the earlier run.
_SKIPPED: dict[str, tuple[Code, str, str | None]] = {
    Reason.OVERLAP: (
        "overlap",
        "{run} had not ended, and the job skips runs that would overlap.",
        "Set `concurrency.overlap` to `queue` if every run is needed.",
    ),
    Reason.QUEUE_FULL: (
        "queue_full",
        "The job already had its maximum number of waiting runs.",
        "Raise `concurrency.queueLimit` if every run is needed.",
    ),
    Reason.UPSTREAM: (
        "upstream",
        "The jobs that it runs after did not end in time for this period.",
        "Run the missing times of the upstream jobs, unless that is done.",
    ),
    Reason.CRON_JOB: (
        "overlap",
        "The linked CronJob was not suspended before this time, so Kubernetes runs it.",
        "Set `suspend: true` in the CronJob to let tocsin take over.",
    ),
    Reason.REPLACED: ("replaced", "A newer run of the job replaced this run.", None),
}


def skipped(
    reason: str | None, error: str | None, overlap: str, earlier: str = "An earlier run of the job"
) -> tuple[Code, str, str | None]:
    """Return code, explanation and fix for a skipped run. `overlap` is the job's policy."""
    code, detail, fix = _SKIPPED.get(reason or "", ("overlap", "The run was skipped.", None))
    if error and reason == Reason.UPSTREAM:
        return code, f"It {error}.", fix
    if error and reason == Reason.OVERLAP:  # a worker has found a Job of the linked CronJob
        return code, f"{error[:1].upper()}{error[1:]}.", fix
    if error and reason == Reason.REPLACED:  # a worker has applied the catch-up policy
        return "missed", f"{error[:1].upper()}{error[1:]}.", "Set `catchUp: all` if every time is needed."
    if code == "queue_full" and overlap != Overlap.QUEUE:  # `queue_one` has no limit to raise
        fix = _SKIPPED[Reason.OVERLAP][2]
    return code, detail.format(run=earlier), fix


@dataclass(frozen=True, slots=True, kw_only=True)
class Step:
    """Event that explains the answer; `ref` is the ID of a run."""

    at: datetime | None
    text: str
    ref: str | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Explanation:
    """Answer with its steps in the order of their times."""

    code: Code
    answer: str
    steps: tuple[Step, ...] = ()
    fix: str | None = None


def names(schedule: schedules.Schedule, at: datetime) -> bool:
    """Return whether the schedule names this time, even if it excludes it."""
    return schedules.next_stop(schedule, at - _MICROSECOND) == at


def explain(facts: Facts) -> Explanation:
    """Return why the scheduled time ran or did not run."""
    if facts.skipped_wall is not None:
        return _skipped_wall(facts, facts.skipped_wall)
    if facts.empty_day is not None:
        return _without_record(facts)
    if facts.run is not None:
        return _run(facts, facts.run)
    gap = facts.gap
    if gap is not None and (
        facts.at in (gap.first, gap.last) or (gap.schedule and names(gap.schedule, facts.at))
    ):
        return _gap(facts, gap)
    return _without_record(facts)


def _is_named(facts: Facts) -> bool:
    return facts.schedule is not None and names(facts.schedule, facts.at)


# Runs


def _run(facts: Facts, run: RunFacts) -> Explanation:
    if run.status not in FINAL and run.status != RunStatus.RUNNING and run.waits:
        return _waiting(facts, run)
    fix: str | None = None
    code: Code
    if run.status == RunStatus.SKIPPED or (run.reason == Reason.REPLACED and run.error != POSTPONED):
        earlier = [f"The run of {facts.text(other.scheduled_at)}" for other in run.blocking[:1]]
        never_ran = run.status == RunStatus.SKIPPED or run.error == MISSED_IN_OUTAGE
        error = run.error if never_ran else None
        code, detail, fix = skipped(run.reason, error, facts.overlap, *earlier)
        answer = f"{run.status.capitalize()}: {detail[:1].lower()}{detail[1:]}"
        if never_ran:
            fix = " ".join(filter(None, (fix, _again(facts)))) or None
    elif run.status == RunStatus.CANCELLED:
        code = "cancelled"
        answer = f"Cancelled: {run.error or 'on request'}."
    elif run.status == RunStatus.FAILED:
        attempts = "1 attempt" if run.attempt == 1 else f"{run.attempt} attempts"
        code = "failed"
        answer = f"Failed after {attempts}: {run.error or run.reason}"
        fix = _retry(facts, run)
    elif run.status == RunStatus.RUNNING:
        code = "running"
        answer = f"Running: {run.worker or 'a worker'} executes attempt {run.attempt}."
    elif len(run.account.executions) > 1:
        started_at = run.account.executions[-1].started_at or facts.now
        code = "on_time"
        answer = f"Succeeded when it was run again at {facts.text(started_at)}."
    else:
        code, answer = _punctuality(facts, run)
        fix = _LATE_FIXES.get(code)
    return Explanation(code=code, answer=answer, steps=_in_order(facts, _steps(facts, run)), fix=fix)


def _retry(facts: Facts, run: RunFacts) -> str | None:
    """Return the advice for a failed run, which may have left the list of failures."""
    command = run.repair_command or again_command(facts.name, facts.at)
    return None if facts.deleted_at else f"Correct the cause, then run it again: `{command}`."


_ENDS = {
    "succeeded": "has succeeded",
    "failed": "has failed",
    "cancelled": "was cancelled",
    "skipped": "was skipped",
}
_REQUESTERS = {"manual": "manual run", "redrive": "retry"}
_LATE_FIXES = {
    "late_node": "See `tocsin help TocsinSchedulesOverdue` if runs are often late.",
    "late_worker": "Start another worker, or see `tocsin help TocsinRunsStartLate`.",
}


def _waiting(facts: Facts, run: RunFacts) -> Explanation:
    """Explain a run that has not started, or waits for its next attempt."""
    wait, *further_waits = run.waits
    code = _WAITING.get(wait.code, "running")
    if code == "late_node" and not facts.owned:
        code = "unowned"
    steps = [*_steps(facts, run), *(Step(at=other.since, text=other.detail) for other in further_waits)]
    for holder in wait.holders:
        state = _ENDS.get(holder.status or "", "is active")
        text = f"the run of {facts.text(holder.scheduled_at)} of {holder.job} {state}"
        steps.append(Step(at=None, text=text, ref=holder.run_id))
    return Explanation(code=code, answer=wait.detail, steps=_in_order(facts, steps), fix=wait.fix)


# Code of each cause of a delay, and what the run waited for.
_DELAYS: dict[WaitCause, tuple[Code, str]] = {
    WaitCause.NODE: ("late_node", "a node"),
    WaitCause.UPSTREAM: ("upstream", "its upstream jobs"),
    WaitCause.OVERLAP: ("overlap", "earlier runs of the job"),
    WaitCause.LIMIT: ("limit", "a permit of the job's concurrency limit"),
    WaitCause.TEAM_LIMIT: ("team_limit", "a permit of the team's limit"),
    WaitCause.WORKER: ("late_worker", "a worker"),
    WaitCause.PAUSE: ("paused", "the job to be resumed"),
    WaitCause.MAINTENANCE: ("maintenance", "the end of maintenance"),
    WaitCause.CREATION: ("caught_up", "the creation of the job"),
    WaitCause.UNKNOWN: ("late_unknown", "a cause that is not recorded"),
}


def awaited(cause: str, upstream: Sequence[str] = ()) -> str:
    """Return what a run with this cause of delay waited for."""
    return ", ".join(upstream) if cause == WaitCause.UPSTREAM and upstream else _DELAYS[WaitCause(cause)][1]


def _punctuality(facts: Facts, run: RunFacts) -> tuple[Code, str]:
    """Return whether a run started on time, or the largest part of its delay."""
    (execution,) = run.account.executions
    delay = (execution.started_at or execution.due_at) - execution.due_at
    if delay <= LATE and run.missed_deadline:
        deadline = facts.text(run.missed_deadline)
        return "on_time", f"Started on time, but missed its service level: it had to succeed by {deadline}."
    if delay <= LATE:
        how = "when it was started manually" if execution.by != RunOrigin.BACKFILL else "in a backfill"
        return "on_time", "Ran on time." if run.account.is_fired else f"Ran {how}."
    cause, waited = execution.longest_wait()
    detail = f"it waited {_rounded(waited)} for {awaited(cause, run.upstream)}"
    if cause is WaitCause.CREATION:
        detail = f"the job was created at {facts.text(facts.created_at)}, and caught up"
    elif cause is WaitCause.NODE:
        wait = max(
            (wait for wait in execution.waits if wait.cause is cause), key=lambda wait: wait.end - wait.start
        )
        takeovers = _takeovers(facts, wait.start, wait.end)
        detail = takeovers[-1].text if takeovers else f"{facts.owner_at(wait.end)} fired it late"
    return _DELAYS[cause][0], f"Ran {_rounded(delay)} late: {detail}."


def _execution_steps(run: RunFacts, execution: Execution) -> Iterator[Step]:
    for wait in execution.waits:
        if wait.end - wait.start > LATE and wait.cause is not WaitCause.CREATION:
            yield Step(
                at=wait.end,
                text=f"waited {_rounded(wait.end - wait.start)} for {awaited(wait.cause, run.upstream)}",
            )
    if execution.started_at is not None and execution is run.account.executions[0]:
        yield Step(
            at=execution.started_at,
            text=f"first attempt started after {_rounded(execution.started_at - run.created_at)}",
        )
    elif execution.started_at is not None:
        yield Step(
            at=execution.started_at, text=f"started again by a {_REQUESTERS.get(execution.by, execution.by)}"
        )
    if execution is not run.account.executions[-1]:
        yield Step(at=execution.finished_at, text=execution.status)


def _steps(facts: Facts, run: RunFacts) -> Iterator[Step]:
    first = run.account.executions[0]
    if run.account.is_fired:
        late = _rounded(run.created_at - first.due_at)
        yield from _takeovers(facts, first.due_at, run.created_at)
        yield Step(at=run.created_at, text=f"due; {facts.owner_at(run.created_at)}, {late} late")
    else:
        yield Step(at=run.created_at, text=f"started as a {first.by} run")
    for failure in run.failures:  # first, because a last failure has the time of its execution's end
        yield Step(at=failure.at, text=f"attempt {failure.attempt} failed: {failure.text}")
    for execution in run.account.executions:
        yield from _execution_steps(run, execution)
    for other in run.blocking:
        end = f"until {facts.text(other.ended_at)}" if other.ended_at else "and has not ended"
        text = f"the run of {facts.text(other.scheduled_at)} was active {end}"
        yield Step(at=run.finished_at or run.created_at, text=text, ref=other.run_id)
    if run.finished_at is not None:
        yield Step(at=run.finished_at, text=run.status, ref=run.run_id)


def _takeovers(facts: Facts, after: datetime, until: datetime) -> tuple[Step, ...]:
    """Return the takeovers of the job's partition in this time."""
    return tuple(
        Step(at=event.at, text=f"node {event.by} took over the job's partition")
        for event in facts.owners
        if event.at is not None and after < event.at <= until
    )


def _in_order(facts: Facts, steps: Iterable[Step]) -> tuple[Step, ...]:
    return tuple(sorted(steps, key=lambda step: step.at or facts.now))


# Times without a run


def _gap(facts: Facts, gap: GapFacts) -> Explanation:
    recorded = Step(at=gap.recorded_at, text="recorded as not run")
    match gap.reason:
        case GapReason.PAUSED:
            return _paused(facts, _in_order(facts, (*_pause_steps(facts), recorded)))
        case GapReason.EXCLUDED:
            return _excluded(facts, gap.schedule, (recorded,))
        case GapReason.EDITED:
            answer = "Not run: the schedule was replaced before a node had fired this time."
            return Explanation(code="edited", answer=answer, steps=(recorded,), fix=_again(facts))
        case GapReason.DELETED:
            answer = "Not run: the job was deleted before a node had fired this time."
            return Explanation(code="deleted", answer=answer, steps=(recorded,))
    return _missed(facts, gap, recorded)


def _missed(facts: Facts, gap: GapFacts, recorded: Step) -> Explanation:
    """Explain a time that the catch-up policy dropped."""
    due_at = facts.at + facts.jitter
    code: Code = "missed"
    cause = f"no node fired it for {_rounded(gap.recorded_at - facts.at)}"
    halts = [part for window in facts.maintenance if (part := window.overlap(due_at, gap.recorded_at))]
    if due_at < facts.created_at:
        cause = f"the job was created at {facts.text(facts.created_at)}"
    elif halts and halts[0][0] - due_at <= LATE:
        code = "maintenance"
        cause = f"maintenance was on until {facts.text(halts[0][1])}"
    policy = f" (catchUp: {gap.catch_up})" if gap.catch_up else ""
    dropped = f"the job did not catch up every time{policy}"
    advice = " Set `catchUp: all` if every time is needed."
    if gap.catch_up == CatchUp.ALL:
        dropped = "it was older than the history by then"
        advice = ""
    return Explanation(
        code=code,
        answer=f"Missed: {cause}, and {dropped}.",
        steps=(*_takeovers(facts, facts.at, gap.recorded_at), recorded),
        fix=f"{_again(facts) or ''}{advice}".strip() or None,
    )


def _excluded(facts: Facts, schedule: schedules.Schedule | None, steps: tuple[Step, ...] = ()) -> Explanation:
    """Explain an excluded time with the reason in the schedule, if it has one."""
    times = schedule and schedules.excluded_times(schedule, facts.at, 1)
    if not times:
        return Explanation(code="excluded", answer="Not run: the schedule excluded this time.", steps=steps)
    if facts.lost_at is not None:
        answer = (
            f"Not run: the schedule excludes {times.reason} and moves this time to {facts.text(facts.lost_at)}, "
            "which had already passed."
        )
        return Explanation(code="missed", answer=answer, steps=steps, fix=_again(facts, facts.lost_at))
    if times.moved_to is not None:
        answer = f"Moved to {facts.text(times.moved_to)}: the schedule excludes {times.reason}."
        return Explanation(code="shifted", answer=answer, steps=steps)
    answer = f"Not run: the schedule excludes this time ({times.reason})."
    return Explanation(code="excluded", answer=answer, steps=steps)


def _again(facts: Facts, at: datetime | None = None) -> str | None:
    """Return the advice for a time that has not run."""
    return None if facts.deleted_at else f"Run this time: `{again_command(facts.name, at or facts.at)}`."


def _paused(facts: Facts, steps: tuple[Step, ...]) -> Explanation:
    pause = facts.pause
    by = f" by {pause.by}" if pause and pause.by else ""
    reason = f": {pause.reason}" if pause and pause.reason else ""
    still = facts.paused and facts.gap is None
    return Explanation(
        code="paused",
        answer=f"Not run: the job {'is' if still else 'was'} paused{by}{reason}".rstrip(".") + ".",
        steps=steps,
        fix=f"Resume it: `tocsin job resume {facts.name}`." if still else _again(facts),
    )


def _pause_steps(facts: Facts) -> tuple[Step, ...]:
    return () if facts.pause is None or facts.pause.at is None else (Step(at=facts.pause.at, text="paused"),)


def _without_record(facts: Facts) -> Explanation:
    """Explain a time for which there is neither a run nor a gap."""
    at = facts.at
    schedule = facts.schedule
    if facts.deleted_at is not None and at >= facts.deleted_at:
        answer = f"Not run: the job was deleted at {facts.text(facts.deleted_at)}."
        return Explanation(code="deleted", answer=answer, steps=(Step(at=facts.deleted_at, text="deleted"),))
    if at < facts.oldest:
        answer = f"Unknown: the history begins at {facts.text(facts.oldest)}."
        return Explanation(code="beyond_history", answer=answer)
    if schedule is None:
        fix = (
            f"Set a schedule, or start a run: `tocsin job run {facts.name}`. "
            "If a run is waiting, `tocsin run why RUN` shows the cause."
        )
        if facts.is_workflow:
            fix = f"See the state of its workflow with `tocsin workflow get {facts.name}`, or set a schedule."
        return Explanation(code="no_schedule", answer=f"{facts.name} has no schedule.", fix=fix)
    if schedule.start is not None and at < schedule.start:
        return Explanation(
            code="before_start", answer=f"The schedule starts at {facts.text(schedule.start)}."
        )
    if schedule.end is not None and at > schedule.end:
        return Explanation(code="after_end", answer=f"The schedule ended at {facts.text(schedule.end)}.")
    if facts.empty_day is not None or not names(schedule, at):
        return _not_a_time(facts, schedule)
    if schedules.excluded_times(schedule, at, 1):
        exclusion = _excluded(facts, schedule)
        if exclusion.code != "shifted" or at >= facts.created_at:
            return exclusion
    if facts.pending is not None and facts.pending <= at <= facts.now - facts.jitter:
        return _not_fired(facts)
    if at < facts.created_at and (facts.pending is None or at < facts.pending):
        answer = f"Not run: the job was created at {facts.text(facts.created_at)}."
        return Explanation(code="before_start", answer=answer, fix=_again(facts))
    if facts.paused and (at > facts.now or at > facts.updated_at):
        return _paused(facts, _pause_steps(facts))
    if at > facts.now or (facts.pending is not None and facts.pending <= at):
        wait = at + facts.jitter - facts.now
        span = f"{wait.days} days" if wait.days > 2 else _rounded(wait)
        return Explanation(
            code="not_due_yet", answer=f"Due in {span}{', with its jitter' if facts.jitter else ''}."
        )
    if facts.updated_at > at:
        changed = facts.text(facts.updated_at)
        answer = f"Not run: the present schedule applies only since the job was changed at {changed}."
        steps = (Step(at=facts.updated_at, text="changed"),)
        return Explanation(code="edited", answer=answer, steps=steps, fix=_again(facts))
    return Explanation(code="beyond_history", answer="Unknown: the history has no record of this time.")


def _not_fired(facts: Facts) -> Explanation:
    """Explain a time that is due and still has its trigger."""
    late = _rounded(facts.now - facts.at - facts.jitter)
    steps = _takeovers(facts, facts.at, facts.now)
    if facts.maintenance and (window := facts.maintenance[-1]).ended_at is None:
        reason = f": {window.reason}" if window.reason else ""
        return Explanation(
            code="maintenance",
            answer=f"Maintenance mode is on, so no runs start{reason}.",
            steps=(Step(at=window.began_at, text="maintenance began"),),
            fix="Wait until maintenance ends, or ask an operator.",
        )
    doctor = "Ask an operator to run `tocsin doctor`: a node may be down."
    if not facts.owned:
        answer = f"Due for {late}, but no node owns the job's partition."
        return Explanation(code="unowned", answer=answer, steps=steps, fix=doctor)
    answer = f"Due for {late}; {facts.owner_at(facts.now)} has not fired it yet."
    return Explanation(code="late_node", answer=answer, steps=steps, fix=doctor)


def _not_a_time(facts: Facts, schedule: schedules.Schedule) -> Explanation:
    first = resolve_wall(facts.zone, wall(facts.zone, facts.at), gap=None, fold=None)
    if first < facts.at and names(schedule, first):
        return Explanation(
            code="clock_change",
            answer=f"{facts.text(facts.at)} occurred twice, because the clock went back, and the job runs only once.",
            steps=(Step(at=first, text="scheduled time"),),
            fix="Set `fold: both` in the schedule to run it twice.",
        )
    before = schedules.latest_at_or_before(schedule, facts.at, facts.at - _SEARCH)
    nearest = [time for time in (before, schedules.next_after(schedule, facts.at)) if time is not None]
    steps = tuple(Step(at=time, text="scheduled time") for time in nearest)
    times = " and ".join(map(facts.text, nearest))
    answer = f"{facts.text(facts.at)} is not a scheduled time of {facts.name}"
    if facts.empty_day is not None:
        answer = f"The present schedule of {facts.name} has no time on {facts.empty_day}"
    return Explanation(
        code="not_a_time", answer=f"{answer}; the nearest: {times}." if times else f"{answer}.", steps=steps
    )


def _skipped_wall(facts: Facts, local: datetime) -> Explanation:
    """Explain a local time that does not exist, because the clock went forward."""
    instead = _is_named(facts)
    then = f"the job runs at {facts.text(facts.at)} instead" if instead else "no run is scheduled instead"
    return Explanation(
        code="clock_change",
        answer=f"{local:%Y-%m-%d %H:%M} does not exist in {facts.zone.name}, because the clock skips it; {then}.",
        steps=(Step(at=facts.at, text="scheduled time", ref=facts.run.run_id if facts.run else None),)
        if instead
        else (),
    )


def _rounded(span: timedelta) -> str:
    """Return a duration in seconds, or in milliseconds below one."""
    unit = timedelta(milliseconds=1) if span < timedelta(seconds=1) else timedelta(seconds=1)
    return duration_text(max(round(span / unit), 0) * unit)
