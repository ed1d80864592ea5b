"""Rule for jobs with `after`: a run starts only when the upstream runs of its period have succeeded; pure.

The period is computed from the schedules. An upstream run has succeeded when the receiver has answered the attempt that
tocsin records as the last one.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass

from chaos.history import Arrival, Job, Run

ROUND = 1.0  # seconds between a node's checks of waiting runs


@dataclass(frozen=True, slots=True)
class Upstream:
    """An upstream job with its required scheduled times, its runs and their arrivals."""

    job: Job
    expected: set[int]
    runs: Mapping[int, Run]
    arrivals: Mapping[int, Sequence[Arrival]]

    def times(self, since: int, until: int) -> list[int]:
        """Return the scheduled times in (since, until], or the last one before if there are none."""
        period_times = [scheduled_at for scheduled_at in self.expected if since < scheduled_at <= until]
        return (
            period_times
            or sorted(scheduled_at for scheduled_at in self.expected if scheduled_at <= since)[-1:]
        )

    def succeeded_at(self, scheduled_at: int) -> float:
        """Return when the receiver had answered the successful attempt; infinity if there is none."""
        run = self.runs.get(scheduled_at)
        if run is None or run.status != "succeeded":
            return float("inf")
        arrival_times = [a.at for a in self.arrivals.get(scheduled_at, ()) if a.attempt == run.attempt]
        return min(arrival_times, default=float("inf")) + self.job.seconds


def ready_at(job: Job, scheduled_at: int, upstreams: Iterable[Upstream]) -> tuple[float, str]:
    """Return when the last upstream run of the period had succeeded, and its name. The job has an `every` schedule."""
    seconds = int(job.changes[0].schedule["every"].removesuffix("s"))
    since = scheduled_at - seconds * 1_000_000
    return max(
        (
            (upstream.succeeded_at(upstream_time), f"{upstream.job.name} of {upstream_time}")
            for upstream in upstreams
            for upstream_time in upstream.times(since, scheduled_at)
        ),
        default=(0.0, ""),
    )
