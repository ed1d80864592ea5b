"""Past and future scheduled times of a job: answers "why did it (not) run".

The past is read, not computed: a run with its outcome, or a gap that the catch-up policy or an edit left. From the
pending trigger on, scheduled times are computed: `pending` when due but not fired, otherwise `predicted`. There is no
entry for times before the job or its present schedule existed.

`facts` gathers what `tocsin.model.explain` needs to explain a single time.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from itertools import islice
from typing import Any

from sqlalchemy import Connection, and_, case, func, or_, select

from tocsin import schedules
from tocsin.errors import GoneError, NotFoundError
from tocsin.ids import RunKey, format_job_id, run_id
from tocsin.model import time_facts
from tocsin.model.account import Window, account_of
from tocsin.model.job import JobDocument
from tocsin.model.problems import parse_job
from tocsin.model.status import GapReason, Reason, RunOrigin, RunStatus
from tocsin.model.tasks.task_kinds import WORKFLOW
from tocsin.store.jobs import Job
from tocsin.store.jobs.idempotency import ANYBODY
from tocsin.store.run_sql import accounts, related_runs
from tocsin.store.runs import reading, wait_causes
from tocsin.store.runs.manual import key_of
from tocsin.store.schema.tables import audit_events, breaches, gaps, partitions, runs, takeovers
from tocsin.store.shards.connections import named_rows
from tocsin.store.shards.day_ranges import Days, scan
from tocsin.store.shards.transactions import database_now, driver
from tocsin.store.triggers import shifts
from tocsin.store.triggers.plans import SpecReader
from tocsin.store.workflows import resets

_MICROSECOND = timedelta(microseconds=1)
_DAY = timedelta(days=1)  # the shortest retention
_SAME_CHANGE = timedelta(seconds=1)  # between a gap and the audit entry of the transaction that wrote it
_OWNERS = 5  # takeovers to return
_GAPS = 100  # gaps of a day that are searched for its first scheduled time
# Index: runs_pkey of the days between.
_RUNS = f"""
SELECT scheduled_at, status, reason, task_kind, created_at FROM runs r
WHERE partition_id = %s AND job_id = %s AND scheduled_at BETWEEN %s AND %s AND ON_DAYS(scheduled_at)
  AND NOT {related_runs.IS_REPAIR}
ORDER BY scheduled_at LIMIT %s
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class Occurrence:
    """Scheduled time, or a gap of several ones from `scheduled_at` to `last`."""

    scheduled_at: datetime
    outcome: str  # run, gap, pending, predicted
    run_id: str | None = None
    status: str | None = None
    reason: str | None = None
    last: datetime | None = None
    count: int | None = None
    at_least: bool | None = None


def between(
    conn: Connection, job: Job, start: datetime, end: datetime, limit: int
) -> tuple[list[Occurrence], bool]:
    """Return the occurrences in [start, end] in order, at most `limit`; True when there are more."""
    now = database_now(conn)
    recorded = _gaps(conn, job, start, end, limit + 1)
    # An excluded day is recorded as a whole when it begins.
    known_until = max([start - _MICROSECOND, now, *(gap.last for gap in recorded if gap.last)])
    occurrences = [
        *_runs(conn, job, start, end, limit + 1),
        *recorded,
        *_future(job, start, end, limit + 1, now),
        *_excluded(job, known_until, end, limit + 1),
    ]
    occurrences.sort(key=lambda occurrence: occurrence.scheduled_at)
    return occurrences[:limit], len(occurrences) > limit


def _runs(conn: Connection, job: Job, start: datetime, end: datetime, limit: int) -> list[Occurrence]:
    """Return the runs; a repair has no entry of its own, and is shown at the time that it has repaired."""

    def read(days: Days) -> list[Any]:
        return named_rows(driver(conn), days.bind(_RUNS), (job.partition, job.job_id, start, end, limit))

    rows = list(islice(scan(driver(conn), read, low=start, high=end, oldest_first=True), limit))
    return [
        Occurrence(
            scheduled_at=row.scheduled_at,
            outcome="run",
            run_id=run_id(job.job_id, newest.scheduled_at),
            status=newest.status,
            reason=newest.reason,
        )
        for row, newest in zip(
            rows, related_runs.with_newest_repairs(driver(conn), job.job_id, rows), strict=True
        )
    ]


