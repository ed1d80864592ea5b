"""Reasons why jobs are no longer affected by the cause of a notice, read in the shards of the jobs.

Weakness: each look at a notice searches the days since its event for a success, however old the event is.
"""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime
from typing import Any, NamedTuple

from psycopg import Connection

from tocsin.ids import RunKey
from tocsin.store.notifications.events import AffectedJob
from tocsin.store.run_sql.related_runs import key_at, newest_repairs, of_backfills, states_of
from tocsin.store.shards.arrays import key_arguments
from tocsin.store.shards.connections import named_rows
from tocsin.store.shards.day_ranges import Days, groups, scan

# Index: jobs_pkey.
_JOBS = """
SELECT j.job_id IS NULL AS is_deleted, j.paused,
       coalesce(j.extras #> '{notify,to}' ? k.channel, false) AS is_subscribed
FROM unnest(%s::int2[], %s::uuid[], %s::text[]) WITH ORDINALITY AS k (partition_id, job_id, channel, n)
LEFT JOIN LATERAL (
    SELECT * FROM jobs WHERE partition_id = k.partition_id AND job_id = k.job_id OFFSET 0
) j ON j.deleted_at IS NULL
ORDER BY k.n
"""
# Index: dead_runs_pkey. The failures from each event on, which include those of its repairs.
_UNRESOLVED = """
SELECT d.job_id, d.scheduled_at
FROM unnest(%(partitions)s::int2[], %(jobs)s::uuid[], %(scheduled_times)s::timestamptz[])
     AS k (partition_id, job_id, at)
JOIN dead_runs d ON d.partition_id = k.partition_id AND d.job_id = k.job_id AND d.scheduled_at >= k.at
"""
# Index: runs_pkey of the days since the event.
_SUCCESSES = """
SELECT k.n FROM unnest(%s::int2[], %s::uuid[], %s::timestamptz[], %s::timestamptz[])
     WITH ORDINALITY AS k (partition_id, job_id, at, since, n)
CROSS JOIN LATERAL (
    SELECT FROM runs r WHERE r.partition_id = k.partition_id AND r.job_id = k.job_id AND r.scheduled_at >= k.at
      AND ON_DAYS(r.scheduled_at) AND r.status = 'succeeded' AND r.finished_at > k.since
      AND coalesce(r.stands_for, r.scheduled_at) >= k.at LIMIT 1
) success
"""
# Index: dead_runs_pkey, runs_pkey, old_live_runs_pkey. The job's failures, and its live runs that repeat another.
_OPEN_RUNS = """
SELECT scheduled_at FROM dead_runs WHERE partition_id = %(partition)s AND job_id = %(job)s
UNION ALL
SELECT scheduled_at FROM live_runs WHERE partition_id = %(partition)s AND job_id = %(job)s
  AND (past_attempts IS NOT NULL OR rerun_of IS NOT NULL)
"""


class _Outcome(NamedTuple):
    """State of the run of an event, or of its newest repair."""

    at: datetime  # scheduled time that the run counts for
    status: str | None  # None if the run has expired
    is_open: bool  # it is on the list of failures, or a live repair


def close_reasons(conn: Connection, jobs: Sequence[AffectedJob]) -> dict[AffectedJob, str]:
    """Return the jobs that are no longer affected, each with the first reason that applies."""
    arguments = [job.partition for job in jobs], [job.job_id for job in jobs], [job.channel for job in jobs]
    states = dict(zip(jobs, named_rows(conn, _JOBS, arguments), strict=True))
    reasons: dict[AffectedJob, str | None] = {}
    for job, state in states.items():
        if state.is_deleted:
            reasons[job] = "deleted"
        elif not state.is_subscribed:
            reasons[job] = "unsubscribed"
        elif job.kind == "output":  # it is looked at only after its message
            reasons[job] = "reported"
        elif job.kind == "pause":
            reasons[job] = None if state.paused else "resumed"
    outcomes = _outcomes(conn, [job for job in jobs if job not in reasons])
    succeeded = _succeeded(conn, {job: run.at for job, run in outcomes.items() if job.kind != "backfill"})
    for job, outcome in outcomes.items():
        if job.kind == "backfill":
            reasons[job] = _backfill_reason(conn, job, outcome)
        elif job in succeeded:
            reasons[job] = "recovered" if job.kind == "failure" else "continued"
        elif states[job].paused:
            reasons[job] = "paused"
        elif job.kind == "failure" and outcome.status is None:
            reasons[job] = "expired"
        elif job.kind == "failure" and outcome.status in ("failed", "cancelled") and not outcome.is_open:
            reasons[job] = "discarded"
    return {job: reason for job, reason in reasons.items() if reason}


def _outcomes(conn: Connection, jobs: Sequence[AffectedJob]) -> dict[AffectedJob, _Outcome]:
    keys = {job: key_at(job.job_id, job.scheduled_at) for job in jobs}
    # The list is read before and after the runs, so that no concurrent failure or redrive looks like a dismissal.
    unresolved = _unresolved(conn, list(keys.values()))
    runs = states_of(conn, set(keys.values()))
    # A workflow that is on the list has no later repair.
    workflows = {
        key: run for key, run in runs.items() if run.task_kind == "workflow" and key not in unresolved
    }
    repairs = newest_repairs(conn, [(run.job_id, run.created_at) for run in workflows.values()])
    newest = {
        key: key_at(key.job_id, repair.scheduled_at) for key, repair in repairs.items() if key in workflows
    }
    unresolved |= _unresolved(conn, list(runs.keys() - unresolved))
    outcomes = {}
    for job, key in keys.items():
        run = runs.get(key)
        repair = repairs[key] if key in newest else None
        outcomes[job] = _Outcome(
            at=(run and run.stands_for) or job.scheduled_at,
            status=repair.status if repair else run and run.status,
            is_open=newest.get(key, key) in unresolved or (repair is not None and repair.finished_at is None),
        )
    return outcomes


def _unresolved(conn: Connection, keys: Sequence[RunKey]) -> set[RunKey]:
    return {key_at(*row) for row in conn.execute(_UNRESOLVED, key_arguments(keys))} if keys else set()


def _succeeded(conn: Connection, times: dict[AffectedJob, datetime]) -> set[AffectedJob]:
    """Return the jobs of which a run for this time or a later one has succeeded since the event."""
    jobs = list(times)
    if not jobs:
        return set()
    keys = [job.partition for job in jobs], [job.job_id for job in jobs]
    arguments = *keys, list(times.values()), [job.since for job in jobs]

    def read(days: Days) -> list[Any]:
        return conn.execute(days.bind(_SUCCESSES), arguments).fetchall()

    succeeded = set()
    for (number,) in scan(conn, read, low=min(times.values())):
        succeeded.add(jobs[number - 1])
        if len(succeeded) == len(jobs):
            break
    return succeeded


def _backfill_reason(conn: Connection, job: AffectedJob, outcome: _Outcome) -> str | None:
    """Return why the failures of a job's backfills are over; None while one is unresolved or being repeated."""
    if outcome.is_open:
        return None
    rows = conn.execute(_OPEN_RUNS, {"partition": job.partition, "job": job.job_id})
    keys = [key_at(job.job_id, at) for (at,) in rows]
    if any(of_backfills(conn, group) for group in groups(keys, lambda key: key)):
        return None
    return {"succeeded": "recovered", None: "expired"}.get(outcome.status, "discarded")
