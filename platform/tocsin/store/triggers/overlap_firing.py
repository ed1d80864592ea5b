"""Fire jobs with an overlap policy, inside the transaction of `firing.fire`.

`creation.FIRE_IDLE` has already fired the expected triggers of jobs without a live run.

Triggers are locked, then the job rows; only then are live runs counted, in a separate statement whose snapshot is
newer than the locks. Finishing a run of such a job takes the same job lock, so a run that ends and a run that starts
to wait cannot miss each other. This works row by row and is slower than the set-based path; the work is bounded by
the batch.

Under `cancel_running` the newest run ends the earlier ones, and waits for those that a worker is executing; an
older run that arrives later, after its upstream jobs, waits for the newer one. A run that its job's policy admits may
still wait for a concurrency limit of its team: then its status is `scheduled`.

Under `skip`, a scheduled time is dropped only for runs that had begun when it was due. Behind a run that is late
itself it waits, so that after an outage the catch-up policy decides (`store/attempts/overdue.py`).
`skip_backlog.py` limits these waiting runs.

A requested run (`store/runs/requested_runs.py`) waits for its turn under every policy. It is never skipped or
replaced, replaces no other run, and takes no place in the queue. A scheduled run waits behind it under every policy,
unless it belongs to a backfill and has not begun: then it gives up its place to the job's higher tier.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from typing import Any, NamedTuple
from uuid import UUID

from msgspec import Struct
from psycopg import Connection
from psycopg.rows import args_row
from psycopg.types.json import Jsonb

from tocsin.clock import to_micros
from tocsin.model.catch_up import CatchUpDecision, stored_policy
from tocsin.model.job import After
from tocsin.model.policy import Admission, Limit, admit, admit_requested
from tocsin.model.status import Overlap, RunStatus, Tier, TriggerKind
from tocsin.store.run_sql.overlap_queue import RELEASE_OF_JOBS
from tocsin.store.schema import live_runs
from tocsin.store.shards.arrays import columns
from tocsin.store.shards.connections import named_rows
from tocsin.store.shards.day_ranges import Days
from tocsin.store.transitions import cancellation, creation, queueing
from tocsin.store.triggers import skip_backlog, sql
from tocsin.store.triggers.partitions import QueuedRun, queued_run
from tocsin.store.triggers.plans import PlanCache
from tocsin.store.triggers.skip_backlog import Backlog, JobKey

MAX_LATE_RUNS = 1000  # runs that wait although their job's policy has no room for them
HANGING = timedelta(hours=1)  # a run that is skipped for one of this age is notified


class _Trigger(Struct, frozen=True):
    partition: int
    job_id: UUID
    scheduled_at: datetime
    kind: str
    fire_at: datetime
    spec_id: int | None
    job_version: int
    jitter_us: int
    attempt: int

    @property
    def key(self) -> tuple[int, datetime, UUID, datetime]:
        return self.partition, self.fire_at, self.job_id, self.scheduled_at


class _Job(Struct, frozen=True):
    name: str
    tier: str
    namespace: str
    pool: str
    task_kind: str
    version: int
    active: bool
    limit: Limit
    limit_key: str | None  # stored key of the concurrency limit that its runs wait for
    after: dict[str, Any] | None = None  # upstream jobs that its scheduled runs wait for
    jitter_us: int = 0
    target: str = ""
    catch_up: str | None = None  # JSON

    def backlog(self, oldest: datetime) -> Backlog:
        """Return its backlog that begins with this time."""
        return Backlog(oldest, self.limit.max_running, stored_policy(self.catch_up))

    @property
    def has_backlog_limits(self) -> bool:
        """Return whether `skip_backlog` applies. A run with `after` has no time at which it would have started."""
        return self.limit.overlap is Overlap.SKIP and self.after is None


class _Candidate(Struct, frozen=True):
    """Run to be admitted; `status` is None when it does not exist yet."""

    scheduled_at: datetime
    status: str | None
    fire_at: datetime | None = None  # of the trigger of an existing run
    is_requested: bool = False
    is_scheduled: bool = True  # the schedule has created it
    is_backfill: bool = False
    jitter_us: int = 0  # of the trigger of a new run
    is_further: bool = False  # a missed time after the first one that this transaction fires


class _Live(NamedTuple):
    """Runs of a job that its overlap policy counts. Only the first field includes requested runs."""

    active_requested: int = 0
    active: int = 0
    waiting: int = 0
    newest: datetime | None = None
    start_times: Sequence[datetime] = ()
    oldest_unbegun: datetime | None = None  # of the scheduled runs
    unbegun_backfills: int = 0  # among the active requested runs
    busy_periods: Sequence[tuple[datetime, datetime]] = ()  # of ended runs; see `skip_backlog.busy_periods`


@dataclass(slots=True)
class OverlapResult:
    """Result of firing the triggers of jobs with an overlap policy."""

    runs: list[QueuedRun] = field(default_factory=list)
    due: int = 0
    stale: int = 0
    skipped: int = 0
    waiting: int = 0
    awaiting_permit: int = 0  # runs that wait for a concurrency limit
    gaps: int = 0
    excluded: int = 0  # gaps of days that a schedule excludes
    advanced: list[tuple[int, datetime]] = field(default_factory=list)  # partition, when it is due again


def fire_with_overlap_policy(
    conn: Connection, plans: PlanCache, days: Days, args: dict[str, Any], budget: int = 0
) -> OverlapResult:
    """Fire the due triggers of jobs with an overlap policy; those of existing runs only on these days.

    Each trigger has an equal share of `budget` for its missed times.
    """
    result = OverlapResult()
    cursor = conn.cursor(row_factory=args_row(_Trigger))
    triggers = cursor.execute(days.bind(sql.LOCK_OVERLAP_TRIGGERS), args).fetchall()
    result.due = len(triggers)
    if not triggers:
        return result
    jobs = _lock_jobs(conn, triggers, args["teams"])
    prepared = plans.prepare(
        conn,
        ((t.spec_id, t.scheduled_at, t.jitter_us) for t in triggers if t.spec_id is not None),
        args["now"],
    )
    candidates: dict[JobKey, list[_Candidate]] = defaultdict(list)
    removed: list[_Trigger] = []
    advanced: list[tuple[_Trigger, datetime]] = []
    gaps: list[tuple[_Trigger, CatchUpDecision]] = []
    states = _run_states(conn, [t for t in triggers if t.kind == TriggerKind.RUN])
    for trigger in triggers:
        key = (trigger.partition, trigger.job_id)
        if (job := jobs.get(key)) is None:  # `broken` sets a schedule aside
            removed += [trigger] * (trigger.kind == TriggerKind.RUN)
            continue
        if trigger.kind == TriggerKind.RUN:
            removed.append(trigger)
            status, *flags = states.get((*key, trigger.scheduled_at), (None,))
            if status in (RunStatus.SCHEDULED, RunStatus.WAITING):
                candidates[key].append(_Candidate(trigger.scheduled_at, status, trigger.fire_at, *flags))
            continue
        plan = prepared.get((trigger.spec_id or 0, trigger.scheduled_at, trigger.jitter_us))
        if trigger.job_version != job.version or not job.active:
            removed.append(trigger)
            result.stale += 1
        elif plan is not None:
            further = []
            # Under `cancel_running`, the status of a replaced run would depend on the size of the batch.
            replaces = job.limit.overlap is Overlap.CANCEL_RUNNING
            if plan.next is not None and trigger.jitter_us == job.jitter_us and not replaces:
                following = (trigger.spec_id or 0, plan.next, trigger.jitter_us)
                further = plans.missed(conn, following, args["now"], budget // len(triggers) - 1)
            result.due += len(further)
            for run in _follow(trigger, [plan, *further], removed, advanced, gaps):
                if job.after is None:
                    candidates[key].append(run)
                else:
                    since = plans.previous(trigger.spec_id or 0, run.scheduled_at)
                    result.waiting += _hold_back(conn, trigger, job, run.scheduled_at, since, args["now"])
    _move(conn, removed, advanced)
    result.advanced += [(trigger.partition, following) for trigger, following in advanced]
    result.excluded = sum(1 for _, plan in gaps if plan.gap and plan.gap.reason)
    result.gaps = _record(conn, gaps) - result.excluded
    shortened = _skip_overlapped(conn, jobs, candidates, args["now"], result)
    to_admit = {key: runs for key, runs in candidates.items() if runs}
    places = _replace(conn, jobs, to_admit, args["now"])
    _admit(conn, jobs, to_admit, places, args["now"], result)
    if shortened and conn.execute(RELEASE_OF_JOBS, columns(shortened)).rowcount:
        result.advanced += [(partition, args["now"]) for partition, _ in shortened]
    return result


def _skip_overlapped(
    conn: Connection,
    jobs: dict[JobKey, _Job],
    candidates: dict[JobKey, list[_Candidate]],
    now: datetime,
    result: OverlapResult,
) -> set[JobKey]:
    """Under `skip`: end released and waiting runs that would have overlapped; return their jobs."""
    backlogs = {}
    for key, runs in candidates.items():
        released = [
            run.scheduled_at
            for run in runs
            if run.status == RunStatus.WAITING and run.is_scheduled and not run.is_requested
        ]
        if released and jobs[key].has_backlog_limits:
            backlogs[key] = jobs[key].backlog(min(released))
    skipped = set(skip_backlog.skip_overlapped(conn, backlogs, now))
    result.skipped += len(skipped)
    for key in backlogs:
        candidates[key] = [run for run in candidates[key] if (*key, run.scheduled_at) not in skipped]
    return {(partition, job_id) for partition, job_id, _ in skipped}


def _hold_back(
    conn: Connection, trigger: _Trigger, job: _Job, at: datetime, since: datetime, now: datetime
) -> int:
    """Insert a run that waits for upstream jobs; return the number of runs."""
    after = After.model_validate(job.after)
    row = {
        "partition": trigger.partition,
        "job": trigger.job_id,
        "at": at,
        "since": since,
        "now": now,
        "version": job.version,
        "tier": job.tier,
        "kind": job.task_kind,
        "namespace": job.namespace,
        "has_overlap_policy": job.limit.overlap is not Overlap.ALLOW,
        "names": list(after.jobs),
        "upstreams": pending_upstreams(after.jobs),
        "any_outcome": after.when == "ended",
        "wait": timedelta(seconds=after.wait_sec),
        "jitter": trigger.jitter_us,
    }
    return len(conn.execute(creation.HOLD_BACK, row).fetchall())


def _follow(
    trigger: _Trigger,
    plans: Sequence[CatchUpDecision],
    removed: list[_Trigger],
    advanced: list[tuple[_Trigger, datetime]],
    gaps: list[tuple[_Trigger, CatchUpDecision]],
) -> list[_Candidate]:
    """Note the effects of a trigger's consecutive plans, and return their runs."""
    gaps += [(trigger, plan) for plan in plans if plan.gap is not None]
    if plans[-1].next is None:
        removed.append(trigger)
    else:
        advanced.append((trigger, plans[-1].next))
    times = [plan.fire for plan in plans if plan.fire is not None]
    return [_Candidate(at, None, jitter_us=trigger.jitter_us, is_further=at > times[0]) for at in times]