def _gaps(conn: Connection, job: Job, start: datetime, end: datetime, limit: int) -> list[Occurrence]:
    """Index: gaps_pkey; reads all gaps of the job up to `end`."""
    rows = conn.execute(
        select(gaps)
        .where(
            gaps.c.partition_id == job.partition,
            gaps.c.job_id == job.job_id,
            gaps.c.first_at <= end,
            gaps.c.last_at >= start,
        )
        .order_by(gaps.c.first_at)
        .limit(limit)
    )
    return [
        Occurrence(
            scheduled_at=row.first_at,
            outcome="gap",
            reason=row.reason or "missed",
            last=row.last_at,
            count=row._mapping["count"],
            at_least=row.at_least,
        )
        for row in rows
    ]


def _future(job: Job, start: datetime, end: datetime, limit: int, now: datetime) -> list[Occurrence]:
    schedule = parse_job(job.document).schedule
    if schedule is None or job.next_run_at is None:
        return []
    times: list[Occurrence] = []
    at: datetime | None = max(job.next_run_at, start) - _MICROSECOND
    while at is not None and len(times) < limit:
        at = job.first_unused(schedules.next_after(schedule, at))
        if at is None or at > end:
            break
        times.append(Occurrence(scheduled_at=at, outcome="pending" if at <= now else "predicted"))
    return times


def default_time(conn: Connection, job: Job, now: datetime) -> datetime:
    """Return the scheduled time that users most likely ask about: the last one that was due.

    If there was none, it is the next one. So it is after a pause, unless the last run has not ended. Until the last
    change of the job, records decide. Index: runs_pkey of each day, backwards; gaps_pkey.
    """
    document = parse_job(job.document)
    following = document.schedule and schedules.next_after(document.schedule, now)
    if document.schedule is not None and job.deleted_at is None:
        since = min(job.updated_at, (job.next_run_at or now) - _MICROSECOND)
        latest = schedules.latest_at_or_before(document.schedule, now, since)
        if latest:
            return latest
    of_job = and_(runs.c.partition_id == job.partition, runs.c.job_id == job.job_id)
    # A backfill that repeats a run replaces its origin.
    is_fired = (runs.c.origin == str(RunOrigin.SCHEDULE)) | runs.c.account.contains([{"origin": "schedule"}])
    last_fired = (
        select(runs.c.scheduled_at, runs.c.finished_at)
        .where(of_job, is_fired, runs.c.scheduled_at <= now)
        .order_by(runs.c.scheduled_at.desc())
        .limit(1)
    )

    def read(days: Days) -> Sequence[Any]:
        return conn.execute(last_fired.where(days.clause(runs.c.scheduled_at))).all()

    run, finished_at = next(scan(driver(conn), read, high=now), (None, None))
    if document.paused and document.schedule is not None and job.deleted_at is None:
        return run if run and finished_at is None else following or now
    # The gap of an excluded day ends in the future.
    latest_of_gap = case((gaps.c.last_at <= now, gaps.c.last_at), else_=gaps.c.first_at)
    gap = conn.scalar(
        select(func.max(latest_of_gap)).where(
            gaps.c.partition_id == job.partition, gaps.c.job_id == job.job_id
        )
    )
    return max((at for at in (run, gap, job.next_run_at) if at and at <= now), default=following or now)


def first_time(conn: Connection, job: Job, start: datetime, end: datetime) -> datetime | None:
    """Return the first scheduled time in [start, end); an excluded one only if there is no other.

    Until the last change of the job, records decide. Index: runs_pkey of the days between; gaps_pkey.
    """
    schedule = parse_job(job.document).schedule
    before = start - _MICROSECOND
    since = min(job.updated_at, job.next_run_at - _MICROSECOND) if job.next_run_at else job.updated_at
    computed = schedule and schedules.next_after(schedule, before)
    run = conn.execute(
        select(func.min(runs.c.scheduled_at)).where(
            runs.c.partition_id == job.partition,
            runs.c.job_id == job.job_id,
            runs.c.scheduled_at >= start,
            runs.c.scheduled_at < end,
            runs.c.origin.in_([str(RunOrigin.SCHEDULE), str(RunOrigin.BACKFILL)]),
            runs.c.stands_for.is_(None),
        )
    ).scalar()
    times = [run, schedule and schedules.next_after(schedule, max(before, since))]
    excluded: list[datetime | None] = []
    for gap in _gaps(conn, job, start, end, _GAPS):
        # A gap stores only its first and last time, which may be on other days.
        inside = computed if computed and gap.last and gap.scheduled_at <= computed <= gap.last else None
        (excluded if gap.reason == GapReason.EXCLUDED else times).extend((gap.scheduled_at, inside, gap.last))
    for candidates in (times, excluded, [computed], [schedule and schedules.next_stop(schedule, before)]):
        if within := [at for at in candidates if at and start <= at < end]:
            return min(within)
    return None


