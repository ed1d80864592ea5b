"""Judge of a sequence. It compares the calls at the targets with the jobs, and with what the API reports."""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass, field
from math import inf
from typing import Any, NamedTuple

from tests.e2e.combined.backlogs.conditions import MINUTE, Conditions
from tests.e2e.combined.backlogs.history import STEP, TIERS, History, Run
from tests.e2e.combined.backlogs.limits import broken_rules
from tests.e2e.combined.backlogs.targets import Call, seconds_of

GRACE = 20  # seconds: the circuit breaker's ten, a retry's delay, and a step
MAX_OVERTAKES = 5  # the lines of a queue take turns, so the order is not strict
# Conditions, of which one must hold if `why` reports this code for a run that has waited for some time.
CONDITIONS_OF_CODES = {
    "paused": {"paused"},
    "no_worker": {"no_worker"},
    "workers_full": {"slots", "host_down"},
    "shared_limit": {"limit"},
    "rate": {"rate"},
    "team_limit": {"team"},
    "overlap": {"overlap"},
}


class Violation(NamedTuple):
    """Broken rule."""

    kind: str
    at: float
    detail: str


@dataclass
class _Wait:
    """Wait of a run for its next call, since its job was last edited."""

    attempt: tuple[int, int]  # numbers of the run's calls and of its job's versions
    causes: set[str] = field(default_factory=set)
    causes_since: float = inf
    in_line_since: float = inf  # for a slot or a permit of the team; a replacement takes this over
    slots_since: float = inf  # when it first waited for a slot
    queued_since: float = inf  # with nothing to wait for but a worker
    overtakes: int = 0


