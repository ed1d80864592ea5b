"""What live workflows wait for, and why some are stuck; `run_sql/stuck.py` has the definition."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Any

from sqlalchemy import Connection

from tocsin.errors import ShardUnavailableError
from tocsin.ids import RunKey, own_run
from tocsin.model.cause import EXCEPTION_CLASS, NO_DETAIL
from tocsin.model.policy import UNLIMITED_ATTEMPTS
from tocsin.model.status import Reason, RunStatus
from tocsin.model.tasks.task_kinds import APP_PREFIX
from tocsin.store.run_sql import stuck
from tocsin.store.run_sql.held_runs import HELD_UNTIL_SQL
from tocsin.store.run_sql.stuck import (
    IS_STUCK_SQL,
    POOL_SQL,
    ServedQueues,
    is_unserved_sql,
    queued_runs_sql,
)
from tocsin.store.schema.live_runs import WORKFLOW_STATE_SQL
from tocsin.store.shards import ShardMap, transactions
from tocsin.store.shards.arrays import array, key_arguments
from tocsin.store.shards.connections import named_rows
from tocsin.store.shards.day_ranges import MAX_DAYS, Days, read_in_groups
from tocsin.store.shards.transactions import driver

_NAMED_MESSAGES = 3
LISTED_RUNS = 200  # newest activities and children that a list reads for each workflow
_IS_UNSERVED = is_unserved_sql("%(served)s")
_QUEUED = queued_runs_sql(
    "SELECT DISTINCT unnest(%(partitions)s::int2[])",
    "ON_DAYS(scheduled_at) AND scheduled_at BETWEEN %(low)s AND %(high)s + interval '1 hour'",
)
_PROBLEMS = f"""coalesce({IS_STUCK_SQL} OR {_IS_UNSERVED}, false) AS is_stuck,
    CASE WHEN {_IS_UNSERVED} THEN {POOL_SQL} END AS unserved_pool"""
# A stuck child is listed itself, so the problem of its parent can only be that of an activity.
_WORST_FIRST = """r.is_stuck AND r.task_kind <> 'workflow' DESC, r.is_stuck DESC, r.attempt DESC, r.error IS NULL,
    r.scheduled_at"""
_KEYS = """unnest(%(partitions)s::int2[], %(jobs)s::uuid[], %(scheduled_times)s::timestamptz[], %(own_jobs)s::uuid[])
    WITH ORDINALITY AS k (part, job, at, own_job, n)"""
_OF_RUN = "x.partition_id = r.partition_id AND x.job_id = r.job_id AND x.scheduled_at = r.scheduled_at"
# Index: runs_pkey, triggers_job, workflow_inbox_pkey.
_WORKFLOWS = f"""
SELECT k.n, r.status, r.reason, r.error, r.wait_state, r.is_stuck, r.started_at, clock_timestamp() AS now,
       r.unserved_pool, r.tier,
       (SELECT min(fire_at) FROM triggers x
        WHERE {_OF_RUN} AND kind = 'run' AND fire_at < {HELD_UNTIL_SQL}) AS wakes_at,
       EXISTS (SELECT FROM workflow_inbox x WHERE {_OF_RUN} AND kind = 'pause') AS is_paused
FROM {_KEYS}, LATERAL (
    SELECT *, {_PROBLEMS} FROM runs
    WHERE partition_id = k.part AND job_id = k.job AND scheduled_at = k.at AND ON_DAYS(scheduled_at)
      AND finished_at IS NULL LIMIT 1) r
