"""Waiting runs: runs that are due and have not begun their attempt, each with the cause of its wait.

The explanation of a run, the lists, their counts and the metrics all get the cause from `WaitState.cause_of`.
Waiting runs are read from five sources. Each has its own limit, so a backlog in one hides no run of another.

Weakness: the queued and overlapping runs of all teams are read to find those that match a filter.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from functools import cache, partial
from typing import Any, NamedTuple
from uuid import UUID

import psycopg
from sqlalchemy import Connection, Select, column, literal_column, select, text, true
from sqlalchemy.dialects.postgresql.psycopg import PGDialect_psycopg

from tocsin.config.settings import Settings
from tocsin.errors import ShardUnavailableError
from tocsin.ids import PARTITIONS, RunKey
from tocsin.model.status import Reason, RunStatus
from tocsin.model.wait import WaitCode
from tocsin.store.concurrency import queue
from tocsin.store.concurrency.permits import home_of
from tocsin.store.jobs.listing import JobFilter
from tocsin.store.run_sql.accounts import HAS_BEGUN
from tocsin.store.run_sql.live_lookup import live_run_of
from tocsin.store.run_sql.routing import POOL
from tocsin.store.run_sql.targets import ADMISSION_TARGET_SQL
from tocsin.store.runs import recent, wait_causes
from tocsin.store.runs.manual import key_of
from tocsin.store.runs.wait_causes import PermitUsage, Workers
from tocsin.store.schema.tables import jobs
from tocsin.store.shards import Shard, ShardMap, transactions
from tocsin.store.shards.merged_lists import MissingShard, newest_first

MAX_COUNTED_RUNS = 10_000  # of each source, in each database
GRACE = timedelta(seconds=10)  # normal delay until a node publishes a due run
_SOURCE_COUNT = 5
_DIALECT = PGDialect_psycopg()  # type: ignore[no-untyped-call]

# Index: runs_queued.
_QUEUED = "SELECT *, NULL::timestamptz AS fire_at FROM live_runs WHERE status = 'queued'"
# Index: runs_limited.
_OVERLAPPING = """SELECT *, NULL::timestamptz AS fire_at FROM live_runs
WHERE limited AND status = 'waiting' AND reason IS DISTINCT FROM 'limit'"""
# Index: gate_queue_requested, runs_pkey.
_WITHOUT_PERMIT = f"""SELECT r.*, NULL::timestamptz AS fire_at FROM gate_queue q, {live_run_of("q")} r
WHERE q.gate = ANY(:limit_keys) AND r.status IN ('waiting', 'scheduled') AND r.reason = 'limit'"""
# Reads the whole table `upstream_waits`, which has one row for each blocked run. Index: runs_pkey.
_BLOCKED = f"""SELECT r.*, NULL::timestamptz AS fire_at FROM upstream_waits u, {live_run_of("u")} r
WHERE starts_with(u.namespace || '/', :prefix) AND r.status = 'scheduled' AND r.reason = 'upstream'"""
# Index: triggers_pkey, runs_pkey. Cost: a probe for each partition, and the triggers that are due.
_UNFIRED = f"""SELECT r.*, t.fire_at FROM generate_series(0, {PARTITIONS - 1}) AS p (partition_id), LATERAL (
    SELECT * FROM triggers t WHERE t.partition_id = p.partition_id::int2 AND t.fire_at <= statement_timestamp()
      AND t.kind = 'run' OFFSET 0) t, {live_run_of("t")} r
