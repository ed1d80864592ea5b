"""Records of one scheduled time of a job, and the state of the job. Pure; `explain.py` explains them."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import date, datetime, timedelta

from tocsin import schedules
from tocsin.clock import EPOCH
from tocsin.model.account import Account, Window
from tocsin.schedules.zones import Zone, zone_named


@dataclass(frozen=True, slots=True, kw_only=True)
class BlockingRun:
    """Other run that has held this one back. `job` and `status` are set for a run of another job."""

    run_id: str
    scheduled_at: datetime
    ended_at: datetime | None = None
    job: str | None = None
    status: str | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Wait:
    """Cause of a run that has not ended, in the words of `tocsin run why`."""

    code: str
    detail: str
    fix: str | None = None
    since: datetime | None = None
    holders: tuple[BlockingRun, ...] = ()  # upstream runs, or runs with the permits, that this one waits for


@dataclass(frozen=True, slots=True, kw_only=True)
class FailedAttempt:
    """Attempt that failed."""

    attempt: int
    at: datetime | None
    text: str


@dataclass(frozen=True, slots=True, kw_only=True)
class RunFacts:
    """Run of the scheduled time, or its newest repair; account and failures are those of all of them."""

    run_id: str
    status: str
    reason: str | None
    error: str | None
    attempt: int
    created_at: datetime
    finished_at: datetime | None
    worker: str | None
    account: Account
    repair_command: str | None = None  # of a failed run
    missed_deadline: datetime | None = None  # of the service level `succeedWithin`
    upstream: tuple[str, ...] = ()  # jobs that it waited for
    failures: tuple[FailedAttempt, ...] = ()
    blocking: tuple[BlockingRun, ...] = ()
    waits: tuple[Wait, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class GapFacts:
    """Recorded gap that contains the scheduled time."""

    first: datetime
    last: datetime
    reason: str | None
    recorded_at: datetime
    schedule: schedules.Schedule | None  # the one that named these times
    catch_up: str | None  # the mode at that time; None if an older release has recorded the gap


@dataclass(frozen=True, slots=True, kw_only=True)
class Event:
    """Pause of the job, or takeover of its partition; `by` is a person or a node."""

    at: datetime | None
    reason: str | None = None
    by: str | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Facts:
    """State of a job and the records of one scheduled time."""

    at: datetime
    now: datetime
    oldest: datetime  # start of the history
    name: str
    schedule: schedules.Schedule | None
    jitter: timedelta  # of this time
    overlap: str
    created_at: datetime
    updated_at: datetime
    deleted_at: datetime | None
    paused: bool
    is_workflow: bool = False
    pending: datetime | None  # scheduled time that fires next
    # Requested local time that the clock skipped; `at` is the moment after it.
    skipped_wall: datetime | None = None
    empty_day: date | None = None  # requested day if it has no scheduled time; `at` is its start
    run: RunFacts | None = None
    gap: GapFacts | None = None
    pause: Event | None = None
    owners: tuple[Event, ...] = ()  # nodes that acquired the job's partition, oldest first
    owned: bool = True  # a live node owns the partition now
    maintenance: tuple[Window, ...] = ()  # since the scheduled time, oldest first
    lost_at: datetime | None = None  # time without a run that a shift moved this one to

    @property
    def zone(self) -> Zone:
        """Time zone of the schedule."""
        return zone_named("UTC" if self.schedule is None else self.schedule.time_zone)

    def text(self, at: datetime) -> str:
        """Return a time in the job's zone, with the date unless it is the day of `self.at`."""
        local = wall(self.zone, at)
        day = wall(self.zone, self.at)
        clock = f"{local:%H:%M:%S}" if local.second else f"{local:%H:%M}"
        return clock if local.date() == day.date() else f"{local:%Y-%m-%d} {clock}"

    def owner_at(self, at: datetime) -> str:
        """Return the node that owned the partition, as the subject of a sentence."""
        names = [event.by for event in self.owners if event.at is not None and event.at <= at]
        return f"node {names[-1]}" if names else "a node"


def wall(zone: Zone, at: datetime) -> datetime:
    """Return the local time without a zone."""
    return at.replace(tzinfo=None) + timedelta(seconds=zone.offset((at - EPOCH) // timedelta(seconds=1)))
