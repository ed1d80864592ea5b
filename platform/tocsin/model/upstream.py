"""Whether the runs of an upstream job suffice for a run that waits for them. Pure.

A run of a job with `after` belongs to a period: the time after the job's previous scheduled time, up to and including
its own. The upstream job must have fired all its times of this period, and their recorded outcomes decide. If it has
none in the period, the last one before counts.
"""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime

MAX_OUTPUT = 4096  # bytes of an upstream output that are passed on


@dataclass(frozen=True, slots=True, kw_only=True)
class UpstreamState:
    """Records of an upstream job in the period of a waiting run."""

    name: str
    exists: bool = True
    paused: bool = False
    passed: bool = True  # its trigger is beyond the period
    live: int = 0  # runs that have not ended
    failed: int = 0  # failed and cancelled runs
    succeeded_at: datetime | None = None  # scheduled time of the last success
    missed_at: datetime | None = None  # last scheduled time that was skipped or missed
    run_id: str | None = None  # the last run
    status: str | None = None
    output: str | None = None
    is_output_too_long: bool = False

    def missing(self, *, any_outcome: bool) -> str | None:
        """Return what the waiting run still needs from this job; None if nothing."""
        if any_outcome and (self.paused or not self.exists):
            return None
        if not self.exists:
            return f"{self.name} does not exist"
        if self.paused:
            return f"{self.name} is paused"
        if not self.passed or self.live:
            return f"{self.name} has not ended for this period"
        if any_outcome:
            return None
        if self.failed:
            return f"{self.name} failed for this period"
        if self.succeeded_at is None:
            return f"{self.name} has not run for this period"
        if self.missed_at is not None and self.missed_at > self.succeeded_at:
            return f"{self.name} was skipped for this period"
        return None

    def document(self, missing: str | None = None) -> dict[str, str | None]:
        """Return the form that the waiting run stores. `missing` is the reason why its output must not be used."""
        form = {"job": self.name, "runId": self.run_id, "status": self.status}
        if missing is None and self.is_output_too_long:
            missing = (
                f"the output of {self.name} has more than {MAX_OUTPUT} bytes; return a reference instead"
            )
        if missing is not None:
            return {**form, "noOutput": missing}
        return form if self.output is None else {**form, "output": self.output}
