"""Conditions that allow a run to wait, by the rules of the manual.

A target cannot see which run has a permit, so each run that may rightly have one is counted.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from math import inf

from tests.e2e.combined.backlogs.history import History, Run
from tests.e2e.combined.backlogs.targets import Call
from tests.e2e.combined.backlogs.workers import WorkerSpec

MINUTE = 60
SLOTS_PER_FREE_SLOT = 4


def share(limit: int, rank: int) -> int:
    """Return the part of a limit that is left after the reserves for this many higher tiers."""
    return limit - rank * int(limit / 10 + 0.5)


class Conditions:
    """Causes of each waiting run at one instant; `without` is a call that is taken as not made."""

    def __init__(self, history: History, without: Call | None = None) -> None:
        self._history = history
        self._calls = [call for call in history.targets.in_progress() if call is not without]
        self._live = [
            run
            for run in history.live_runs()
            if not (without and run.calls == [without] and without.attempt == 1)
        ]
        self._recent = [
            call
            for call in history.targets.calls
            if call.began >= history.now - MINUTE and call is not without
        ]
        waiting = [run for run in self._live if not run.is_calling]
        self.causes = {run: self._own_causes(run) for run in waiting}
        # A run can only be held by runs with a cause of an earlier stage, so two runs never excuse each other.
        for stage in (self._permit_causes, self._overlap_causes):
            for run, causes in [(run, stage(run)) for run in waiting]:
                self.causes[run] |= causes

    def _own_causes(self, run: Run) -> set[str]:
        workers = [worker for worker in self._history.workers.values() if worker.pool == run.job.pool]
        isolating = {call.worker for call in self._calls if self._history.runs[call.run_id].is_poison}
        return _true_keys(
            isolation=run.is_poison and any(worker.name in isolating for worker in workers),
            paused=self._history.is_paused(run) and not run.calls,
            no_worker=not workers,
            host_down=run.job.host in self._history.targets.down,
            slots=bool(workers) and not any(self._has_room(worker, run) for worker in workers),
        )

    def _has_room(self, worker: WorkerSpec, run: Run) -> bool:
        calls = [call for call in self._calls if call.worker == worker.name]
        room = min(
            share(worker.slots, rank) - sum(call.rank >= rank for call in calls)
            for rank in range(run.rank + 1)
        )
        at_host = [call for call in calls if call.host == run.job.host]
        host_room = min(
            share(worker.per_host, rank) - sum(call.rank >= rank for call in at_host)
            if worker.per_host
            else inf
            for rank in range(run.rank + 1)
        )
        return len(at_host) < SLOTS_PER_FREE_SLOT * room and host_room > 0

    def _holders(self, run: Run, applies: Callable[[Run], bool]) -> list[Run]:
        """Return the other runs that have begun, or that may be ahead of this one and have a cause to wait."""

        def is_ahead(other: Run) -> bool:
            is_held = "paused" in self.causes[other]
            is_served_first = "no_worker" in self.causes[run] - self.causes[other]
            return (other.rank <= run.rank or is_served_first) and bool(self.causes[other]) and not is_held

        return [
            other
            for other in self._live
            if other is not run and applies(other) and (other.has_begun or is_ahead(other))
        ]

    def _permit_causes(self, run: Run) -> set[str]:
        history, concurrency, limit = self._history, run.job.concurrency, run.job.limit

        def has_limit(other: Run) -> bool:
            versions = other.versions if other.has_begun else [other.job]
            return limit is not None and any(job.limit == limit for job in versions)

        def starts(holders: Collection[Run], calls: Collection[Call]) -> int:
            refusals = history.refusals_since(history.now - MINUTE)
            return len(calls) + refusals + sum(not holder.is_calling for holder in holders)

        of_limit, of_team = self._holders(run, has_limit), self._holders(run, lambda _: True)
        calls_of_limit = [call for call in self._recent if has_limit(history.runs[call.run_id])]
        first_calls = [call for call in self._recent if call.attempt == 1]
        return _true_keys(
            limit=limit is not None and not run.calls and len(of_limit) >= (concurrency.max or inf),
            rate=starts(of_limit, calls_of_limit) >= (concurrency.per_minute or inf),
            team=not run.calls
            and (
                len(of_team) >= history.quota.get("runsAtOnce", inf)
                or starts(of_team, first_calls) >= history.quota.get("runsPerMinute", inf)
            ),
        )

    def _overlap_causes(self, run: Run) -> set[str]:
        concurrency = run.job.concurrency
        if run.calls or concurrency.overlap == "allow" or concurrency.needs_permit:
            return set()
        of_job = self._holders(run, lambda other: other.job.name == run.job.name)
        return _true_keys(overlap=len(of_job) >= (concurrency.max or 1))


def _true_keys(**conditions: bool) -> set[str]:
    return {name for name, holds in conditions.items() if holds}
