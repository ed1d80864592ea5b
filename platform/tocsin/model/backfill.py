"""Backfills: which scheduled times of a past range run, and how many at a time. Pure."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from enum import StrEnum

from tocsin import schedules
from tocsin.model.status import RunStatus
from tocsin.schedules.values import instant_text

MAX_TIMES = 100_000  # scheduled times in one backfill
FAILURES = 10  # failures in a row after which a backfill pauses itself
JOB_PAUSED = "the job was paused"  # reason of the pause that ends when the job is resumed


class Again(StrEnum):
    """Runs that a backfill repeats, in addition to times that never ran."""

    NONE = "none"
    FAILED = "failed"  # also cancelled ones
    ALL = "all"


class BackfillState(StrEnum):
    """State of a backfill."""

    RUNNING = "running"
    PAUSED = "paused"  # starts no runs; live ones continue
    ENDED = "ended"
    CANCELLED = "cancelled"


def is_selected(status: str | None, again: Again) -> bool:
    """Return whether a backfill runs a time whose run has this status; None if the time has no run."""
    match status:
        case None | "unknown" | RunStatus.SKIPPED:  # `unknown`: older than the history
            return True
        case RunStatus.FAILED | RunStatus.CANCELLED:
            return again is not Again.NONE
        case RunStatus.SUCCEEDED:
            return again is Again.ALL
    return False  # the run is live, or the schedule excludes the time


def again_command(job_name: str, at: datetime) -> str:
    """Return the command that runs one time of a job, whether or not the time has run before."""
    return f"tocsin job run {job_name} --for {instant_text(at)} --again"


def times_in(schedule: schedules.Schedule, after: datetime, until: datetime, limit: int) -> list[datetime]:
    """Return the scheduled times in (after, until], at most `limit`."""
    times: list[datetime] = []
    at = schedules.next_after(schedule, after)
    while at is not None and at <= until and len(times) < limit:
        times.append(at)
        at = schedules.next_after(schedule, at)
    return times


def without(
    statuses: Mapping[datetime, str],
    times: Sequence[datetime],
    excluded: Sequence[tuple[datetime, datetime]],
) -> dict[datetime, str]:
    """Return the statuses with `excluded` for the times in these ranges, which no backfill runs."""
    left_out = {at: "excluded" for at in times if any(first <= at <= last for first, last in excluded)}
    return {**left_out, **statuses}


@dataclass(frozen=True, slots=True, kw_only=True)
class Selection:
    """Scheduled times of a range: how many had each outcome, and which of them will run."""

    times: list[datetime]
    outcomes: Counter[str]  # `never` for times without a run
    to_run: list[datetime]


def select(times: Sequence[datetime], statuses: Mapping[datetime, str], again: Again) -> Selection:
    """Select the times that a backfill runs; `statuses` has those of existing runs."""
    return Selection(
        times=list(times),
        outcomes=Counter(statuses.get(at, "never") for at in times),
        to_run=[at for at in times if is_selected(statuses.get(at), again)],
    )


def room(most: int, live: int, *, contended: bool) -> int:
    """Return how many runs may start now. While runs on time wait (`contended`), only one goes on."""
    return max((1 if contended else most) - live, 0)