WHERE r.status = 'scheduled'
  AND coalesce(r.reason, '') NOT IN ('upstream', 'polling', 'sleeping', 'paused', 'job_paused')"""
# Index: runs_pkey.
_BY_KEY = """SELECT *, CAST(:fire_at AS timestamptz) AS fire_at FROM live_runs
WHERE partition_id = :partition AND job_id = :job AND scheduled_at = :at"""

_SAME_RUN = "x.partition_id = r.partition_id AND x.job_id = r.job_id AND x.scheduled_at = r.scheduled_at"
# The fields of WaitingRun for the run `r` of the job `j`.
# Index: gate_queue_pkey, workflow_inbox_pkey, overflow_pkey, partitions_pkey. Cost: three probes per run.
_FIELDS = {
    "job_id": "r.job_id",
    "scheduled_at": "r.scheduled_at",
    "job_name": "j.name",
    "team": "j.namespace",
    "status": "r.status",
    "reason": "r.reason",
    "origin": "r.origin",
    "kind": "r.task_kind",
    "tier": "r.tier",
    "pool": POOL,
    "target": ADMISSION_TARGET_SQL,
    "since": f"""CASE WHEN r.status = 'queued' THEN coalesce(r.fired_at, r.created_at)
        WHEN r.fire_at IS NOT NULL THEN r.fire_at
        ELSE greatest(r.created_at, (r.account -> -1 ->> 'until')::timestamptz,
                      (SELECT due_at FROM gate_queue x WHERE {_SAME_RUN})) END""",
    "upstream_jobs": "CASE WHEN r.reason = 'upstream' THEN j.extras #>> '{after,jobs}' END",
    "limit_key": f"CASE WHEN r.reason = 'limit' THEN (SELECT gate FROM gate_queue x WHERE {_SAME_RUN}) END",
    "max_running": """CASE WHEN r.own IS NOT NULL THEN (r.own #>> '{concurrency,max}')::int
        WHEN j.gate IS NOT NULL AND j.definition #>> '{concurrency,overlap}' = 'queue' THEN j.max_running END""",
    "per_minute": "(coalesce(r.own, j.definition) #>> '{concurrency,perMinute}')::int",
    "is_retry": f"{HAS_BEGUN} AND r.attempt > coalesce(r.past_attempts, 0)",
    "is_paused": f"""(r.task_kind = 'workflow' AND r.reason = 'limit'
        AND EXISTS (SELECT FROM workflow_inbox x WHERE {_SAME_RUN} AND x.kind = 'pause' OFFSET 0)) IS TRUE""",
    "awaited_target": """CASE WHEN r.status = 'queued' THEN (SELECT target FROM overflow x
        WHERE x.job_id = r.job_id AND x.scheduled_at = r.scheduled_at AND x.attempt = r.attempt) END""",
    "is_unconfirmed": """(r.status = 'queued'
        AND (SELECT watermark FROM partitions x WHERE x.partition_id = r.partition_id) < r.fired_at) IS TRUE""",
    "is_halted": "(SELECT bool_or(halted_at IS NOT NULL) FROM shard_identity) IS TRUE",
    "read_at": "statement_timestamp()",
}


class WaitingRun(NamedTuple):
    """Waiting run, with all that its own database knows about the wait."""

    job_id: UUID
    scheduled_at: datetime
    job_name: str
    team: str
    status: str
    reason: str | None
    origin: str
    kind: str
    tier: str
    pool: str
    target: str
    since: datetime  # start of the present wait
    upstream_jobs: str | None  # as JSON
    limit_key: str | None  # of the permit that it waits for: the team, a slash, and the key
    max_running: int | None
    per_minute: int | None
    is_retry: bool  # a retry keeps its permit, and waits only for the rate
    is_paused: bool  # a paused workflow gets no permit
    awaited_target: str | None  # see `wait_causes.awaited_target`
    is_unconfirmed: bool  # the broker has not confirmed its message
    is_halted: bool  # by maintenance
    read_at: datetime

    @property
    def key(self) -> RunKey:
        """Key of the run."""
        return key_of(self.job_id, self.scheduled_at)

    @property
    def line(self) -> tuple[str | None, ...]:
        """Value that is equal for runs that wait for the same queue, limit or jobs."""
        if self.status == RunStatus.QUEUED:
            return self.tier, self.pool, self.kind, self.awaited_target or ""
        own_job = self.job_name if self.status == RunStatus.WAITING else None
        return (self.limit_key or self.upstream_jobs or own_job,)


# Calls a function with a connection to a shard. Raises ShardUnavailableError.
RunIn = Callable[[Shard, Callable[[psycopg.Connection[Any]], Any]], Any]


