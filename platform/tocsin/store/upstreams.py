"""Dependencies between jobs (`after`): who uses whom, and the runs that wait.

Firing stores the run of a job with `after` without a trigger, next to a row in `upstream_waits`. A node looks at
these rows every second. When the upstream jobs have ended as required, one transaction deletes the row and inserts
the run's trigger, so that it starts exactly once, whatever dies. Upstream jobs may be in other shards: their
records are only read, and a record that suffices once suffices for good.

Weakness: a job and its upstream jobs are in different partitions, so two simultaneous edits can make a circle. Its
runs end when their `wait` is over.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from types import MappingProxyType
from typing import Any, NamedTuple
from uuid import UUID

from psycopg.rows import class_row
from psycopg.types.json import Jsonb
from sqlalchemy import Connection as SqlConnection
from sqlalchemy import and_, case, func, select

from tocsin.errors import ConflictError, InvalidError, Problem
from tocsin.ids import partition_of_name, run_id
from tocsin.model.job import After
from tocsin.model.status import FINAL, GapReason, RunOrigin, RunStatus, TriggerKind
from tocsin.model.upstream import MAX_OUTPUT, UpstreamState
from tocsin.store.jobs.records import JobRef, matching
from tocsin.store.runs.sql import NOTIFY
from tocsin.store.schema.tables import gaps, jobs, run_outputs, runs, triggers, upstream_uses
from tocsin.store.shards import ShardMap, transactions
from tocsin.store.triggers.partitions import Connection, fenced

MOST = 1000  # waiting runs examined in one round
_MOST_JOBS = 200  # jobs examined in the search for a circle
_SHOWN = 5
_FIRST = (datetime.min.replace(tzinfo=UTC), -1, UUID(int=0))  # before every waiting run

# Index: upstream_waits_pkey, one probe per partition. Runs that were cancelled meanwhile are returned as well.
OPEN = """
SELECT w.partition_id AS partition, w.job_id, w.scheduled_at, w.namespace, w.since, w.names, w.any_outcome,
       w.give_up_at <= clock_timestamp() AS is_over
