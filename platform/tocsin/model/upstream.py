"""Whether the runs of an upstream job suffice for a run that waits for them. Pure.

A run of a job with `after` belongs to a period: the time after the job's previous scheduled time, up to and including
its own. The upstream job must have fired all its times of this period, and their recorded outcomes decide. If it has
none in the period, the last one before counts. A time without a record is never taken for a success.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from enum import Enum
from typing import Any, NamedTuple

from tocsin import schedules
from tocsin.ids import RunKey
from tocsin.model.backfill import again_command
from tocsin.schedules.values import instant_text

MAX_OUTPUT = 4096  # bytes of an upstream output that are passed on
_SEARCH = timedelta(days=366 * 5)  # how far back the last time of an upstream job is searched


class Period(NamedTuple):
    """Previous and own scheduled time of a run that depends on other jobs."""

    since: datetime
    until: datetime


class Absence(Enum):
    """Reason why an upstream job fires nothing now, with its words in messages."""

    PAUSED = "is paused"
    DELETED = "was deleted"
    UNKNOWN = "does not exist"


class Obstacle(NamedTuple):
    """Upstream run that has not succeeded, with the scheduled time that it counts for."""

    key: RunKey
    scheduled_at: datetime
    status: str


def last_time(schedule: schedules.Schedule, period: Period) -> datetime | None:
    """Return the last time of an upstream schedule that the period needs; a later one if a shift has moved it."""
    if isinstance(schedule, schedules.CalendarSchedule) and schedule.exclusions and schedule.exclusions.shift:
        unshifted = schedules.latest_at_or_before(
            replace(schedule, exclusions=None), period.until, period.since
        )
        excluded = schedules.excluded_times(schedule, unshifted, 1) if unshifted else None
        if excluded and excluded.moved_to and excluded.moved_to > period.until:
            return excluded.moved_to
    return schedules.latest_at_or_before(schedule, period.until, period.since - _SEARCH)


@dataclass(frozen=True, slots=True, kw_only=True)
class UpstreamState:
    """Records of an upstream job in the period of a waiting run."""

    name: str
    is_workflow: bool = False  # a repair continues its failed runs
    absence: Absence | None = None
    in_progress: bool = False  # a time of the period is not fired yet, has a live run, or awaits a backfill
    unrecorded_at: datetime | None = None  # its last time, if there is neither a run nor a gap for it
    failed: tuple[datetime, datetime] | None = None  # times of the first and last failed or cancelled run
    succeeded_at: datetime | None = None  # scheduled time of the last success
    missed_at: datetime | None = None  # last scheduled time that was skipped or missed
    ended_at: datetime | None = None  # when the last of its runs ended
    obstacle: Obstacle | None = None  # the last live run, else the last failed or skipped one
    run_id: str | None = None  # the last run
    status: str | None = None
    output: str | None = None
    is_output_too_long: bool = False

    def missing(self, *, any_outcome: bool) -> str | None:
        """Return what the waiting run still needs from this job; None if nothing."""
        if self.in_progress:
            return f"{self.name} has not ended for this period"
        if any_outcome and (self.absence or not self.unrecorded_at):
            return None
        if self.failed and not any_outcome:
            return f"{self.name} failed for this period"
        if self.unrecorded_at or not (self.succeeded_at or self.missed_at):
            return f"{self.name} {self.absence.value if self.absence else 'has not run for this period'}"
        if self.missed_at and (self.succeeded_at is None or self.missed_at > self.succeeded_at):
            return f"{self.name} has a skipped, missed or paused time in this period"
        return None

    @property
    def fix(self) -> str:
        """Advice that gets what is missing."""
        if self.in_progress:
            return f"See its runs: `tocsin run list {self.name}`."
        first, last = self.failed or (self.unrecorded_at or self.missed_at,) * 2
        if first is None or last is None or self.absence not in (None, Absence.PAUSED):
            return f"Create the job {self.name} with a schedule, or remove it from `after`."
        resume = f" Resume it for later times: `tocsin job resume {self.name}`." if self.absence else ""
        command = again_command(self.name, last)
        if first < last:
            times = f"--from {instant_text(first)} --to {instant_text(last)}"
            command = f"tocsin backfill start {self.name} {times} --again failed"
        return f"Run what is missing: `{command}`.{resume}"

    def document(self, *, any_outcome: bool) -> dict[str, Any]:
        """Return the form that a run stores."""
        form: dict[str, Any] = {"job": self.name, "runId": self.run_id, "status": self.status}
        missing = self.missing(any_outcome=any_outcome)
        if missing is None and self.is_output_too_long:
            missing = (
                f"the output of {self.name} has more than {MAX_OUTPUT} bytes or is truncated; return a key"
            )
        if missing is not None:
            return {**form, "noOutput": missing}
        return form if self.output is None else {**form, "output": self.output}