def _lock_jobs(conn: Connection, triggers: Sequence[_Trigger], teams: Sequence[str]) -> dict[JobKey, _Job]:
    partitions, job_ids = columns((t.partition, t.job_id) for t in triggers)
    return {
        (row.partition_id, row.job_id): _Job(
            name=row.name,
            tier=row.tier,
            namespace=row.namespace,
            pool=row.pool,
            task_kind=row.task_kind,
            version=row.version,
            active=row.active,
            limit=Limit(
                overlap=Overlap(row.overlap), max_running=row.max_running, queue_limit=row.queue_limit
            ),
            limit_key=row.limit_key,
            after=row.after,
            jitter_us=row.jitter_us,
            target=row.target,
            catch_up=row.catch_up,
        )
        for row in named_rows(
            conn, sql.LOCK_JOBS, {"partitions": partitions, "jobs": job_ids, "teams": list(teams)}
        )
    }


def _run_states(
    conn: Connection, triggers: Sequence[_Trigger]
) -> dict[tuple[int, UUID, datetime], Sequence[Any]]:
    """Return the status of each run, and whether it is requested, created by the schedule, and of a backfill."""
    if not triggers:
        return {}
    keys = columns((t.partition, t.job_id, t.scheduled_at) for t in triggers)
    rows = conn.execute(Days.of(t.scheduled_at for t in triggers).bind(sql.READ_RUNS), keys)
    return {(p, j, at): state for p, j, at, *state in rows}