FROM upstream_waits w
WHERE w.partition_id = ANY(%s) AND (w.scheduled_at, w.partition_id, w.job_id) > (%s, %s, %s)
ORDER BY w.scheduled_at, w.partition_id, w.job_id LIMIT %s
"""

# Index: upstream_waits_pkey, runs_pkey of the day.
_END = """
WITH wait AS (
    DELETE FROM upstream_waits
    WHERE partition_id = %(partition)s AND job_id = %(job)s AND scheduled_at = %(at)s RETURNING 1
), run AS (
    UPDATE runs SET upstreams = %(upstreams)s, {changes}
    WHERE partition_id = %(partition)s AND job_id = %(job)s AND scheduled_at = %(at)s
      AND status = 'scheduled' AND attempt = 0 AND EXISTS (SELECT FROM wait)
    RETURNING partition_id, job_id, scheduled_at, job_version, limited
)
"""
RELEASE = f"""{_END.format(changes="reason = NULL")}
INSERT INTO triggers (partition_id, fire_at, job_id, scheduled_at, kind, job_version, attempt, limited)
SELECT partition_id, %(now)s, job_id, scheduled_at, 'run', job_version, 1, limited FROM run RETURNING 1
"""
GIVE_UP = f"""{_END.format(changes="status = 'skipped', error = %(error)s, finished_at = %(now)s")}
SELECT 1 FROM run
"""


class Period(NamedTuple):
    """Upstream job, with the previous and the own scheduled time of a run that depends on it."""

    namespace: str
    name: str
    since: datetime
    scheduled_at: datetime


@dataclass(frozen=True, slots=True)
class Wait:
    """Run that waits for upstream jobs."""

    partition: int
    job_id: UUID
    scheduled_at: datetime
    namespace: str
    since: datetime
    names: list[str]
    any_outcome: bool
    is_over: bool  # the run has waited for the maximum time


@dataclass(slots=True, kw_only=True)
class Settled:
    """Result of one transaction."""

    fired_at: datetime | None = None
    fenced: list[int] = field(default_factory=list)
    changed: int = 0


def check_unused(
    shards: ShardMap,
    namespace: str,
    names: Collection[str],
    changed: Mapping[str, Collection[str]] = MappingProxyType({}),
) -> None:
    """Raise ConflictError when other jobs run after one of these. Index: upstream_uses_name of each shard.

    `changed` has the upstream jobs that other jobs get in the same request.
    """
    same_job = and_(
        upstream_uses.c.partition_id == jobs.c.partition_id, upstream_uses.c.job_id == jobs.c.job_id
    )
    statement = (
        select(jobs.c.name, upstream_uses.c.name)
        .join(upstream_uses, same_job)
        .where(
            upstream_uses.c.namespace == namespace,
            upstream_uses.c.name.in_(names),
            jobs.c.name.not_in(changed),
            jobs.c.deleted_at.is_(None),
        )
        .limit(_MOST_JOBS)
    )
    uses = {(job, upstream) for job, after in changed.items() for upstream in after if upstream in names}
    for shard in shards.shards:
        uses |= {
            (job, upstream)
            for job, upstream in transactions.run(shard, lambda conn: conn.execute(statement).all())
        }
    if uses:
        name = min(upstream for _, upstream in uses)
        users = sorted(job for job, upstream in uses if upstream == name)
        shown = ", ".join(users[:_SHOWN])
        raise ConflictError(
            f"{shown} {'runs' if len(users) == 1 else 'run'} after {name}",
            code="job_in_use",
            fix=f"change {shown} first, or delete {name} with force=true (`--force`); then their runs are skipped",
        )


def check_circle(shards: ShardMap, namespace: str, name: str, upstream: Sequence[str]) -> None:
    """Raise InvalidError if a job would run after itself. Index: jobs_name, one probe per job."""
    paths = [[name, job] for job in upstream]
    seen = set(upstream)
    while paths and len(seen) < _MOST_JOBS:
        path = paths.pop(0)
        if path[-1] == name:
            circle = " → ".join(path)
            raise InvalidError(
                [
                    Problem(
                        pointer="#/after",
                        code="after_circle",
                        detail=f"after forms a circle: {circle}",
                        fix=f"remove {path[1]} from after, or change one of the others",
                    )
                ]
            )
        following = _upstream_of(shards, namespace, path[-1])
        paths += [[*path, job] for job in following if job == name or job not in seen]
        seen.update(following)


def _upstream_of(shards: ShardMap, namespace: str, name: str) -> list[str]:
    ref = JobRef(partition=partition_of_name(namespace, name), namespace=namespace, name=name)
    statement = select(jobs.c.extras["after"]["jobs"]).where(matching(ref))
    return transactions.at(shards, ref.partition, lambda conn, _: conn.execute(statement).scalar()) or []


def open_waits(conn: Connection, partitions: Sequence[int], last: Wait | None = None) -> list[Wait]:
    """Return up to MOST runs of these partitions that wait for upstream jobs, oldest first, from behind `last`."""
    start = (last.scheduled_at, last.partition, last.job_id) if last else _FIRST
    return conn.cursor(row_factory=class_row(Wait)).execute(OPEN, (list(partitions), *start, MOST)).fetchall()


def states_of(
    shards: ShardMap, wait: Wait, known: dict[Period, UpstreamState] | None = None
) -> list[UpstreamState]:
    """Read the records of all upstream jobs of a waiting run, wherever they are.

    `known` keeps them for other runs with the same period, for example of all jobs that run daily at 03:00.
    """
    known = {} if known is None else known
    periods = [Period(wait.namespace, name, wait.since, wait.scheduled_at) for name in wait.names]
    for period in periods:
        if period not in known:
            known[period] = _read_state(shards, period)
    return [known[period] for period in periods]


def for_backfill(
    shards: ShardMap, namespace: str, after: After, since: datetime, scheduled_at: datetime
) -> list[dict[str, str | None]]:
    """Return `runs.upstreams` for a backfilled time, which does not wait: it gets the records as they are now."""
    states = [_read_state(shards, Period(namespace, name, since, scheduled_at)) for name in after.jobs]
    any_outcome = after.when == "ended"
    return [state.document(replace(state, paused=False).missing(any_outcome=any_outcome)) for state in states]


def _read_state(shards: ShardMap, period: Period) -> UpstreamState:
    partition = partition_of_name(period.namespace, period.name)
    return transactions.at(shards, partition, lambda conn, _: _state(conn, partition, period))


def _state(conn: SqlConnection, partition: int, period: Period) -> UpstreamState:
    """Index: jobs_name, triggers_job, runs_pkey of the days of the period, gaps_pkey."""
    ref = JobRef(partition=partition, namespace=period.namespace, name=period.name)
    job = conn.execute(select(jobs.c.job_id, jobs.c.paused).where(matching(ref))).first()
    if job is None:
        return UpstreamState(name=period.name, exists=False)
    # The trigger is read first: when it has passed a time, the run of that time is already there.
    pending = conn.execute(
        select(triggers.c.scheduled_at).where(
            triggers.c.partition_id == partition,
            triggers.c.job_id == job.job_id,
            triggers.c.kind == str(TriggerKind.SCHEDULE),
        )
    ).scalar()
    of_job = and_(
        runs.c.partition_id == partition,
        runs.c.job_id == job.job_id,
        runs.c.origin.in_([str(RunOrigin.SCHEDULE), str(RunOrigin.BACKFILL)]),
        runs.c.stands_for.is_(None),
    )
    in_period = and_(of_job, runs.c.scheduled_at > period.since, runs.c.scheduled_at <= period.scheduled_at)
    missed = _last_gap(conn, partition, job.job_id, period.scheduled_at)
    last = conn.execute(_last_run(in_period)).first()
    if last is None and (missed is None or missed <= period.since):
        last = conn.execute(_last_run(and_(of_job, runs.c.scheduled_at <= period.since))).first()
        in_period = and_(of_job, runs.c.scheduled_at == (last.scheduled_at if last else period.since))
    elif missed is not None and missed <= period.since:
        missed = None
    at, status = runs.c.scheduled_at, runs.c.status
    counts = conn.execute(
        select(
            func.count().filter(status.not_in(sorted(FINAL))).label("live"),
            func.count().filter(status.in_([RunStatus.FAILED, RunStatus.CANCELLED])).label("failed"),
            func.max(at).filter(status == RunStatus.SUCCEEDED).label("succeeded_at"),
            func.max(at).filter(status == RunStatus.SKIPPED).label("skipped_at"),
        ).where(in_period)
    ).one()
    return UpstreamState(
        name=period.name,
        paused=job.paused,
        passed=pending is None or pending > period.scheduled_at,
        live=counts.live,
        failed=counts.failed,
        succeeded_at=counts.succeeded_at,
        missed_at=max((time for time in (counts.skipped_at, missed) if time), default=None),
        run_id=run_id(job.job_id, last.scheduled_at) if last else None,
        status=last.status if last else None,
        output=_text(last.output) if last else None,
        is_output_too_long=last is not None and (last.size or 0) > MAX_OUTPUT,
    )


def _last_run(condition: Any) -> Any:
    """Return the statement for the last of these runs; a short output is in its row, a longer one separate."""
    same_attempt = and_(*(column == runs.c[column.name] for column in run_outputs.primary_key))
    separate = case((run_outputs.c.size <= MAX_OUTPUT, run_outputs.c.content))
    output = func.coalesce(runs.c.output, separate).label("output")
    statement = select(runs.c.scheduled_at, runs.c.status, output, run_outputs.c.size)
    return (
        statement.outerjoin(run_outputs, same_attempt)
        .where(condition)
        .order_by(runs.c.scheduled_at.desc())
        .limit(1)
    )


def _last_gap(conn: SqlConnection, partition: int, job_id: UUID, upto: datetime) -> datetime | None:
    """Return the last time up to `upto` that has no run and that the schedule does not exclude."""
    last: datetime | None = conn.execute(
        select(func.max(func.least(gaps.c.last_at, upto))).where(
            gaps.c.partition_id == partition,
            gaps.c.job_id == job_id,
            gaps.c.first_at <= upto,
            gaps.c.reason.is_distinct_from(str(GapReason.EXCLUDED)),
        )
    ).scalar()
    return last


def _text(output: bytes | None) -> str | None:
    return None if output is None else output.decode(errors="replace").replace("\x00", "")


def settle(conn: Connection, epoch: int, wait: Wait, states: Sequence[UpstreamState]) -> Settled:
    """Start the run if nothing is missing, or skip it if it has waited too long; otherwise change nothing."""
    done = Settled()
    reasons = [state.missing(any_outcome=wait.any_outcome) for state in states]
    missing = list(filter(None, reasons))
    if missing and not wait.is_over:
        return done
    with fenced(conn, {wait.partition: epoch}, done) as args:
        if args is None:
            return done
        row = {
            "partition": wait.partition, "job": wait.job_id, "at": wait.scheduled_at, "now": args["now"],
            "upstreams": Jsonb(list(map(UpstreamState.document, states, reasons))),
            "error": f"waited too long: {'; '.join(missing)}",
        }  # fmt: skip
        done.changed = len(conn.execute(GIVE_UP if missing else RELEASE, row).fetchall())
        if done.changed and not missing:
            conn.execute(NOTIFY)
    return done