class Judge:
    """Judge that records the first violation of each kind, and counts what it has checked."""

    def __init__(self, history: History) -> None:
        self._history = history
        self.violations: dict[str, Violation] = {}
        self.counts: Counter[str] = Counter()
        self._waits: dict[Run, _Wait] = {}
        self._checked_calls = self._observed_calls = 0
        self._doubted_run: Run | None = None  # `why` is asked about it again in the next step

    def _report(self, kind: str, detail: str) -> None:
        self.violations.setdefault(kind, Violation(kind, self._history.now, detail))

    def check_calls(self) -> None:
        """Check the calls that have begun since the last check."""
        history = self._history
        calls = history.targets.calls[self._checked_calls :]
        self._checked_calls += len(calls)
        for call in calls:
            run = history.run(call.run_id, call.job, call.scheduled_at)
            run.calls.append(call)
            run.has_begun = True
            call.version, call.rank = run.job, run.rank
        for call in calls:
            self.counts["call"] += 1
            for rule in broken_rules(history, call):
                self._report(rule, f"{history.runs[call.run_id]}: {call}")

    def observe(self, listed_runs: list[Any]) -> None:
        """Check all waits; `listed_runs` are the runs that have not ended according to the API."""
        self.check_calls()
        self._compare_runs(listed_runs)
        calls = self._history.targets.calls[self._observed_calls :]
        self._observed_calls += len(calls)
        causes = Conditions(self._history).causes
        for call in calls:
            self._check_tier_order(call, causes)
            self._check_line_order(call)
        self._waits = {run: self._continued_wait(run, causes[run]) for run in causes}
        for run, wait in self._waits.items():
            self.counts.update(wait.causes)
            if not wait.causes and any(_has_taken_permit(call, run) for call in calls):
                wait.causes_since = self._history.now
            if not wait.causes and self._history.now - wait.causes_since >= GRACE:
                self._report(self._kind_of_idle_wait(run), f"{run} could have begun at {wait.causes_since:g}")

    def _compare_runs(self, listed_runs: list[Any]) -> None:
        history, listed = self._history, set()
        for item in listed_runs:
            run = history.run(item["runId"], item["jobName"], seconds_of(item["nominalTime"]))
            listed.add(run)
            if item["startedAt"] and history.refusals_since(run.appeared):
                run.has_begun = True
        for run in set(history.live_runs()) - listed:
            run.ended = history.now
            if run.is_calling or not self._may_have_ended(run):
                self._report("run_lost", f"{run} has ended after the calls {run.calls}")

    def _may_have_ended(self, run: Run) -> bool:
        history = self._history
        overlaps = {job.concurrency.overlap for job in run.versions}
        may_be_dropped = run.origin != "backfill" and (
            overlaps & {"skip", "queue_one", "cancel_running"}
            or (
                run.origin == "schedule"
                and run.job.catch_up != "all"
                and history.last_worker_start >= run.appeared
            )
        )
        return bool(
            any(call.status == 200 or call.attempt == 3 for call in run.calls)
            or history.refusals_since(run.appeared)
            or run.id in history.cancelled_runs
            or run.job.name in history.deleted_jobs
            or may_be_dropped
        )

    def _continued_wait(self, run: Run, causes: set[str]) -> _Wait:
        history, attempt = self._history, (len(run.calls), len(run.versions))
        wait = self._waits.get(run)
        if wait is None or wait.attempt != attempt:
            wait = _Wait(attempt)
        if causes != wait.causes or wait.causes_since == inf:
            wait.causes, wait.causes_since = causes, history.now
        if "slots" in causes:
            wait.slots_since = min(wait.slots_since, history.now)
        is_unlimited = not history.quota and run.job.concurrency.overlap == "allow" and not run.job.limit
        is_queued = is_unlimited and not run.has_begun and causes and causes <= {"slots", "no_worker"}
        wait.queued_since = min(wait.queued_since, history.now) if is_queued else inf
        if causes and causes <= {"slots", "team"} and not run.has_begun and not run.job.limit:
            replaced = self._replaced_wait(run)
            wait.in_line_since = min(wait.in_line_since, replaced.in_line_since, history.now)
            wait.overtakes = max(wait.overtakes, replaced.overtakes)
        else:
            wait.in_line_since, wait.overtakes = inf, 0
        return wait

    def _replaced_wait(self, run: Run) -> _Wait:
        """Return the wait of the unbegun run that this one has just replaced, or an empty one."""
        if run.job.concurrency.overlap == "cancel_running" and run.origin == "schedule":
            for other, wait in self._waits.items():
                is_replaced = other.ended == run.appeared and other.id not in self._history.cancelled_runs
                is_unedited = wait.attempt == (0, len(other.versions))
                if is_replaced and is_unedited and other.job == run.job and not other.has_begun:
                    return wait
        return _Wait((0, 0))

    def _kind_of_idle_wait(self, run: Run) -> str:
        """Name a wait without a cause after what probably holds the run."""
        history = self._history
        for other in self._waits:
            has_same_limit = run.job.limit is not None and other.job.limit == run.job.limit
            has_same_policy = other.job == run.job and run.job.concurrency.overlap != "allow"
            if other.rank > run.rank and not other.has_begun and self._waits[other].causes:
                if has_same_policy and not run.job.limit:
                    return "waits_for_backfill"
                if has_same_limit or history.quota:
                    return "waits_for_lower_tier"
        return "waits_after_outage" if history.refusals_since(0, run.job.host) else "waits_without_cause"

    def _check_tier_order(self, call: Call, causes: dict[Run, set[str]]) -> None:
        """Report a call that has taken the slot or the permit that a run of a higher tier was waiting for."""
        history = self._history
        if call.attempt > 1 or history.now - history.last_operation < 2 * STEP:
            return
        rivals = [
            run
            for run, wait in self._waits.items()
            if run.rank < call.rank
            and causes.get(run) == wait.causes
            and (
                wait.causes in ({"slots"}, {"team"})
                or (wait.causes in ({"limit"}, {"rate"}) and run.job.limit == call.version.limit)
            )
            and history.now - wait.causes_since > STEP
            and not run.has_begun
            and not history.refusals_since(history.now - GRACE)
        ]
        causes_without_call = Conditions(history, without=call).causes if rivals else {}
        for run in rivals:
            self.counts["rival"] += 1
            if not causes_without_call[run]:
                self._report("tier_overtaken", f"{run} waits for {causes[run]}, which {call} has taken")

    def _check_line_order(self, call: Call) -> None:
        """Report the oldest waiting run of a tier if runs that came later keep passing it."""
        caller = self._history.runs[call.run_id]
        rivals = {
            run: wait
            for run, wait in self._waits.items()
            if run.rank == call.rank and run.job.pool == caller.job.pool
        }
        if not rivals or call.attempt > 1 or caller.origin == "backfill":
            return
        run, wait = min(rivals.items(), key=lambda item: item[1].in_line_since)
        is_later = (
            caller.appeared > wait.in_line_since + STEP and caller.job.concurrency.overlap != "cancel_running"
        )
        # Under the team's rate, a run that has not begun for a minute goes to the end of the queue.
        has_lost_place = "runsPerMinute" in self._history.quota and wait.slots_since <= call.began - MINUTE
        if is_later and run.job.host == call.host and not run.has_begun and not has_lost_place:
            wait.overtakes += 1
            if wait.overtakes > MAX_OVERTAKES:
                self._report(
                    "starved", f"{run} has been in line since {wait.in_line_since:g}; {call} passes it"
                )

    def run_to_explain(self) -> Run | None:
        """Return a run whose causes have not changed for so long that the API must know them."""
        now = self._history.now
        runs = [run for run, wait in self._waits.items() if wait.causes and now - wait.causes_since >= GRACE]
        if self._doubted_run in runs:
            return self._doubted_run
        self._doubted_run = None
        return runs[int(now) * 7 % len(runs)] if runs else None

    def check_why(self, run: Run, response: Any) -> None:
        """Check the response of `GET /runs/{run}/why` for a run of `run_to_explain`."""
        causes = self._waits[run].causes
        self.counts["why"] += 1
        if not response["causes"]:
            self._report("untrue_why", f"{run} waits for {causes}, but why has no cause")
        untrue_codes = [
            cause["code"]
            for cause in response["causes"]
            # With these two causes, runs keep moving between their queue and short delays.
            if not causes & (CONDITIONS_OF_CODES.get(cause["code"], set()) | {"host_down", "isolation"})
        ]
        # No target can see a run that has just got its permit and is on its way to a worker.
        if untrue_codes and self._doubted_run is not run:
            self._doubted_run = run
            return
        self._doubted_run = None
        for code in untrue_codes:
            self._report(f"untrue_why_{code}", f"{run} waits for {causes}, but why has {response['causes']}")

    def check_oldest_wait(self, seconds: float | None, tier: str, pool: str | None = None) -> None:
        """Check the oldest wait that is reported for a tier, in one pool or in all."""
        now, rank = self._history.now, TIERS.index(tier)
        waits = {
            run: wait
            for run, wait in self._waits.items()
            if run.rank == rank and pool in (None, run.job.pool)
        }
        at_least = now - min((wait.queued_since for wait in waits.values()), default=inf)
        at_most = now - min(map(self._earliest_wait, waits), default=now)
        self.counts["oldest_wait"] += at_least > 0
        if not at_least - STEP <= (seconds or 0) <= at_most + STEP:
            detail = f"{tier}, {pool or 'all pools'}: {seconds} s instead of {at_least:g} to {at_most:g} s"
            self._report("untrue_oldest_wait", detail)

    def _earliest_wait(self, run: Run) -> float:
        """Return the time since which a run can have waited, including the runs that it may have replaced."""
        if any(job.concurrency.overlap == "cancel_running" for job in run.versions):
            return min(
                other.appeared for other in self._history.runs.values() if other.job.name == run.job.name
            )
        return run.appeared


def _has_taken_permit(call: Call, run: Run) -> bool:
    """Return whether a call of a higher tier has used a run's limit, which short calls do between two observations."""
    return run.job.limit is not None and call.version.limit == run.job.limit and call.rank < run.rank