def _move(
    conn: Connection, removed: Sequence[_Trigger], advanced: Sequence[tuple[_Trigger, datetime]]
) -> None:
    if removed:
        conn.execute(sql.REMOVE_TRIGGERS, columns(trigger.key for trigger in removed))
    if advanced:
        conn.execute(sql.ADVANCE_OVERLAP_TRIGGERS, columns((*trigger.key, at) for trigger, at in advanced))


def _record(conn: Connection, gaps: Sequence[tuple[_Trigger, CatchUpDecision]]) -> int:
    rows = [(t, plan.gap) for t, plan in gaps if plan.gap is not None]
    if rows:
        conn.execute(
            sql.INSERT_GAPS,
            (
                [t.partition for t, _ in rows],
                [t.job_id for t, _ in rows],
                [gap.first for _, gap in rows],
                [gap.last for _, gap in rows],
                [gap.count for _, gap in rows],
                [gap.at_least for _, gap in rows],
                [t.job_version for t, _ in rows],
                [gap.reason for _, gap in rows],
                [t.spec_id for t, _ in rows],
            ),
        )
    return len(rows)


def _replace(
    conn: Connection, jobs: dict[JobKey, _Job], candidates: dict[JobKey, list[_Candidate]], now: datetime
) -> dict[UUID, datetime]:
    """Under `cancel_running`: end earlier runs so that the newest one can start.

    Returns by job the place in the queue for permits that the newest run takes over.
    """
    newest_runs = {
        key: max(regular, key=lambda run: run.scheduled_at)
        for key, runs in candidates.items()
        if jobs[key].limit.overlap is Overlap.CANCEL_RUNNING
        and (regular := [run for run in runs if not run.is_requested])
    }
    live = _live(conn, newest_runs)
    full = [key for key, runs in live.items() if runs.active + runs.waiting >= jobs[key].limit.max_running]
    if not full:
        return {}
    keys = {"partitions": [p for p, _ in full], "jobs": [j for _, j in full]}
    newest = [newest_runs[key].scheduled_at for key in full]
    days = live_runs.days_of_jobs(conn, [job_id for _, job_id in full])
    rows = conn.execute(days.bind(cancellation.REPLACE), {**keys, "newest": newest, "now": now}).fetchall()
    asked_to_end = [f"run_{job.hex}{to_micros(at):014x}" for job, at, is_asked, _ in rows if is_asked]
    conn.execute(sql.NOTIFY_CANCEL, (asked_to_end,))
    return {job: place for job, _, _, place in rows if place is not None}


