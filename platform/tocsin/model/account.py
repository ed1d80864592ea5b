"""Account of a run: what it waited for and until when, who ran it, and how each execution ended. Pure.

Retries, redrives and backfills overwrite the columns of a run. What they would erase is appended to `runs.account`
in the same statement: `{"wait": CAUSE, "until": TIME}` when a wait before the first attempt ends, and
`{"again": BY, "until": TIME, …}` with the ended execution when the run is started again. A run that is fired on time
and waits only for a worker has no entries. Service levels and `why` read them through `account_of`.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from enum import StrEnum
from typing import Any, NamedTuple

from tocsin.model.status import Reason, RunOrigin, RunStatus

LATE = timedelta(seconds=2)  # a run that starts within this time of its due time is on time
# Columns of `runs` that `account_of` reads.
COLUMNS = (
    "origin", "status", "reason", "attempt", "past_attempts", "limited", "created_at", "fired_at", "started_at",
    "finished_at", "account",
)  # fmt: skip


class WaitCause(StrEnum):
    """Cause of a wait before the first attempt."""

    JITTER = "jitter"
    NODE = "node"
    UPSTREAM = "upstream"
    OVERLAP = "overlap"
    LIMIT = "limit"
    TEAM_LIMIT = "team_limit"
    WORKER = "worker"
    PAUSE = "pause"  # stored as `unknown` with `paused`, which 0.3.0 can read
    # The following ones are derived, and never stored.
    CREATION = "creation"  # the job did not exist yet
    MAINTENANCE = "maintenance"
    UNKNOWN = "unknown"  # an older release has recorded no waits


class Window(NamedTuple):
    """Maintenance; `ended_at` is None while it lasts."""

    began_at: datetime
    ended_at: datetime | None
    reason: str | None = None

    def overlap(self, start: datetime, end: datetime) -> tuple[datetime, datetime] | None:
        """Return the part of the maintenance that is in this span."""
        first = max(start, self.began_at)
        last = min(end, self.ended_at or end)
        return (first, last) if first < last else None


class Span(NamedTuple):
    """Time in which a run waited for one cause."""

    cause: WaitCause
    start: datetime
    end: datetime


@dataclass(slots=True, kw_only=True)
class Execution:
    """Attempts that one start of a run led to. `by` is an origin, `redrive` or `repair`."""

    by: str
    due_at: datetime
    waits: list[Span]
    sent_at: datetime | None  # when a node last gave it to the workers
    started_at: datetime | None
    finished_at: datetime | None
    status: str
    reason: str | None

    def longest_wait(self) -> tuple[WaitCause, timedelta]:
        """Return the cause with the largest part of the delay, and that part."""
        totals: dict[WaitCause, timedelta] = defaultdict(timedelta)
        for wait in self.waits:
            totals[wait.cause] += wait.end - wait.start
        return max(totals.items(), key=lambda total: total[1], default=(WaitCause.UNKNOWN, timedelta(0)))


@dataclass(slots=True)
class Account:
    """Executions of a run, oldest first. `due_at` is its scheduled time with the jitter."""

    due_at: datetime
    executions: list[Execution]

    @property
    def is_fired(self) -> bool:
        """Whether the schedule created the run, whoever repeated it."""
        return self.executions[0].by == RunOrigin.SCHEDULE

    @property
    def started_at(self) -> datetime | None:
        """Start of the first attempt of all."""
        return next((execution.started_at for execution in self.executions if execution.started_at), None)

    @property
    def succeeded_at(self) -> datetime | None:
        """End of the first success."""
        successes = (execution for execution in self.executions if execution.status == RunStatus.SUCCEEDED)
        return next((execution.finished_at for execution in successes), None)


def account_of(
    run: Any,
    due_at: datetime,
    now: datetime,
    *,
    maintenance: Sequence[Window] = (),
    job_created_at: datetime | None = None,
    may_wait: bool = False,
    repairs: Sequence[Any] = (),
) -> Account:
    """Return the account of a row with COLUMNS.

    `due_at` counts unless the run has recorded its jitter. `may_wait`: the job has upstream jobs or a concurrency
    limit, so a run without entries is from an older release. `repairs` are the rows of its repairs.
    """
    entries = run.account or ()
    start = run.created_at
    if entries and entries[0].get("wait") == WaitCause.JITTER:  # also the delay of a started workflow
        due_at = start = datetime.fromisoformat(entries[0]["until"])
        entries = entries[1:]
    by = next((entry["origin"] for entry in entries if "again" in entry), run.origin)
    ends: list[tuple[WaitCause, datetime]] = []
    if by == RunOrigin.SCHEDULE:
        start = min(due_at, run.created_at)
        ends = [(WaitCause.CREATION, job_created_at or start), (WaitCause.NODE, run.created_at)]
    executions = []
    for entry in entries:
        until = datetime.fromisoformat(entry["until"])
        if "wait" in entry:
            ends.append((WaitCause.PAUSE if "paused" in entry else WaitCause(entry["wait"]), until))
            continue
        times = (entry[name] and datetime.fromisoformat(entry[name]) for name in _ENDED_TIMES)
        ended = _Ended(entry["status"], entry["reason"], *times)
        executions.append(_execution(by, start, ends, ended, WaitCause.WORKER, maintenance))
        by = entry["again"]
        start = until
        ends = []
    last_wait = WaitCause.WORKER
    if run.started_at is None and run.finished_at is None:
        ends.append((_present_wait(run, ends), now))
    elif run.account is None and (run.fired_at is None or run.fired_at - run.created_at > LATE):
        last_wait = WaitCause.UNKNOWN if may_wait or run.limited or run.past_attempts else last_wait
    executions.append(_execution(by, start, ends, run, last_wait, maintenance))
    for repair in repairs:
        first, *later = account_of(repair, repair.created_at, now, maintenance=maintenance).executions
        executions += [replace(first, by="repair"), *later]
    return Account(
        due_at, sorted(executions, key=lambda execution: execution.due_at) if repairs else executions
    )


_ENDED_TIMES = ("firedAt", "startedAt", "finishedAt")


class _Ended(NamedTuple):
    """Columns of a run before it was started again."""

    status: str
    reason: str | None
    fired_at: datetime | None
    started_at: datetime | None
    finished_at: datetime | None


def _present_wait(run: Any, ends: Sequence[tuple[WaitCause, datetime]]) -> WaitCause:
    if run.status == RunStatus.QUEUED:
        return WaitCause.WORKER
    if run.reason == Reason.UPSTREAM:
        return WaitCause.UPSTREAM
    if run.reason == Reason.JOB_PAUSED:
        return WaitCause.PAUSE
    if run.reason == Reason.LIMIT:  # the reason stays until a node has sent the run that got its permit
        has_permit = bool(ends) and ends[-1][0] in (WaitCause.LIMIT, WaitCause.TEAM_LIMIT)
        return WaitCause.NODE if has_permit else WaitCause.LIMIT
    return WaitCause.OVERLAP if run.status == RunStatus.WAITING else WaitCause.NODE


def _execution(
    by: str,
    start: datetime,
    ends: list[tuple[WaitCause, datetime]],
    run: Any,
    last_wait: WaitCause,
    maintenance: Sequence[Window],
) -> Execution:
    if run.started_at is not None:
        ends = [*ends, (last_wait, run.started_at)]
    # A redriven run keeps the time of its earlier sending until a node sends it again.
    sent_at = run.fired_at if run.fired_at and run.fired_at >= start else None
    return Execution(
        by=by,
        due_at=start,
        waits=list(_spans(start, ends, maintenance)),
        sent_at=sent_at,
        started_at=run.started_at,
        finished_at=run.finished_at,
        status=run.status,
        reason=run.reason,
    )


def _spans(
    start: datetime, ends: Sequence[tuple[WaitCause, datetime]], maintenance: Sequence[Window]
) -> Iterator[Span]:
    """Yield consecutive waits. A wait for a node during maintenance is one for the maintenance."""
    for cause, end in ends:
        for window in maintenance if cause is WaitCause.NODE else ():
            if part := window.overlap(start, end):
                if start < part[0]:
                    yield Span(cause, start, part[0])
                yield Span(WaitCause.MAINTENANCE, *part)
                start = part[1]
        if start < end:
            yield Span(cause, start, end)
            start = end