def facts(
    conn: Connection, job: Job, namespace: str, at: datetime, *, retention: timedelta, names: bool
) -> time_facts.Facts:
    """Return the records of one scheduled time, and the state of its job.

    `names`: include the person who paused the job. Index: runs_pkey of the day, gaps_pkey, takeovers_pkey,
    audit_events_pkey. Cost: a few rows of each.
    """
    now = database_now(conn)
    document = parse_job(job.document)
    jitter = (
        schedules.jitter_for(job.job_id, at, document.schedule.jitter) if document.schedule else timedelta(0)
    )
    maintenance = accounts.maintenance_since(driver(conn), at)
    run = _run_facts(conn, job, document, namespace, at, retention, now=now, maintenance=maintenance)
    gap = None if run else _gap_facts(conn, job, at, document.schedule)
    until = (run.account.started_at or now) if run else gap.recorded_at if gap else now
    schedule = gap.schedule if gap else document.schedule
    lost_at = None
    if run is None and schedule is not None:
        # A time that a node has yet to fire is not lost.
        past = now - retention, min(now, (job.next_run_at or now) - _MICROSECOND)
        lost_at = shifts.lost_time(driver(conn), job.job_id, schedule, at, past, gaps_count=False)
    return time_facts.Facts(
        at=at,
        now=now,
        oldest=now - retention,
        name=job.name,
        schedule=document.schedule,
        jitter=jitter,
        overlap=document.concurrency.overlap,
        created_at=job.created_at,
        updated_at=job.updated_at,
        deleted_at=job.deleted_at,
        paused=document.paused,
        is_workflow=WORKFLOW in job.document["task"],
        pending=job.next_run_at,
        run=run,
        gap=gap,
        pause=_pause(conn, job, namespace, document, gap, names),
        owners=_owners(conn, job.partition, until),
        maintenance=tuple(maintenance),
        lost_at=lost_at,
    )


def _run_facts(
    conn: Connection,
    job: Job,
    document: JobDocument,
    namespace: str,
    at: datetime,
    retention: timedelta,
    *,
    now: datetime,
    maintenance: Sequence[Window],
) -> time_facts.RunFacts | None:
    old = related_runs.first_runs_of(driver(conn), job.job_id, [at]).get(at) if at < now - _DAY else None
    key = key_of(job.job_id, old.scheduled_at if old else at)
    try:
        first = reading.get(conn, key, namespace, retention)
    except GoneError, NotFoundError:
        return None
    repairs = related_runs.repairs_of(driver(conn), job.job_id, key.scheduled_at, first.row)
    chain = [
        first,
        *(reading.get(conn, key_of(job.job_id, row.scheduled_at), namespace, retention) for row in repairs),
    ]
    run = max(reversed(chain), key=lambda run: (not run.final, run.row.finished_at or now))
    row = run.row
    key = run.key
    return time_facts.RunFacts(
        run_id=str(key),
        status=row.status,
        reason=row.reason,
        error=row.error,
        attempt=row.attempt,
        repair_command=repair_command(conn, run) if row.status == RunStatus.FAILED else None,
        created_at=first.row.created_at,
        finished_at=row.finished_at,
        worker=row.lease_owner,
        missed_deadline=_missed_deadline(conn, first.key) if document.service_level else None,
        account=account_of(
            first.row,
            at + first.jitter,
            now,
            maintenance=maintenance,
            job_created_at=job.created_at,
            may_wait=document.concurrency.needs_permit or first.had_upstreams,
            repairs=repairs,
        ),
        upstream=tuple(str(upstream["job"]) for upstream in row.upstreams or ()),
        failures=tuple(
            time_facts.FailedAttempt(
                attempt=past.attempt, at=past.finished_at, text=past.error or past.reason or ""
            )
            for member in chain
            for past in member.attempts
            if past.reason not in (None, Reason.REPEATED) and past.finished_at is not None
        ),
        blocking=_blocking(conn, key, row),
    )


def repair_command(conn: Connection, run: reading.Run) -> str | None:
    """Return the command that gives a failed or cancelled run a new outcome, if one accepts it."""
    is_workflow = run.row.task_kind == WORKFLOW
    can_repair = is_workflow and resets.can_repair(conn, run.key)
    if run.is_unresolved:
        return f"tocsin failure retry {run.key}{' --start-over' if is_workflow and not can_repair else ''}"
    return f"tocsin workflow reset {run.key}" if can_repair else None