def _displace_backfills(
    conn: Connection,
    jobs: dict[JobKey, _Job],
    candidates: dict[JobKey, list[_Candidate]],
    live: dict[JobKey, _Live],
    now: datetime,
) -> list[JobKey]:
    """Let unbegun runs of backfills wait again where a candidate of a higher tier lacks room; return those jobs."""
    excess = {}
    for key, counts in live.items():
        if counts.unbegun_backfills and jobs[key].tier != Tier.BATCH:
            regular = sum(not run.is_backfill for run in candidates[key])
            count = min(
                regular, counts.active + counts.active_requested + regular - jobs[key].limit.max_running
            )
            if count > 0:
                excess[key] = count
    if excess:
        names = ("partitions", "jobs", "counts")
        arguments = dict(zip(names, columns((*key, count) for key, count in excess.items()), strict=True))
        days = live_runs.days_of_jobs(conn, [job_id for _, job_id in excess], only_unbegun=True)
        conn.execute(days.bind(queueing.WITHDRAW_PLACES), {**arguments, "now": now})
    return list(excess)


def _live(conn: Connection, keys: Iterable[JobKey]) -> dict[JobKey, _Live]:
    """Count the active and the waiting runs of these jobs."""
    job_keys = list(keys)
    if not job_keys:
        return {}
    rows = conn.execute(sql.COUNT_LIVE, columns(job_keys))
    return {(p, j): _Live(*counts) for p, j, *counts in rows}