"""
# Index: runs_pkey, runs_workflows, runs_queued, attempts_pkey, triggers_job. Cost: the newest `window` runs of each
# workflow, the index entries of all troubled runs, and the oldest queued runs of these partitions. An attempt clears
# the error of its run, so the previous one is read instead.
_PENDING = f"""
WITH troubled AS MATERIALIZED (
    SELECT job_id, scheduled_at FROM runs
    WHERE {WORKFLOW_STATE_SQL} = 'troubled' AND job_id IN (SELECT unnest(%(own_jobs)s::uuid[]))
      AND ON_DAYS(scheduled_at)
    UNION ALL
    SELECT job_id, min(scheduled_at) FROM ({_QUEUED}) runs
    WHERE job_id = ANY(%(own_jobs)s::uuid[]) AND own ? 'of' AND {_IS_UNSERVED}
    GROUP BY job_id, task_kind
), chosen AS (
    SELECT k.n, r.* FROM {_KEYS}, LATERAL (
        SELECT r.*, count(*) OVER () AS total FROM (
            SELECT scheduled_at AS at FROM (
                SELECT scheduled_at, finished_at FROM runs WHERE partition_id = k.part AND job_id = k.own_job
                  AND scheduled_at BETWEEN k.at AND k.at + interval '1 hour' AND ON_DAYS(scheduled_at)
                ORDER BY scheduled_at DESC LIMIT %(window)s
            ) newest WHERE finished_at IS NULL
            UNION (SELECT scheduled_at FROM troubled WHERE job_id = k.own_job LIMIT %(window)s)
        ) times, LATERAL (
            SELECT *, {_PROBLEMS} FROM runs
            WHERE partition_id = k.part AND job_id = k.own_job AND scheduled_at = times.at AND ON_DAYS(scheduled_at)
              AND own ? 'of' LIMIT 1
        ) r ORDER BY {_WORST_FIRST} LIMIT %(limit)s
    ) r
)
SELECT r.n, r.total, r.job_id, r.scheduled_at, r.task_kind, r.status, r.reason, r.attempt, r.is_stuck, r.created_at,
       r.unserved_pool, r.tier, coalesce(r.own #>> '{{task,workflow,start,workflow}}',
           r.own -> 'task' -> r.task_kind ->> 'name', r.task_kind) AS name,
       (r.own #>> '{{task,activity,heartbeatAt}}')::timestamptz AS heartbeat_at,
       r.own #> '{{task,activity,details}}' AS heartbeat_details,
       nullif((r.own #>> '{{retryPolicy,maxAttempts}}')::int, {UNLIMITED_ATTEMPTS}) AS max_attempts,
       coalesce(last.attempt, 0) AS failures, last.reason AS last_reason, last.http_status,
       CASE WHEN r.reason = 'handed_over' THEN r.error ELSE last.error END AS error,
       CASE WHEN r.reason = 'handed_over' THEN r.traceback ELSE last.traceback END AS traceback,
       (SELECT min(fire_at) FROM triggers x WHERE {_OF_RUN} AND kind = 'run') AS next_attempt_at
FROM chosen r LEFT JOIN LATERAL (
    SELECT attempt, reason, http_status, error, traceback FROM attempts x WHERE {_OF_RUN} AND ON_DAYS(x.scheduled_at)
    ORDER BY attempt DESC LIMIT 1) last ON true
ORDER BY r.n, {_WORST_FIRST}
"""


@dataclass(frozen=True, slots=True)
class Wait:
    """State of a live workflow. `pending` has some of its unfinished activities and children, the worst first."""

    run: Any
    pending: Sequence[Any]

    @property
    def pending_count(self) -> int:
        """Number of unfinished activities and children among those that were read."""
        return int(self.pending[0].total) if self.pending else 0

    @property
    def wakes_at(self) -> datetime | None:
        """Time of the next timer, time limit or attempt, or the end of its delay."""
        return self.run.wakes_at if self.run.reason == Reason.SLEEPING or self._is_delayed else None

    @property
    def _is_delayed(self) -> bool:
        run = self.run
        return run.started_at is None and run.wakes_at is not None and run.wakes_at > run.now

    @property
    def problem(self) -> str | None:
        """Reason why the workflow is stuck, in one line; None if it is not."""
        if self.run.is_paused:
            return None
        if self.run.unserved_pool:
            return _no_worker(self.run, "workflows")
        if self.run.is_stuck:
            return _first_line(self.run.error)
        if not self.pending or not (worst := self.pending[0]).is_stuck or worst.task_kind == "workflow":
            return None
        if worst.unserved_pool:
            return _no_worker(worst, worst.name)
        if worst.reason == Reason.RESUMED:
            return _first_line(worst.error)
        return f"{worst.name} failed {worst.failures} times: {_first_line(worst.error)}"

    def cause(self, function: str) -> str | None:
        """Return the cause that this workflow shares with those that need the same fix; None if it is not stuck."""
        if self.problem is None:
            return None
        is_own = self.run.unserved_pool or self.run.is_stuck
        run, name = (self.run, function) if is_own else (self.pending[0], self.pending[0].name)
        if run.unserved_pool:
            return f"no_worker pool {run.unserved_pool}"
        if is_own or run.reason == Reason.RESUMED:
            return f"{Reason.RESUMED} {name}"
        if run.last_reason in (Reason.RAISED, Reason.PERMANENT):
            exception = re.match(EXCEPTION_CLASS, _first_line(run.error))
            return f"{run.last_reason} {name} {exception[1] if exception else NO_DETAIL}"
        if run.last_reason in (Reason.HTTP_STATUS, Reason.EXIT_CODE):
            return f"{run.last_reason} {name} {run.http_status or NO_DETAIL}"
        return f"{run.last_reason or Reason.RESUMED} {name}"

    @property
    def waits_for(self) -> str | None:
        """Noun phrase for what the workflow needs next; None while a worker executes it."""
        run = self.run
        if run.is_paused:
            return "a resume"
        if run.reason in _REASONS:
            return _REASONS[run.reason]
        if self._is_delayed:
            return "the end of its delay"
        if self.pending:
            first = self.pending[0]
            more_count = self.pending_count - 1
            kind = "child" if first.task_kind == "workflow" else "activity"
            attempt = f" (attempt {first.failures + 1})" if first.failures else ""
            return f"{kind} {first.name}{attempt}" + (f" and {more_count:,} more" if more_count else "")
        if run.status == RunStatus.RUNNING:
            return None
        if run.status == RunStatus.WAITING:
            return "an earlier run of its job"
        if run.reason != Reason.SLEEPING or run.status == RunStatus.QUEUED:
            return "a worker"
        return "its next attempt" if run.error else _messages_or_timer(run.wait_state or {}, run.wakes_at)


_REASONS = {
    Reason.LIMIT: "a free slot of its concurrency limit",
    Reason.UPSTREAM: "its upstream jobs",
    Reason.JOB_PAUSED: "the resume of its job",
    Reason.RESUMED: "a worker with matching code",
}


def _messages_or_timer(state: dict[str, Any], wakes_at: datetime | None) -> str:
    """Return what can wake a workflow without pending activities. Workers of earlier releases store no `state`."""
    if not state:
        return "a timer or a message" if wakes_at else "a message"
    causes = [f'{kind} "{name}"' for kind in ("signal", "update") for name in state.get(f"{kind}s", ())]
    causes[_NAMED_MESSAGES:] = ["another message"] if len(causes) > _NAMED_MESSAGES else []
    *leading, last = [*causes, "a timer"] if state.get("timers") else causes or ["a message"]
    return f"{', '.join(leading)} or {last}" if leading else last


def _first_line(error: str | None) -> str:
    return (error or "unknown error").partition("\n")[0]


def _no_worker(run: Any, subject: str) -> str:
    pool, _, release = run.unserved_pool.partition("@")
    worker = f"worker of release {release}" if release else "worker"
    if release.startswith(APP_PREFIX):
        worker = f"worker with the Celery app {release.removeprefix(APP_PREFIX)!r} in TOCSIN_CELERY_APP"
    return f"no {worker} serves pool {pool} (tier {run.tier}) for {subject}"


def served_queues(shards: ShardMap) -> ServedQueues:
    """Return the queues of the workers that are in service. Workers register in the first shard."""
    try:
        return transactions.run(shards.shards[0], lambda conn: stuck.served_queues(driver(conn)))
    except ShardUnavailableError:  # workflows of other shards stay readable
        return None


def of(
    conn: Connection,
    keys: Sequence[RunKey],
    served: ServedQueues,
    *,
    limit: int = 1,
    window: int | None = LISTED_RUNS,
) -> dict[RunKey, Wait]:
    """Return the state of those workflows that are live, each with `limit` pending runs among its newest `window`."""

    def read(group: Sequence[RunKey]) -> list[tuple[RunKey, Wait]]:
        arguments = key_arguments(group) | {
            "own_jobs": array([own_run(key, 0).job_id for key in group]),
            "low": min(key.scheduled_at for key in group),
            "high": max(key.scheduled_at for key in group),
            "served": served,
            "limit": limit,
            "window": window,
        }
        days = Days.with_children(group)
        pending = defaultdict(list)
        for row in named_rows(driver(conn), days.bind(_PENDING), arguments):
            pending[row.n].append(row)
        rows = named_rows(driver(conn), days.bind(_WORKFLOWS), arguments)
        return [(group[row.n - 1], Wait(row, pending[row.n])) for row in rows]

    # A workflow that began just before midnight takes two days.
    return dict(read_in_groups(driver(conn), keys, lambda key: key, read, MAX_DAYS // 2))
