"""Pure checks of one seed, based only on its history.

The slow oracle computes the required runs from the acknowledged API calls: every scheduled time after the response
to the call that set the schedule and before the next call was sent. Allowed runs also include the whole duration of
both calls. The witness's log shows which runs were executed; tocsin's tables provide only the outcome that tocsin
claims.

missed        a required scheduled time has no arrival and no outcome that excuses it, or the job has a gap that
              its catch-up policy does not allow
unaccounted   a required scheduled time has neither a run nor a gap in the tables
early         an arrival before its scheduled time
premature     an arrival before the upstream runs of its period have succeeded
late          an arrival delayed by more than LATE seconds (BURST for a burst) outside relevant faults and their
              reach, or by more than PATIENCE seconds outside the faults themselves, however many there were; for
              a job with `after`, the delay counts from the success of its last upstream run plus one second for
              the node's next check
phantom       an arrival for a scheduled time that is in none of the job's schedules
stale         an arrival that matches only an older schedule: an edit, pause or delete took effect too late
double        the same attempt of a run arrived twice, or two runs exist for one scheduled time
unjustified   a retry although the target had not failed, or no fault could have cost the worker its lease, or
              the previous attempt has no recorded end
overlap       two concurrent runs of a job under `skip` or `queue`, although the first run's attempt was not lost;
              or under `skip` a missed time ran that the run before it would have overlapped without the outage
usurped       a run was created by a node that did not own its partition then (detected by a database trigger)
stuck         a run is not final, or a trigger is overdue, when the cluster is idle
wrong         the outcome of a run contradicts its target's responses

Limitation: a scheduled time during an API call may or may not run, and is not checked further.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import pairwise

from chaos.catchup import judge_gaps, judge_kept
from chaos.dependencies import ROUND, Upstream, ready_at
from chaos.history import DROPPING, Arrival, Change, History, Job, Run, scheduled_times
from chaos.times import BURST, LATE, PATIENCE, concerning, outside, unjustified

_SAME = 1000  # microseconds within which two runs count as having the same scheduled time
_REPLAY_TOLERANCE = 0.2  # seconds
FINAL = {"succeeded", "failed", "cancelled", "skipped"}
VERDICTS = (
    "missed", "unaccounted", "early", "premature", "late", "phantom", "stale", "double", "unjustified", "overlap", "usurped", "stuck", "wrong",
)  # fmt: skip


@dataclass(frozen=True, slots=True)
class Finding:
    """A violation; `scheduled_us` is 0 if it concerns the whole seed."""

    verdict: str
    job: str
    scheduled_us: int
    detail: str


def judge(history: History) -> list[Finding]:
    """Return all violations, in no particular order."""
    findings: list[Finding] = []
    by_job: dict[str, list[Arrival]] = defaultdict(list)
    rows: dict[str, dict[int, Run]] = defaultdict(dict)
    for arrival in history.arrivals:
        by_job[arrival.job_id].append(arrival)
    for run in history.runs:
        rows[run.job_id][run.scheduled_us] = run
    known_ids = {job.job_id for job in history.jobs}
    judges = {
        job.name: _Judge(history, job, sorted(by_job[job.job_id], key=lambda a: a.at), rows[job.job_id])
        for job in history.jobs
    }
    for job_judge in judges.values():
        job_judge.wait_for([judges[name] for name in job_judge.job.after])
        findings += job_judge.all()
    for job_id in by_job.keys() - known_ids:
        findings += [Finding("phantom", job_id, a.scheduled_us, "no such job") for a in by_job[job_id]]
    findings += [Finding("usurped", "", 0, detail) for detail in history.usurped]
    if history.overdue:
        findings.append(Finding("stuck", "", 0, f"{history.overdue} triggers are overdue"))
    return findings


class _Judge:
    """Checks for one job."""

    def __init__(self, history: History, job: Job, arrivals: list[Arrival], rows: dict[int, Run]) -> None:
        self.history, self.job, self.arrivals, self.rows = history, job, arrivals, rows
        self.faults = concerning(history, job.job_id, uses_services=bool(job.after))
        self.gaps = [gap for gap in history.gaps if gap.job_id == job.job_id]
        self.by_run: dict[int, list[Arrival]] = defaultdict(list)
        for arrival in arrivals:
            self.by_run[arrival.scheduled_us].append(arrival)
        self.must, self.may, self.named = self._expected()
        self.upstreams: list[Upstream] = []

    def wait_for(self, upstream_judges: list[_Judge]) -> None:
        """Set the upstream jobs. A fault that concerns one of them can delay this job as well."""
        self.upstreams = [
            Upstream(other.job, other.must, other.rows, other.by_run) for other in upstream_judges
        ]
        relevant_faults = [fault for judge in (self, *upstream_judges) for fault in judge.faults]
        self.faults = [fault for fault in self.history.faults if fault in relevant_faults]

    def all(self) -> Iterator[Finding]:
        yield from self._required()
        yield from self._dropped()
        yield from self._unexpected()
        yield from self._times()
        yield from self._repeated()
        yield from self._overlaps()
        yield from self._replays()
        yield from self._ends()

    def _finding(self, verdict: str, scheduled_us: int, detail: str) -> Finding:
        return Finding(verdict, self.job.name, scheduled_us, detail)

    def _expected(self) -> tuple[set[int], set[int], set[int]]:
        """Return the scheduled times that must run, that may run, and that were in any schedule of the job."""
        required: set[int] = set()
        allowed: set[int] = set()
        ever_scheduled: set[int] = set()
        changes, ended = self.job.changes, self.history.ended
        for number, change in enumerate(changes):
            next_change = (
                changes[number + 1] if number + 1 < len(changes) else Change("end", {}, ended, ended)
            )
            if "at" in change.schedule:  # a one-off time in the past is caught up
                required |= (
                    set(scheduled_times(change.schedule, 0, next_change.start))
                    if change.end < ended
                    else set()
                )
                allowed |= set(scheduled_times(change.schedule, 0, next_change.end))
                continue
            required |= set(
                scheduled_times(change.schedule, change.end, min(next_change.start, ended) - 1e-6)
            )
            allowed |= set(scheduled_times(change.schedule, change.start, min(next_change.end, ended)))
            ever_scheduled |= set(scheduled_times(change.schedule, change.start, ended))
        return required, allowed, ever_scheduled

    def _required(self) -> Iterator[Finding]:
        for scheduled_us in sorted(self.must):
            run = self.rows.get(scheduled_us)
            gap = any(gap.first <= scheduled_us <= gap.last for gap in self.gaps)
            if run is None and not gap:
                yield self._finding("unaccounted", scheduled_us, "neither a run nor a gap")
            if scheduled_us in self.by_run:
                continue
            if run is None and gap:
                if self.job.kind in DROPPING:
                    continue  # see _dropped
                changed = any(
                    change.end >= scheduled_us / 1e6 and change.what != "create"
                    for change in self.job.changes
                )
                if not changed:
                    yield self._finding(
                        "missed", scheduled_us, "recorded as a gap without a change of the job"
                    )
            elif run is None or not self._excused(run):
                yield self._finding("missed", scheduled_us, f"no arrival; {run or 'no run'}")
        for run_id in self.job.manual:
            if int(run_id[-14:], 16) not in self.by_run and not self._deleted():
                yield self._finding("missed", int(run_id[-14:], 16), "a manual run never arrived")

    def _dropped(self) -> Iterator[Finding]:
        for arguments in judge_gaps(self.job, self.gaps, self.must, self.faults):
            yield self._finding(*arguments)
        for arguments in judge_kept(self.job, self.rows.values(), self.must):
            yield self._finding(*arguments)

    def _excused(self, run: Run) -> bool:
        has_overlap_policy = self.job.kind in ("skip", "queue")
        if run.status == "skipped" and has_overlap_policy:
            # A skip needs an earlier run that was still active, and faults can prolong that run.
            return any(
                outside(self.faults, arrivals[-1].at + self.job.seconds, run.scheduled_us / 1e6, reach=True)
                <= LATE
                for earlier, arrivals in self.by_run.items()
                if earlier < run.scheduled_us
            )
        return run.status == "cancelled" and self._deleted()

    def _deleted(self) -> bool:
        return any(change.what == "delete" for change in self.job.changes)

    def _unexpected(self) -> Iterator[Finding]:
        manual = {int(run_id[-14:], 16) for run_id in self.job.manual}
        unknown = [n for n, run in self.rows.items() if run.origin == "manual" and n not in manual]
        if unknown:
            yield self._finding("double", unknown[0], f"{len(unknown)} manual runs that no call made")
        for scheduled_us in self.by_run.keys() | self.rows.keys():
            if scheduled_us in self.may or scheduled_us in manual or scheduled_us in unknown:
                continue
            verdict = "stale" if scheduled_us in self.named else "phantom"
            if any(abs(scheduled_us - other) < _SAME for other in self.may):
                verdict = "double"
            yield self._finding(verdict, scheduled_us, "not a scheduled time of the job at that time")

    def _times(self) -> Iterator[Finding]:
        scheduled = {n for n, run in self.rows.items() if run.origin == "schedule"}
        for scheduled_us in self.by_run.keys() & scheduled:
            first, due = self.by_run[scheduled_us][0].at, scheduled_us / 1e6
            if first < due:
                yield self._finding("early", scheduled_us, f"{due - first:.3f} s early")
            if self.upstreams:
                ready, last = ready_at(self.job, scheduled_us, self.upstreams)
                if first < ready:
                    yield self._finding(
                        "premature", scheduled_us, f"{ready - first:.3f} s before the end of {last}"
                    )
                due = max(due, ready) + ROUND
            if self.job.kind == "skip":  # the times of an outage run one after the other
                earlier = (calls[-1].at for at, calls in self.by_run.items() if at < scheduled_us)
                due = max(due, max(earlier, default=0) + self.job.seconds)
            # A run that became due during an API call is caught up when the call completes.
            call_pending = any(c.start <= first and due <= c.end for c in self.job.changes)
            if not call_pending and self.job.kind != "queue":
                yield from self._late(scheduled_us, due, first)

    def _late(self, scheduled_us: int, due: float, first: float) -> Iterator[Finding]:
        calm = outside(self.faults, due, first, reach=True)
        quiet = outside(self.faults, due, first, reach=False)
        if calm > (BURST if self.job.kind == "burst" else LATE) or quiet > PATIENCE:
            detail = (
                f"{first - due:.3f} s late, {quiet:.3f} s without a fault, {calm:.3f} s of it far from any"
            )
            yield self._finding("late", scheduled_us, detail)

    def _repeated(self) -> Iterator[Finding]:
        for scheduled_us, arrivals in self.by_run.items():
            for attempt, count in Counter(a.attempt for a in arrivals).items():
                if count > 1:
                    yield self._finding("double", scheduled_us, f"attempt {attempt} arrived {count} times")
            for before, after in pairwise(arrivals):
                # The target counts its calls, and an attempt can be lost before it has made one.
                last_failure = self.job.failures + before.attempt - 1 - arrivals.index(before)
                if reason := unjustified(self.history, before, after, last_failure):
                    yield self._finding("unjustified", scheduled_us, f"attempt {after.attempt}: {reason}")

    def _overlaps(self) -> Iterator[Finding]:
        if self.job.kind not in ("skip", "queue"):
            return
        for before, after in pairwise(self.arrivals):
            lost = self.history.attempts.get((*before.run, before.attempt)) is not None
            if before.run != after.run and after.at < before.at + self.job.seconds - 0.05 and not lost:
                detail = f"arrived {after.at - before.at:.3f} s after {before.scheduled_us}, which takes {self.job.seconds} s"
                yield self._finding("overlap", after.scheduled_us, detail)

    def _replays(self) -> Iterator[Finding]:
        if self.job.kind != "skip":
            return
        scheduled = {n for n, run in self.rows.items() if run.origin == "schedule"}
        for earlier, later in pairwise(sorted(self.by_run.keys() & scheduled)):
            has_waited = self.by_run[earlier][0].at > later / 1e6 + LATE
            if has_waited and (later - earlier) / 1e6 < self.job.seconds - _REPLAY_TOLERANCE:
                detail = f"a missed time ran, although {earlier} takes {self.job.seconds} s"
                yield self._finding("overlap", later, detail)

    def _ends(self) -> Iterator[Finding]:
        for scheduled_us, run in self.rows.items():
            if run.status not in FINAL:
                yield self._finding("stuck", scheduled_us, f"{run.status} at attempt {run.attempt}")
            elif run.status == "failed" or (run.status == "cancelled" and not self._deleted()):
                yield self._finding(
                    "wrong", scheduled_us, f"{run.status}, {run.reason}, attempt {run.attempt}"
                )
            elif run.status == "succeeded" and len(self.by_run.get(scheduled_us, ())) <= self.job.failures:
                yield self._finding("wrong", scheduled_us, "succeeded before the target had answered well")