_OUTCOME = {
    Admission.QUEUED: (RunStatus.QUEUED, None),
    Admission.WAITING: (RunStatus.WAITING, None),
    Admission.OVERLAP: (RunStatus.SKIPPED, "overlap"),
    Admission.QUEUE_FULL: (RunStatus.SKIPPED, "queue_full"),
    Admission.REPLACED: (RunStatus.SKIPPED, "replaced"),
}


def _admit(
    conn: Connection,
    jobs: dict[JobKey, _Job],
    candidates: dict[JobKey, list[_Candidate]],
    places: dict[UUID, datetime],
    now: datetime,
    result: OverlapResult,
) -> None:
    """Queue each candidate, let it wait, or record it as skipped."""
    if not candidates:
        return
    live = _live(conn, candidates)
    displaced = _displace_backfills(conn, jobs, candidates, live, now)
    live |= _live(conn, displaced)
    backlogs = {
        key: jobs[key].backlog(counts.oldest_unbegun)
        for key, counts in live.items()
        if counts.oldest_unbegun
        and jobs[key].has_backlog_limits
        and any(run.status is None for run in candidates[key])
    }
    for key, periods in skip_backlog.busy_periods(conn, backlogs).items():
        live[key] = live[key]._replace(busy_periods=periods)
    awaiting_permit: list[tuple[Any, ...]] = []
    new: list[tuple[Any, ...]] = []
    old: list[tuple[Any, ...]] = []
    overflowing: Counter[JobKey] = Counter()
    dropped: list[tuple[Any, ...]] = []
    for key, runs in candidates.items():
        job = jobs[key]
        counts = live.get(key, _Live())
        room = max(MAX_LATE_RUNS, job.limit.queue_size) - counts.waiting
        for candidate, verdict in _verdicts(job.limit, counts, runs):
            status, reason = _OUTCOME[verdict]
            if status is RunStatus.QUEUED and job.limit_key is not None:
                status = RunStatus.SCHEDULED
                reason = "limit"
                tier = Tier.BATCH if candidate.is_backfill else Tier(job.tier)
                place = None if candidate.is_requested else places.get(key[1])
                awaiting_permit.append((*key, candidate.scheduled_at, job.limit_key, tier.rank, place))
            row = (*key, candidate.scheduled_at, str(status), reason)
            if _is_notified(job.limit, counts, verdict, now):
                dropped.append(row[:3])
            if candidate.status is None:
                new.append((*row, job.version, job.tier, job.task_kind, candidate.jitter_us))
                room -= status is RunStatus.WAITING
                overflowing[key] += room < 0 and status is RunStatus.WAITING
            else:
                old.append((*row, candidate.fire_at))
    for statement, rows, names in (
        (creation.INSERT_OVERLAP_RUNS, new, (*_NAMES, "versions", "tiers", "kinds", "jitters")),
        (Days.of(row[2] for row in old).bind(queueing.UPDATE_OVERLAP_RUNS), old, (*_NAMES, "fire_times")),
    ):
        if not rows:
            continue
        arguments = dict(zip(names, columns(rows), strict=True))
        for row in named_rows(conn, statement, {**arguments, "now": now}):
            _count(row, jobs, result)
    for number in range(max(overflowing.values(), default=0)):
        result.skipped += _drop_oldest(
            conn, [key for key, count in overflowing.items() if count > number], now
        )
    if dropped:
        conn.execute(sql.REPORT_SKIPPED, (now, *columns(dropped)))
    if awaiting_permit:
        conn.execute(sql.QUEUE_FOR_PERMITS, [*map(list, zip(*awaiting_permit, strict=True))])
        result.awaiting_permit = len(awaiting_permit)
    # The policy may have dropped a candidate for which a backfill has made room.
    if displaced and conn.execute(RELEASE_OF_JOBS, columns(displaced)).rowcount:
        result.advanced += [(partition, now) for partition, _ in displaced]