def _blocking(conn: Connection, key: RunKey, row: Any) -> tuple[time_facts.BlockingRun, ...]:
    """Return the runs of the same job for which this one was skipped, or waits."""
    blockers: list[wait_causes.Blocker] = []
    if row.reason == Reason.OVERLAP:
        blockers = wait_causes.running_at(conn, key, row.finished_at or key.scheduled_at)
    elif row.status == RunStatus.WAITING and row.reason != Reason.LIMIT:
        blockers = wait_causes.earlier_runs(conn, key)
    return tuple(
        time_facts.BlockingRun(run_id=str(run.key), scheduled_at=run.key.scheduled_at, ended_at=run.until)
        for run in blockers
    )


def _gap_facts(
    conn: Connection, job: Job, at: datetime, present: schedules.Schedule | None
) -> time_facts.GapFacts | None:
    """Return the gap that contains this time. Index: gaps_pkey, backwards; gaps of a job do not overlap."""
    row = conn.execute(
        select(gaps)
        .where(gaps.c.partition_id == job.partition, gaps.c.job_id == job.job_id, gaps.c.first_at <= at)
        .order_by(gaps.c.first_at.desc())
        .limit(1)
    ).first()
    if row is None or row.last_at < at:
        return None
    spec = SpecReader(driver(conn)).spec(row.spec_id)
    return time_facts.GapFacts(
        first=row.first_at,
        last=row.last_at,
        reason=row.reason,
        recorded_at=row.created_at,
        schedule=spec.schedule if spec else present,
        catch_up=spec.catch_up.mode if spec else None,
    )


def _owners(conn: Connection, partition: int, until: datetime) -> tuple[time_facts.Event, ...]:
    """Return the last nodes that acquired the partition, oldest first."""
    rows = conn.execute(
        select(takeovers.c.taken_at, takeovers.c.node_id)
        .where(takeovers.c.partition_id == partition, takeovers.c.taken_at <= until)
        .order_by(takeovers.c.taken_at.desc())
        .limit(_OWNERS)
    ).all()
    if not rows:  # acquired before the retention, or by a node of a release that records no takeovers
        rows = conn.execute(
            select(partitions.c.taken_at, partitions.c.owner).where(
                partitions.c.partition_id == partition,
                partitions.c.taken_at <= until,
                partitions.c.owner.is_not(None),
            )
        ).all()
    return tuple(time_facts.Event(at=at, by=node) for at, node in reversed(rows))


def _pause(
    conn: Connection,
    job: Job,
    namespace: str,
    document: JobDocument,
    gap: time_facts.GapFacts | None,
    names: bool,
) -> time_facts.Event | None:
    """Return the pause that the gap belongs to, or the present one. The audit log has its time and reason."""
    if gap is not None and gap.reason != GapReason.PAUSED:
        return None
    if gap is None and not document.paused:
        return None
    paths = [f"/jobs/{name}" for name in (format_job_id(job.job_id), f"name:{job.name}")]
    statement = (
        select(audit_events.c.at, audit_events.c.reason, audit_events.c.actor)
        .where(audit_events.c.partition_id == job.partition, audit_events.c.namespace == namespace)
        .where(
            or_(
                audit_events.c.target.in_([f"{path}/pause" for path in paths]),
                and_(audit_events.c.target.in_(paths), audit_events.c.change["paused"].astext == "true"),
            )
        )
        .order_by(audit_events.c.event_id.desc())
        .limit(1)
    )
    if gap is not None:
        statement = statement.where(audit_events.c.at <= gap.recorded_at + _SAME_CHANGE)
    row = conn.execute(statement).first()
    if row is None:
        return time_facts.Event(at=None, reason=job.pause_reason) if gap is None else None
    return time_facts.Event(
        at=row.at, reason=row.reason, by=row.actor if names and row.actor != ANYBODY else None
    )


def _excluded(job: Job, after: datetime, end: datetime, limit: int) -> list[Occurrence]:
    """Return the future days on which the schedule excludes times."""
    schedule = parse_job(job.document).schedule
    if schedule is None or job.next_run_at is None:
        return []
    return [
        Occurrence(
            scheduled_at=times.first,
            outcome="gap",
            reason=str(GapReason.EXCLUDED),
            last=times.last,
            count=times.count,
            at_least=times.at_least,
        )
        for times in schedules.excluded_between(schedule, after, end, limit)
    ]


def _missed_deadline(conn: Connection, key: RunKey) -> datetime | None:
    """Return the time by which a run had to succeed, if it missed that. Index: breaches_pkey."""
    of_run = (
        breaches.c.partition_id == key.partition,
        breaches.c.job_id == key.job_id,
        breaches.c.scheduled_at == key.scheduled_at,
    )
    deadline: datetime | None = conn.scalar(
        select(breaches.c.deadline_at).where(*of_run, breaches.c.level == "succeed")
    )
    return deadline