def _in_transaction(shard: Shard, work: Callable[[psycopg.Connection[Any]], Any]) -> Any:
    return transactions.run(shard, lambda conn: work(transactions.driver(conn)))


class WaitState:
    """Workers and permits that runs wait for. Each is read once, when the first run needs it."""

    def __init__(self, settings: Settings, run_in: RunIn = _in_transaction) -> None:
        self._settings, self._run_in = settings, run_in
        self.workers = cache(self._read_workers)
        self.permits = cache(self._read_permits)

    def cause_of(self, run: WaitingRun) -> WaitCode:
        """Return the cause of a run's wait. Raises ShardUnavailableError without the first shard."""
        is_overdue = run.read_at - run.since > GRACE
        if run.status == RunStatus.QUEUED:
            is_unsent = run.is_unconfirmed and is_overdue and run.awaited_target is None
            return WaitCode.BROKER_DOWN if is_unsent else self.worker_cause(run)
        if run.limit_key is not None:
            return self._permit_cause(run, run.limit_key)
        if run.status == RunStatus.WAITING:
            return WaitCode.OVERLAP
        if run.reason == Reason.UPSTREAM:
            return WaitCode.UPSTREAM
        if run.is_halted:
            return WaitCode.MAINTENANCE
        return WaitCode.NOT_FIRED if is_overdue else WaitCode.QUEUED

    def worker_cause(self, run: WaitingRun) -> WaitCode:
        """Return why no worker has claimed a queued run."""
        workers = self.workers(run.tier, run.pool, run.kind)
        if not workers.serving:
            return WaitCode.NO_WORKER
        if run.awaited_target is not None or workers.running >= workers.slots:
            return WaitCode.WORKERS_FULL
        return WaitCode.QUEUED

    def is_quota_full(self, team: str) -> bool:
        """Return whether a team has as many concurrent runs as its quota allows."""
        quota = self._settings.policy.quota_of(team).runs_at_once
        return _has_reached(sum(usage.running for usage in self.permits(team).values()), quota)

    def is_quota_rate_reached(self, team: str) -> bool:
        """Return whether a team has started as many runs in the last minute as its quota allows."""
        quota = self._settings.policy.quota_of(team).runs_per_minute
        return _has_reached(sum(usage.recent_runs for usage in self.permits(team).values()), quota)

    def _permit_cause(self, run: WaitingRun, limit_key: str) -> WaitCode:
        if run.is_paused:
            return WaitCode.PAUSED
        if run.is_retry and run.per_minute is not None:
            return WaitCode.RATE
        usage = self.permits(run.team).get(limit_key, PermitUsage())
        if _has_reached(usage.running, run.max_running):
            return WaitCode.SHARED_LIMIT
        if _has_reached(usage.recent_attempts, run.per_minute):
            return WaitCode.RATE
        if self.is_quota_full(run.team) or self.is_quota_rate_reached(run.team):
            return WaitCode.TEAM_LIMIT
        # No limit is reached: the run waits for its turn, behind a run with a lower limit or for a node's next round.
        if run.max_running is not None:
            return WaitCode.SHARED_LIMIT
        return WaitCode.TEAM_LIMIT if run.per_minute is None else WaitCode.RATE

    def _read_workers(self, tier: str, pool: str, kind: str) -> Workers:
        spread = self._settings.queue_spread
        read = partial(wait_causes.workers_of, tier=tier, pool=pool, kind=kind, spread=spread)
        workers: Workers = self._run_in(self._settings.shards.shards[0], read)
        return workers

    def _read_permits(self, team: str) -> dict[str, PermitUsage]:
        try:
            home = self._settings.shards.shard_of(home_of(team))
            return dict(self._run_in(home, partial(wait_causes.permit_usage, namespace=team)))
        except ShardUnavailableError:  # the runs of other shards stay visible
            return {}


def _has_reached(used: int, limit: int | None) -> bool:
    return limit is not None and used >= limit