_DROPPED = (Admission.OVERLAP, Admission.QUEUE_FULL)
_NAMES = ("partitions", "jobs", "scheduled_times", "statuses", "reasons")


def _verdicts(limit: Limit, live: _Live, runs: list[_Candidate]) -> Iterable[tuple[_Candidate, Admission]]:
    """Return the decision of the overlap policy about each candidate of one job."""
    # Released runs go before new ones, unless the newest run replaces the others.
    replaces = limit.overlap is Overlap.CANCEL_RUNNING
    runs = sorted(runs, key=lambda run: (not replaces and run.status != RunStatus.WAITING, run.scheduled_at))
    runs = sorted(runs, key=lambda run: run.is_further)
    regular, requested = ([run for run in runs if run.is_requested is value] for value in (False, True))
    requested.sort(key=lambda run: run.is_backfill)
    is_overtaken = bool(regular and live.newest and live.newest > regular[-1].scheduled_at)
    waits = [run.status == RunStatus.WAITING for run in regular]
    active = live.active + live.active_requested
    # Missed times arrive one after the other, also in one transaction: the oldest one starts first.
    together = len(regular) - sum(run.is_further for run in regular)
    verdicts = admit(limit, active, live.waiting, waits[:together], is_overtaken=is_overtaken)
    for _ in regular[together:]:
        waiting = live.waiting - sum(waits) + verdicts.count(Admission.WAITING)
        verdicts += admit(limit, active + verdicts.count(Admission.QUEUED), waiting, [False])
    verdicts = [
        Admission.WAITING if _waits_instead(limit, live, run, verdict) else verdict
        for run, verdict in zip(regular, verdicts, strict=True)
    ]
    verdicts += admit_requested(limit, active + verdicts.count(Admission.QUEUED), len(requested))
    return zip([*regular, *requested], verdicts, strict=True)


def _waits_instead(limit: Limit, live: _Live, run: _Candidate, verdict: Admission) -> bool:
    """Return whether a scheduled run is not skipped, because it lacks room only for a requested or a late run."""
    if verdict not in _DROPPED or not run.is_scheduled:
        return False
    if live.active_requested and live.active < limit.max_running:
        return True
    due_at = run.scheduled_at + timedelta(microseconds=run.jitter_us)
    busy = sum(start <= due_at and run.scheduled_at < end for start, end in live.busy_periods)
    had_room = busy + sum(start <= due_at for start in live.start_times) < limit.max_running
    return verdict is Admission.OVERLAP and run.status is None and had_room


def _is_notified(limit: Limit, live: _Live, verdict: Admission, now: datetime) -> bool:
    """Return whether a run is dropped in a way that its policy does not intend: by a full queue, or a hanging run."""
    is_hanging = any(start <= now - HANGING for start in live.start_times)
    return verdict in _DROPPED and (limit.overlap is Overlap.QUEUE or is_hanging)


def _drop_oldest(conn: Connection, keys: Sequence[JobKey], now: datetime) -> int:
    """Make room among the late runs of these jobs; return the number of skipped runs."""
    days = live_runs.days_of_jobs(conn, [job_id for _, job_id in keys])
    error = f"no worker had started it when {MAX_LATE_RUNS} later runs were waiting"
    arguments = {"partitions": [p for p, _ in keys], "jobs": [j for _, j in keys], "now": now, "error": error}
    return conn.execute(days.bind(cancellation.DROP_OLDEST), arguments).rowcount


def _count(row: Any, jobs: dict[JobKey, _Job], result: OverlapResult) -> None:
    match row.status:
        case RunStatus.QUEUED:
            result.runs.append(queued_run(row, jobs[row.partition_id, row.job_id]))
        case RunStatus.WAITING:
            result.waiting += 1
        case RunStatus.SKIPPED:
            result.skipped += 1


def pending_upstreams(names: Sequence[str]) -> Jsonb:
    """Return `runs.upstreams` of a run that still waits."""
    return Jsonb([{"job": name, "runId": None, "status": None} for name in names])
