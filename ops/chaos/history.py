"""Record of one seed: API calls, requests logged by the witness, tocsin's tables and injected faults.

All instants are epoch seconds; scheduled times are whole microseconds, as in run IDs.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from typing import Any

from tests.platform.schedules.oracle import fires, fires_every

PARTITIONS = 1024
DROPPING = ("latest", "none")  # job kinds whose catch-up policy may drop scheduled times
STOPPED: dict[str, Any] = {}  # the schedule of a job that is paused or deleted


def micros(at: datetime) -> int:
    """Convert a datetime to whole microseconds since 1970."""
    return (at - datetime(1970, 1, 1, tzinfo=UTC)) // timedelta(microseconds=1)


def instant(seconds: float) -> datetime:
    """Convert epoch seconds to a timezone-aware datetime."""
    return datetime.fromtimestamp(seconds, UTC)


@dataclass(slots=True)
class Change:
    """An API call that set a job's schedule, taking effect at one instant within [start, end]."""

    what: str  # create, edit, pause, resume, end, delete
    schedule: dict[str, Any]  # STOPPED for none
    start: float
    end: float = float("inf")  # infinite while the outcome of the call is unknown


@dataclass(slots=True)
class Job:
    """A job of the workload."""

    name: str
    kind: str  # plain, flaky, skip, queue, burst, once, latest, none, upstream, after
    job_id: str = ""  # hex, from the API's response
    failures: int = 0  # number of 500 responses that each run gets first
    seconds: float = 0.0  # response time of the target
    changes: list[Change] = field(default_factory=list)
    manual: list[str] = field(default_factory=list)  # run IDs of acknowledged manual runs
    after: tuple[str, ...] = ()  # names of its upstream jobs


@dataclass(frozen=True, slots=True, kw_only=True)
class Arrival:
    """A request that the witness logged."""

    at: float
    job_id: str
    scheduled_us: int
    attempt: int

    @property
    def run(self) -> tuple[str, int]:
        return self.job_id, self.scheduled_us


@dataclass(frozen=True, slots=True, kw_only=True)
class Run:
    """A row of `runs`."""

    job_id: str
    scheduled_us: int
    status: str
    reason: str | None
    origin: str
    attempt: int
    created_at: float  # by the database's clock; a retry does not change it


@dataclass(frozen=True, slots=True, kw_only=True)
class Gap:
    """A row of `gaps`: scheduled times recorded as dropped."""

    job_id: str
    first: int
    last: int
    recorded: float = 0.0  # creation time, by the database's clock


@dataclass(frozen=True, slots=True, kw_only=True)
class Fault:
    """A fault, from its injection until it is fully reverted."""

    kind: str
    target: str
    start: float
    end: float


@dataclass(frozen=True, slots=True, kw_only=True)
class Ended:
    """A row of `attempts`: the end reason of a non-final attempt, and the worker that held it."""

    reason: str
    worker: str = ""  # the member's name; empty if unknown


@dataclass(slots=True, kw_only=True)
class History:
    """Complete record of one seed."""

    jobs: list[Job]
    arrivals: list[Arrival]
    runs: list[Run]
    gaps: list[Gap]
    faults: list[Fault]
    attempts: dict[tuple[str, int, int], Ended]  # (job, scheduled time, attempt)
    shards: int = 1  # databases, each with an equal range of the partitions
    overdue: int = 0  # due triggers that had not fired when the cluster was idle
    usurped: list[str] = field(default_factory=list)  # runs fired by a node not owning their partition
    ended: float = 0.0


def scheduled_times(schedule: dict[str, Any], after: float, until: float) -> Iterator[int]:
    """Yield the scheduled times in (after, until], according to the slow oracle."""
    if not schedule or after >= until:
        return
    start, end = instant(after), instant(until)
    if "every" in schedule:
        step = timedelta(seconds=int(schedule["every"].removesuffix("s")))
        scheduled_times = fires_every(step, datetime.fromisoformat(schedule["anchor"]), start, end)
    elif "at" in schedule:
        scheduled_at = datetime.fromisoformat(schedule["at"])
        scheduled_times = [scheduled_at] if start < scheduled_at <= end else []
    else:
        scheduled_times = fires(schedule["cron"], schedule.get("timeZone", "UTC"), start, end)
    yield from (micros(scheduled_at) for scheduled_at in scheduled_times)
