"""Pure checks of a job's gaps and runs against its catch-up policy.

An outage no longer than the window loses no run under any policy. Beyond the window, `latest` keeps the last
scheduled time that is due and `none` keeps none; dropped times are recorded as a gap. Under `all`, only a change of
the job justifies a gap.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from chaos.history import DROPPING, Fault, Gap, Job, Run
from chaos.times import near_fault

WINDOW = 10.0  # seconds; the shortest catch-up window that a job may have
_ROUGH = 1.5  # seconds between the decision to drop scheduled times and its recorded timestamp
Told = tuple[str, int, str]  # verdict, scheduled time, detail


def judge_gaps(job: Job, gaps: list[Gap], expected: set[int], faults: Iterable[Fault]) -> Iterator[Told]:
    """Check that a job's gaps follow a fault, are past the window and cover only times that its policy drops."""
    if job.kind not in DROPPING:
        return
    faults = list(faults)
    for gap in gaps:
        if any(c.what != "create" and c.start <= gap.recorded <= c.end + _ROUGH for c in job.changes):
            continue  # an API call may drop the scheduled times that it invalidates
        if not near_fault(faults, gap.first / 1e6, gap.recorded):
            yield "missed", gap.first, "dropped without a fault"
        if gap.recorded - gap.first / 1e6 < WINDOW:
            yield (
                "missed",
                gap.first,
                f"dropped after {gap.recorded - gap.first / 1e6:.1f} s, within the window",
            )
        next_time = min((n for n in expected if n > gap.last), default=None)
        if next_time is None:
            continue
        ahead = next_time / 1e6 - gap.recorded
        if job.kind == "latest" and ahead > _ROUGH:
            yield "missed", gap.last, "dropped, though it was the latest that was due"
        if job.kind == "none" and ahead < -_ROUGH:
            yield "wrong", next_time, "due when the others were dropped, and yet kept"


def judge_kept(job: Job, runs: Iterable[Run], expected: set[int]) -> Iterator[Told]:
    """Report runs created past the window that the policy should have dropped."""
    if job.kind not in DROPPING:
        return
    for run in runs:
        if run.origin != "schedule":
            continue
        if run.created_at - run.scheduled_us / 1e6 < WINDOW + _ROUGH:
            continue
        next_time = min((n for n in expected if n > run.scheduled_us), default=None)
        newer_was_due = next_time is not None and next_time / 1e6 < run.created_at - _ROUGH
        if job.kind == "none" or newer_was_due:
            yield (
                "wrong",
                run.scheduled_us,
                f"made {run.created_at - run.scheduled_us / 1e6:.1f} s late under `{job.kind}`",
            )
