"""Permits of a team, sorted by the states of their runs. Pure."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace
from datetime import datetime

from tocsin.ids import RunKey
from tocsin.model.policy import UNSERVED, WaitingRun, effective_rank
from tocsin.store.concurrency.permits import Permit
from tocsin.store.concurrency.queue import HolderState, Starts


class Holders:
    """Runs with permits. A run without a state is in an unreachable shard, and keeps its permit."""

    def __init__(
        self, held: Sequence[Permit], states: Mapping[RunKey, HolderState], served: Collection[str] = ()
    ) -> None:
        self._held = held
        self._served = served
        self.ended: list[Permit] = []
        # Tickets of the runs whose node has died between the grant and the release.
        self.unreleased: dict[RunKey, int | None] = {}
        self.retries: set[RunKey] = set()  # that wait for a rate
        self._unbegun: dict[Permit, int] = {}  # ranks of the queued runs
        self._live = Counter(permit.limit_key for permit in held)
        # After an edit of its job's key, a retry gets a second permit, which replaces the first one.
        newest = {permit.key: permit for permit in sorted(held, key=lambda permit: permit.granted_at)}
        for permit in held:
            if newest[permit.key] is not permit:
                self.ended.append(permit)
            elif (state := states.get(permit.key)) is not None:
                self._add(permit, state)
        self._live.subtract(permit.limit_key for permit in self.ended)
        self._unbegun_counts = Counter((permit.limit_key, rank) for permit, rank in self._unbegun.items())

    def _add(self, permit: Permit, state: HolderState) -> None:
        if state.has_ended or state.job_limit_key not in (None, permit.limit_key):
            self.ended.append(permit)
        elif state.ticket is None:
            if state.unbegun_rank is not None:
                self._unbegun[permit] = effective_rank(state.unbegun_rank, state.queue, self._served)
        elif state.ticket == permit.ticket or (permit.ticket is None and not state.has_begun):
            self.unreleased[permit.key] = state.ticket
        elif state.has_begun:
            self.retries.add(permit.key)
        else:
            self.ended.append(permit)

    def candidates(self, waiting: Sequence[WaitingRun]) -> list[WaitingRun]:
        """Return the waiting runs that need a permit, or a start under their rate."""
        permitted = {permit.key for permit in set(self._held).difference(self.ended)}
        without_permit = [run for run in waiting if run.key not in permitted]
        return without_permit + [replace(run, has_permit=True) for run in waiting if run.key in self.retries]

    def count_before(self, run: WaitingRun) -> int:
        """Return the number of permits of the run's limit that it cannot take over."""
        lower = sum(self._unbegun_counts[run.limit_key, rank] for rank in range(run.rank + 1, 2 * UNSERVED))
        return self._live[run.limit_key] - lower

    def below(self, waiting: Sequence[WaitingRun], *, across_limits: bool) -> dict[Permit, int]:
        """Return the ranks of the unbegun holders for whose permits a higher tier waits, the oldest permit first."""
        highest: dict[str, int] = {}
        for run in waiting:
            highest[run.limit_key] = min(run.rank, highest.get(run.limit_key, run.rank))
        if across_limits and highest:
            highest = dict.fromkeys(self._live, min(highest.values()))
        lower = [
            permit for permit, rank in self._unbegun.items() if rank > highest.get(permit.limit_key, rank)
        ]
        lower.sort(key=lambda permit: (permit.granted_at, permit.key.scheduled_at))
        return {permit: self._unbegun[permit] for permit in lower}

    def stalled(self, waiting: Sequence[WaitingRun], limit_key: str) -> list[RunKey]:
        """Return the runs that have not used a permit of this limit for a minute, while other jobs wait."""
        old = {
            permit.key: rank
            for permit, rank in self._unbegun.items()
            if permit.is_old and permit.limit_key == limit_key
        }
        stalled_jobs = {key.job_id for key in old}
        ranks = {run.rank for run in waiting if run.key.job_id not in stalled_jobs}
        return [key for key, rank in old.items() if rank in ranks]

    def rated_runs(self) -> list[RunKey]:
        """Return the runs whose starts a rate counts."""
        return list({permit.key for permit in self._held if permit.is_rated})

    def changed_starts(self, starts: Mapping[RunKey, Starts]) -> dict[Permit, datetime | None]:
        """Return the starts that the rates must count, where the permits have others; None: not begun."""
        ended = set(self.ended)
        changes = {}
        for permit in self._held:
            if not permit.is_rated or (of_run := starts.get(permit.key)) is None:
                continue
            if not permit.is_retried:
                start = of_run.first or (of_run.latest if permit in ended else None)
            elif permit in ended or permit.key in self.retries or not of_run.is_unclaimed:
                start = of_run.latest
            else:
                start = None
            # A paused workflow or activity has begun before its second permit.
            start = start and max(start, permit.granted_at)
            if start != permit.started_at:
                changes[permit] = start
        return changes