@dataclass(frozen=True, slots=True, kw_only=True)
class WaitingRuns:
    """Waiting runs, longest wait first. `complete`: whether no source has reached its limit."""

    runs: list[WaitingRun]
    complete: bool
    missing: list[MissingShard]


def position(run: WaitingRun) -> tuple[datetime, datetime, UUID]:
    """Return the place of a run in the list."""
    return run.since, run.scheduled_at, run.job_id


def search(
    shards: ShardMap,
    job_filter: JobFilter,
    *,
    limit: int,
    tiers: Sequence[str] = (),
    target: str | None = None,
) -> WaitingRuns:
    """Return the waiting runs of a team that match, at most `limit` of each source and database."""
    criteria: list[Any] = [literal_column(_FIELDS["tier"]).in_(tiers)] if tiers else []
    if target is not None:
        criteria.append(literal_column(_FIELDS["target"]) == target)

    def read(conn: Connection, partitions: list[int] | None) -> list[list[WaitingRun]]:
        recent.read_by_index(conn)
        job_criteria = recent.job_conditions(conn, job_filter, partitions)
        sources = _sources(transactions.driver(conn), f"{job_filter.namespace}/")
        statements = (_select(source, job_criteria).where(*criteria).limit(limit + 1) for source in sources)
        return [list(map(WaitingRun._make, conn.execute(statement))) for statement in statements]

    parts, missing = newest_first(shards, read, lambda _: 0, _SOURCE_COUNT * len(shards.shards))
    return WaitingRuns(
        runs=sorted(_distinct(part[:limit] for part in parts), key=position),
        complete=all(len(part) <= limit for part in parts),
        missing=missing,
    )


def of_shard(conn: psycopg.Connection[Any], partitions: Iterable[int]) -> list[WaitingRun]:
    """Return the waiting runs of all teams in these partitions, at most MAX_COUNTED_RUNS of each source."""
    job_criteria = [jobs.c.deleted_at.is_(None), jobs.c.partition_id.in_(sorted(partitions))]

    def read(source: Any) -> Iterable[WaitingRun]:
        statement = _select(source, job_criteria).limit(MAX_COUNTED_RUNS)
        compiled = statement.compile(dialect=_DIALECT, compile_kwargs={"render_postcompile": True})
        return map(WaitingRun._make, conn.execute(str(compiled).encode(), compiled.params))

    return _distinct(map(read, _sources(conn, "")))


def of_run(conn: Connection, key: RunKey, fire_at: datetime | None) -> WaitingRun | None:
    """Return the wait of a run whose trigger, if it has one, is due at `fire_at`; None if the run has ended."""
    values = {"fire_at": fire_at, "partition": key.partition, "job": key.job_id, "at": key.scheduled_at}
    row = conn.execute(_select(text(_BY_KEY).bindparams(**values), [true()])).first()
    return None if row is None else WaitingRun._make(row)


def _sources(conn: psycopg.Connection[Any], prefix: str) -> list[Any]:
    """Return the queries for the waiting runs; `prefix` is a team with a slash, or empty for all teams."""
    limit_keys = [key for key in queue.limit_keys(conn) if key.startswith(prefix)]
    return [
        text(_BLOCKED).bindparams(prefix=prefix),
        text(_OVERLAPPING),
        text(_WITHOUT_PERMIT).bindparams(limit_keys=limit_keys),
        text(_UNFIRED),
        text(_QUEUED),
    ]


def _select(source: Any, job_criteria: Sequence[Any]) -> Select[Any]:
    run = source.columns(column("partition_id"), column("job_id")).subquery("r")
    job = select(jobs).where(recent.job_of(run, job_criteria)).limit(1).lateral("j")
    fields: list[Any] = [literal_column(_FIELDS[name]).label(name) for name in WaitingRun._fields]
    return select(*fields).select_from(run.join(job, true()))


def _distinct(parts: Iterable[Iterable[WaitingRun]]) -> list[WaitingRun]:
    """Return each run once: a run can move to a later source while the sources are read."""
    return list({(run.job_id, run.scheduled_at): run for part in parts for run in part}.values())
