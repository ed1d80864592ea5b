"""Turn the runs and gaps that a check has read into one verdict for each scheduled time, whoever ran it.

Each time of a gap is judged at its own deadline, because a backfill may still run it in time.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from datetime import datetime, timedelta
from typing import Any, NamedTuple

import psycopg

from tocsin import schedules
from tocsin.model.account import Window, account_of
from tocsin.model.service_level import EXCUSED, KEPT, LATE_NODE, MISSED, in_maintenance, verdict_of
from tocsin.model.status import PLANNED_GAPS, GapReason, RunStatus
from tocsin.store.run_sql.related_runs import repairs_of
from tocsin.store.triggers.plans import SpecReader
from tocsin.store.triggers.shifts import lost_time

_MICROSECOND = timedelta(microseconds=1)


class Verdict(NamedTuple):
    """Result for `times` scheduled times from `first` to `last`; None for a run that no schedule required."""

    result: str | None
    first: datetime
    last: datetime
    times: int
    deadline: datetime
    gap_at: datetime | None = None  # first time of the gap that contains them
    continues: datetime | None = None  # earlier scheduled time with which their breach begins


class Judgement(NamedTuple):
    """Verdicts of one check, and its new position."""

    check: Any
    verdicts: list[Verdict]
    checked_to: datetime
    resume_at: datetime | None


class Judge:
    """Judge for the checks of one transaction. Its arguments are rows of `sql.READ`."""

    def __init__(
        self,
        conn: psycopg.Connection[Any],
        now: datetime,
        retention: timedelta,
        maintenance: Sequence[Window],
        max_times: int,
    ) -> None:
        self._conn = conn
        self._now = now
        self._oldest = now - retention
        self._maintenance = maintenance
        self._max_times = max_times
        self._specs = SpecReader(conn)

    def times_of(self, rows: Sequence[Any]) -> Judgement:
        """Judge the next times of one check, in their order."""
        check = rows[0]
        verdicts = list[Verdict]()
        is_cut = len(rows) == self._max_times
        checked_to = check.checked_to
        resume_at: datetime | None
        for number, verdict in enumerate(self._verdicts(rows, is_cut=is_cut)):
            is_early = verdict.deadline > self._now and verdict.result not in (KEPT, EXCUSED, None)
            if number == self._max_times or verdict.first > check.horizon or is_early:
                lag = (check.within_us + check.jitter_us) * _MICROSECOND
                resume_at = max(verdict.first, verdict.deadline - lag)
                break
            checked_to = verdict.last
            if verdict.result is not None:
                verdicts.append(verdict)
        else:
            resume_at = checked_to if is_cut else None
        return Judgement(check, verdicts, checked_to, resume_at)

    def _verdicts(self, rows: Sequence[Any], *, is_cut: bool) -> Iterator[Verdict]:
        check = rows[0]
        runs = {row.first: row for row in rows if row.first is not None and row.last is None}
        position = check.checked_to
        for row in rows:
            if row.last is not None:
                # Runs inside the last gap that was read may be missing.
                until = rows[-1].first if is_cut else row.last
                for verdict in self._gap(row, runs, until):
                    position = verdict.last
                    yield verdict
            elif row.first is not None and row.first > position:
                position = row.first
                yield self._run(row, is_required=row.first == check.pending or self._is_named(row))
        if not is_cut and not check.deleted and check.pending and position < check.pending <= check.horizon:
            yield self._unfired(check, check.pending, self._now, LATE_NODE)

    def _is_named(self, run: Any) -> bool:
        """Return whether the trigger would have created this run, had a user not started it first."""
        if run.origin == "schedule" or run.first < min(run.created_at, run.updated_at):
            return False
        schedule = self._specs.schedule(run.spec_id)
        return schedule is not None and schedules.next_after(schedule, run.first - _MICROSECOND) == run.first

    def _due_at(self, check: Any, at: datetime) -> datetime:
        jitter = check.jitter_us and schedules.jitter_for(check.job_id, at, check.jitter_us * _MICROSECOND)
        return at + jitter if jitter else at

    def _run(self, run: Any, *, is_required: bool) -> Verdict:
        is_settled = run.started_at is not None if run.level == "start" else run.status == RunStatus.SUCCEEDED
        repairs = () if is_settled else repairs_of(self._conn, run.job_id, run.first, run)
        account = account_of(run, self._due_at(run, run.first), self._now, repairs=repairs)
        deadline = account.due_at + run.within_us * _MICROSECOND
        counts = is_required or account.is_fired
        result = verdict_of(account, run.level, deadline, self._maintenance) if counts else None
        return Verdict(result, run.first, run.first, 1, deadline)

    def _unfired(self, check: Any, at: datetime, until: datetime, cause: str) -> Verdict:
        """Judge a time that no node had fired at `until`."""
        due_at = self._due_at(check, at)
        deadline = due_at + check.within_us * _MICROSECOND
        is_excused = in_maintenance(self._maintenance, due_at, min(until, deadline))
        return Verdict(EXCUSED if is_excused else cause, at, at, 1, deadline)

    def _gap(self, gap: Any, runs: dict[datetime, Any], until: datetime) -> Iterator[Verdict]:
        schedule = self._specs.schedule(gap.gap_spec_id)
        if schedule is None or gap.reason in PLANNED_GAPS:
            yield self._whole_gap(gap, schedule)
            return
        continues = gap.breach_at
        at = gap.first if gap.first > gap.checked_to else schedules.next_after(schedule, gap.checked_to)
        while at is not None and at <= min(gap.last, until):
            verdict = self._unfired(gap, at, gap.created_at, MISSED)
            if at in runs:
                of_run = self._run(runs[at], is_required=True)
                verdict = verdict if verdict.result == EXCUSED and of_run.result != KEPT else of_run
            yield verdict._replace(
                gap_at=gap.first, continues=continues if verdict.result == MISSED else None
            )
            at = schedules.next_after(schedule, at)
            continues = None

    def _whole_gap(self, gap: Any, schedule: schedules.Schedule | None) -> Verdict:
        """Judge a planned gap, or one whose times are unknown because an older release has recorded it."""
        verdict = self._unfired(gap, gap.first, gap.created_at, MISSED)
        times = gap.times - (gap.first <= gap.checked_to)  # the first one was judged while it was pending
        verdict = verdict._replace(last=gap.last, times=times, continues=gap.breach_at)
        if gap.reason not in PLANNED_GAPS:
            return verdict
        span = self._oldest, self._now
        if (
            schedule
            and gap.reason == GapReason.EXCLUDED
            and (moved_to := lost_time(self._conn, gap.job_id, schedule, gap.first, span))
        ):
            # The breach begins with the time that a backfill can run.
            return verdict._replace(result=MISSED, continues=moved_to)
        return verdict._replace(result=EXCUSED)
