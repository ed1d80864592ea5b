"""What live workflows wait for, and why some are stuck.

A workflow is *stuck* if it is unlikely to continue without a person: an activity has failed MIN_FAILURES times and is
still being retried, or workers keep returning the workflow or an activity, because they lack its code or the code
does not match the history. A paused workflow is not stuck.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Any

from sqlalchemy import Connection

from tocsin.ids import RunKey, own_run
from tocsin.model.status import WORKFLOW_PAUSED, Reason, RunStatus
from tocsin.store.arrays import array, key_arguments
from tocsin.store.schema.tables import WORKFLOW_STATE_SQL
from tocsin.store.shards.connections import named_rows
from tocsin.store.shards.transactions import driver

MIN_FAILURES = 3  # also in the database function workflow_state
_NAMED_MESSAGES = 3
LISTED_RUNS = 200  # newest activities and children that a list reads for each workflow
# Workers with different code pass a run on for a moment. An attempt that lasts a minute has probably recovered.
IS_STUCK_SQL = f"""{WORKFLOW_STATE_SQL} = 'troubled' AND (own IS NULL OR origin = 'workflow') AND CASE
    WHEN reason = 'handed_over' THEN error <> '{WORKFLOW_PAUSED}' AND attempt_started_at < now() - interval '5 s'
    WHEN poll_url IS NOT NULL THEN false WHEN status = 'scheduled' THEN true
    ELSE attempt > {MIN_FAILURES} AND (status <> 'running' OR attempt_started_at > now() - interval '1 min') END"""

_KEYS = """unnest(%(partitions)s::int2[], %(jobs)s::uuid[], %(scheduled_times)s::timestamptz[], %(own_jobs)s::uuid[])
    WITH ORDINALITY AS k (part, job, at, own_job, n)"""
_OF_RUN = "x.partition_id = r.partition_id AND x.job_id = r.job_id AND x.scheduled_at = r.scheduled_at"
# Index: runs_pkey, triggers_job, workflow_inbox_pkey.
_WORKFLOWS = f"""
SELECT k.n, r.status, r.reason, r.error, r.wait_state, r.is_stuck, r.started_at, clock_timestamp() AS now,
       (SELECT min(fire_at) FROM triggers x WHERE {_OF_RUN} AND kind = 'run') AS wakes_at,
       EXISTS (SELECT FROM workflow_inbox x WHERE {_OF_RUN} AND kind = 'pause') AS is_paused
FROM {_KEYS}, LATERAL (
    SELECT *, coalesce({IS_STUCK_SQL}, false) AS is_stuck FROM runs
    WHERE partition_id = k.part AND job_id = k.job AND scheduled_at = k.at AND finished_at IS NULL LIMIT 1) r
"""
# Index: runs_pkey, runs_workflows, attempts_pkey, triggers_job. Cost: the newest `window` runs of each workflow, and
# the index entries of all troubled runs. An attempt clears the error of its run, so the previous one is read instead.
_PENDING = f"""
WITH troubled AS MATERIALIZED (
    SELECT job_id, scheduled_at FROM runs
    WHERE {WORKFLOW_STATE_SQL} = 'troubled' AND job_id IN (SELECT unnest(%(own_jobs)s::uuid[]))
      AND scheduled_at BETWEEN %(low)s AND %(high)s + interval '1 hour'
), chosen AS (
    SELECT k.n, r.* FROM {_KEYS}, LATERAL (
        SELECT r.*, count(*) OVER () AS total FROM (
            SELECT scheduled_at AS at FROM (
                SELECT scheduled_at, finished_at FROM runs WHERE partition_id = k.part AND job_id = k.own_job
                  AND scheduled_at BETWEEN k.at AND k.at + interval '1 hour'
                ORDER BY scheduled_at DESC LIMIT %(window)s
            ) newest WHERE finished_at IS NULL
            UNION (SELECT scheduled_at FROM troubled WHERE job_id = k.own_job LIMIT %(window)s)
        ) times, LATERAL (
            SELECT *, coalesce({IS_STUCK_SQL}, false) AS is_stuck FROM runs
            WHERE partition_id = k.part AND job_id = k.own_job AND scheduled_at = times.at AND own ? 'of' LIMIT 1
        ) r ORDER BY is_stuck DESC, attempt DESC, error IS NULL, scheduled_at LIMIT %(limit)s
    ) r
)
SELECT r.n, r.total, r.job_id, r.scheduled_at, r.task_kind, r.status, r.reason, r.attempt, r.is_stuck, r.created_at,
       coalesce(r.own -> 'task' -> r.task_kind ->> 'name', r.task_kind) AS name,
       (r.own #>> '{{retryPolicy,maxAttempts}}')::int AS max_attempts, coalesce(last.attempt, 0) AS failures,
       CASE WHEN r.reason = 'handed_over' THEN r.error ELSE last.error END AS error,
       CASE WHEN r.reason = 'handed_over' THEN r.traceback ELSE last.traceback END AS traceback,
       (SELECT min(fire_at) FROM triggers x WHERE {_OF_RUN} AND kind = 'run') AS next_attempt_at
FROM chosen r LEFT JOIN LATERAL (
    SELECT attempt, error, traceback FROM attempts x WHERE {_OF_RUN} ORDER BY attempt DESC LIMIT 1) last ON true
ORDER BY r.n, r.is_stuck DESC, r.attempt DESC, r.error IS NULL, r.scheduled_at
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
        if self.run.is_stuck:
            return _first_line(self.run.error)
        if not self.pending or not (worst := self.pending[0]).is_stuck or worst.task_kind == "workflow":
            return None
        if worst.reason == Reason.RESUMED:
            return _first_line(worst.error)
        return f"{worst.name} failed {worst.failures} times: {_first_line(worst.error)}"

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
            first, more_count = self.pending[0], self.pending_count - 1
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


def of(
    conn: Connection, keys: Sequence[RunKey], *, limit: int = 1, window: int | None = LISTED_RUNS
) -> dict[RunKey, Wait]:
    """Return the state of those workflows that are live, each with `limit` pending runs among its newest `window`."""
    if not keys:
        return {}
    arguments = key_arguments(keys) | {
        "own_jobs": array([own_run(key, 0).job_id for key in keys]),
        "limit": limit,
        "window": window,
    }
    pending = defaultdict(list)
    for row in named_rows(driver(conn), _PENDING, arguments):
        pending[row.n].append(row)
    return {
        keys[row.n - 1]: Wait(row, pending[row.n]) for row in named_rows(driver(conn), _WORKFLOWS, arguments)
    }
