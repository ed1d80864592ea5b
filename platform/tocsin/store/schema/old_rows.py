"""End of life of the rows of every table, and the deletion of expired rows during maintenance.

Each table is partitioned by day (`days.DAILY`), or is in RULES, WITH_JOB or UNLIMITED; a test checks that.
docs/reference/server-requirements.md has the same for operators.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from datetime import datetime, timedelta
from typing import Any, NamedTuple
from uuid import UUID

from psycopg import Connection

from tocsin.ids import partition_of
from tocsin.store.schema.lock_timeouts import locking_transaction
from tocsin.store.shards.arrays import array
from tocsin.store.shards.connections import transaction
from tocsin.store.shards.day_ranges import CHILDREN_SPAN, MAX_DAYS, Days, scan

RETENTION = timedelta(hours=24)  # of idempotency keys
LEVEL_DAYS = 400  # a year and a month, to compare a month with that of the year before
BATCH = 2_000  # rows deleted in one transaction
MAX_SELECTED = 200_000  # rows found by one search
SESSION = {"lock_timeout": "500ms", "idle_in_transaction_session_timeout": "3s"}
ONE_OFF_SQL = "definition -> 'schedule' ? 'at' AND deleted_at IS NULL"


class Rule(NamedTuple):
    """Condition under which a row `x` of a table is deleted. Its parameters are those of `cutoffs`."""

    table: str
    condition: str
    # Waits for transactions that may be about to refer to the rows; the condition is checked again afterwards.
    lock: str = ""
    is_partitioned: bool = True
    # A further condition, which reads `runs` around the scheduled time of `x`, for a few days at a time.
    of_run: str = ""


def _without(table: str, condition: str = "true") -> str:
    """Return the condition that the job of `x` has no such row `o`. Index: the table's primary key."""
    return (
        f"NOT EXISTS (SELECT FROM {table} o WHERE o.partition_id = x.partition_id AND o.job_id = x.job_id"
        f" AND {condition})"
    )


def _jobs(condition: str) -> Rule:
    """Return the rule for jobs without runs. `purge` searches the old days, and the condition finds a new run."""
    return Rule(
        "jobs",
        f"{condition} AND {_without('live_runs')} AND {_without('runs', 'o.scheduled_at >= live_horizon()')}",
        "SELECT FROM jobs WHERE ctid = ANY(%(rows)s::tid[]) FOR UPDATE",
    )


_SAME_RUN = "o.scheduled_at = x.scheduled_at AND ON_DAYS(o.scheduled_at)"
# In this order: what refers to a spec goes before it. Each names the index that finds its rows, or is a small table.
RULES: dict[str, Rule] = {
    # idempotency_keys_age
    "idempotency_keys": Rule("idempotency_keys", "created_at < %(keys)s"),
    # audit_events_age
    "audit_events": Rule("audit_events", "at < %(audit)s"),
    "tokens": Rule("tokens", "least(revoked_at, expires_at) < %(audit)s", is_partitioned=False),
    "workers": Rule("workers", "expires_at < %(now)s - interval '1 day'", is_partitioned=False),
    "celery_apps": Rule("celery_apps", "seen_at < %(now)s - interval '1 day'", is_partitioned=False),
    # Of queues that have lost their workers. The sweeper sends a run again that is still queued.
    "overflow": Rule("overflow", "added_at < %(now)s - interval '1 day'", is_partitioned=False),
    "releases": Rule("releases", "seen_at < %(retention)s", is_partitioned=False),
    "celery_beats": Rule("celery_beats", "expires_at < %(retention)s", is_partitioned=False),
    "dead_messages": Rule("dead_messages", "received_at < %(retention)s", is_partitioned=False),
    "maintenance_windows": Rule("maintenance_windows", "ended_at < %(history)s", is_partitioned=False),
    # delayed_tasks_ended
    "delayed_tasks": Rule("delayed_tasks", "ended_at < %(retention)s"),
    "delayed_revocations": Rule("delayed_revocations", "revoked_at < %(now)s - interval '1 day'"),
    "delayed_stamp_revocations": Rule(
        "delayed_stamp_revocations", "revoked_at < %(now)s - interval '1 day'", is_partitioned=False
    ),
    "takeovers": Rule("takeovers", "taken_at < %(retention)s"),
    "backfills": Rule("backfills", "ended_at < %(retention)s"),
    # breaches_newest, level_days_day
    "breaches": Rule("breaches", "created_at < %(retention)s"),
    "level_days": Rule("level_days", "day < %(levels)s"),
    # dead_runs_newest. Most go with their day; these are left by older releases.
    "dead_runs": Rule("dead_runs", "failed_at < %(retention)s", of_run=_without("runs", _SAME_RUN)),
    # A period has at most two years.
    "old_failures": Rule("old_failures", "scheduled_at < %(history)s - interval '731 days'"),
    # gaps_last. `after` needs a job's newest gap, and the newest one that the schedule did not exclude.
    "gaps": Rule(
        "gaps",
        "last_at < %(history)s AND created_at < %(history)s AND NOT "
        + _without(
            "gaps",
            "o.first_at > x.first_at AND (x.reason = 'excluded' OR o.reason IS DISTINCT FROM 'excluded')",
        ),
    ),
    # Answers that no client has read, and unanswered queries to workflows that have ended.
    "answers": Rule(
        "workflow_inbox",
        "at < %(now)s - interval '1 hour' AND kind = 'query'",
        of_run="answer IS NOT NULL OR NOT " + _without("runs", f"{_SAME_RUN} AND o.finished_at IS NOT NULL"),
    ),
    # A reset needs the messages as long as the run exists. A child has an inbox before it has a run, and the time of
    # its parent plus microseconds.
    "inboxes": Rule(
        "workflow_inbox",
        "scheduled_at < %(history)s",
        of_run="NOT EXISTS (SELECT FROM runs o WHERE o.partition_id = x.partition_id"
        " AND o.task_kind = 'workflow' AND ON_DAYS(o.scheduled_at)"
        " AND o.scheduled_at BETWEEN x.scheduled_at - interval '1 hour' AND x.scheduled_at)",
    ),
    # workflows_age
    "workflows": Rule("workflows", "started_at < %(history)s", of_run=_without("runs", _SAME_RUN)),
    "workflow_links": Rule(
        "workflow_links",
        f"scheduled_at < %(retention)s AND {_without('workflows', 'o.scheduled_at = x.scheduled_at')}",
    ),
    # Only notices with an undelivered message: the notifier deletes the others when they have ended.
    "notices": Rule("notices", "changed_at < %(retention)s AND coalesce(next_at, failed_at) IS NOT NULL"),
    "notice_jobs": Rule(
        "notice_jobs",
        "NOT EXISTS (SELECT FROM notices o WHERE (o.partition_id, o.namespace, o.channel, o.cause)"
        " = (x.partition_id, x.namespace, x.channel, x.cause))",
    ),
    "job_events": Rule("job_events", "created_at < %(retention)s"),
    "notice_cursors": Rule("notice_cursors", "read_to < %(retention)s"),
    # jobs_deleted. The hidden jobs of activities count as deleted from the beginning.
    "deleted_jobs": _jobs("deleted_at < %(retention)s"),
    # workflow_jobs_age. A job that an older release has given a schedule or another task is still marked as started.
    "started_workflows": _jobs(
        "deleted_at IS NULL AND spec_id IS NULL AND task_kind = 'workflow' AND NOT "
        + _without("workflow_jobs", "o.sort <> 'job' AND o.created_at < %(retention)s")
    ),
    # jobs_once. The files of a set and the rows of django-celery-beat would create their jobs again.
    "one_off_jobs": _jobs(
        f"{ONE_OFF_SQL} AND updated_at < %(retention)s"
        f" AND (definition #>> '{{schedule,at}}')::timestamptz < %(history)s"
        f" AND {_without('triggers')} AND {_without('backfills')}"
        " AND NOT labels ? 'tocsin.set' AND labels ->> 'source' IS DISTINCT FROM 'beat'"
        " AND namespace || '/' || name <> ALL(%(upstream)s::text[])"
    ),
    # Reads all specs; jobs_spec, gaps_spec. A trigger has the spec of its job. A transaction that gives a job an
    # existing spec has read it, and so holds a lock on the table.
    "specs": Rule(
        "specs",
        " AND ".join(
            f"NOT EXISTS (SELECT FROM {table} o WHERE o.spec_id = x.spec_id)"
            for table in ("jobs", "gaps", "backfills")
        ),
        "LOCK TABLE specs",
        is_partitioned=False,
    ),
}
# Tables whose rows are deleted with their job, at the latest.
WITH_JOB = (
    "workflow_jobs", "secret_uses", "upstream_uses", "upstream_waits", "last_outcomes", "checks", "level_days",
    "breaches", "gaps", "dead_runs", "backfills", "old_failures",
)  # fmt: skip
# Tables that maintenance does not clean, with the reason.
UNLIMITED = {
    "triggers": "a trigger is deleted when it fires for the last time",
    "old_live_runs": "a row is deleted when its run ends",
    "gate_queue": "a row is deleted when its run gets a permit or has ended",
    "permits": "the permits of ended runs are deleted when the team's next run asks for one",
    "secrets": "users delete them",
    "nodes": "the coordinator deletes expired nodes",
    **dict.fromkeys(("partitions", "partition_claims", "shard_moves"), "one row for each partition at most"),
    "shard_identity": "one row",
}

# Writes to these partitions are refused. Index: shard_moves_pkey.
_NOT_MOVING = """NOT EXISTS (SELECT FROM shard_moves m WHERE m.partition_id = x.partition_id
    AND (m.moved_to IS NOT NULL OR m.lease_until > %(now)s))"""
_WITH_JOB_SQL = "".join(
    f", of_{table} AS (DELETE FROM {table} o USING old"
    " WHERE o.partition_id = old.partition_id AND o.job_id = old.job_id)"
    for table in WITH_JOB
)
_DAY = "date_trunc('day', x.scheduled_at, 'UTC')"
# Index: runs_pkey. Cost: a probe for each job and day.
_WITH_RUNS = """
SELECT k.job_id FROM unnest(%s::int2[], %s::uuid[]) AS k (partition_id, job_id) WHERE EXISTS (
    SELECT FROM runs r WHERE r.partition_id = k.partition_id AND r.job_id = k.job_id
      AND ON_DAYS(r.scheduled_at) OFFSET 0)
"""
# Index: upstream_uses_name, jobs_pkey.
_UPSTREAM_NAMES = """
SELECT DISTINCT u.namespace || '/' || u.name FROM upstream_uses u JOIN jobs j USING (partition_id, job_id)
WHERE j.deleted_at IS NULL
"""


def cutoffs(
    conn: Connection, *, retention_days: int, audit_days: int, upstream: Collection[str] = ()
) -> dict[str, Any]:
    """Return the parameters of the rules. `upstream`: the `upstream_names` of all shards."""
    ((now,),) = conn.execute("SELECT clock_timestamp()").fetchall()
    return {
        "now": now,
        "keys": now - RETENTION,
        "retention": now - timedelta(days=retention_days),
        "history": now - timedelta(days=retention_days + 1, hours=1),  # runs are removed by whole days
        "audit": now - timedelta(days=audit_days),
        "levels": now.date() - timedelta(days=LEVEL_DAYS),
        "upstream": list(upstream),
    }


def upstream_names(conn: Connection) -> list[str]:
    """Return the jobs that jobs of this shard run after, each as `team/name`."""
    return [name for (name,) in conn.execute(_UPSTREAM_NAMES)]


def jobs_without_runs(conn: Connection, job_ids: Iterable[UUID], low: datetime | None = None) -> set[UUID]:
    """Return those of the jobs that have no run, or none from the day of `low` on."""
    remaining = set(job_ids)

    def read(days: Days) -> list[set[UUID]]:
        jobs = [*remaining]
        rows = conn.execute(
            days.bind(_WITH_RUNS), (array([*map(partition_of, jobs)]), array(jobs)), prepare=False
        )
        return [{job_id for (job_id,) in rows}]

    for with_runs in scan(conn, read, low=low) if remaining else ():
        remaining -= with_runs
        if not remaining:
            break
    return remaining


def purge(conn: Connection, rule: Rule, parameters: dict[str, Any]) -> Iterator[int]:
    """Delete all expired rows of a rule, and yield their number after each transaction."""
    condition = f"{rule.condition} AND {_NOT_MOVING}" if rule.is_partitioned else rule.condition
    if not rule.of_run:
        yield from _purge(conn, rule, condition, parameters)
        return
    search = f"SELECT DISTINCT {_DAY} FROM {rule.table} x WHERE {condition} ORDER BY 1"
    all_days = [day for (day,) in conn.execute(search, parameters, prepare=False)]
    for first in range(0, len(all_days), MAX_DAYS):
        days = all_days[first : first + MAX_DAYS]
        of_run = Days.of([*days, *(day - CHILDREN_SPAN for day in days)]).bind(rule.of_run)
        on_days = f"{condition} AND {_DAY} = ANY(%(days)s) AND ({of_run})"
        yield from _purge(conn, rule, on_days, parameters | {"days": days})


def _purge(conn: Connection, rule: Rule, condition: str, parameters: dict[str, Any]) -> Iterator[int]:
    is_of_jobs = rule.table == "jobs"
    search = f"SELECT ctid, {'job_id' if is_of_jobs else 'NULL'} FROM {rule.table} x WHERE {condition}"
    # `OFFSET 0` keeps the planner from searching by the condition's index again.
    rows = f"(SELECT ctid, * FROM {rule.table} WHERE ctid = ANY(%(rows)s::tid[]) OFFSET 0)"
    delete = f"DELETE FROM {rule.table} WHERE ctid = ANY(ARRAY(SELECT ctid FROM {rows} x WHERE {condition}))"
    if is_of_jobs:
        delete = f"WITH old AS ({delete} RETURNING partition_id, job_id){_WITH_JOB_SQL} SELECT FROM old"
    kept = 0  # jobs with old runs, which each search finds again
    while True:
        expired = conn.execute(
            f"{search} LIMIT {MAX_SELECTED} OFFSET {kept}", parameters, prepare=False
        ).fetchall()
        for first in range(0, len(expired), BATCH):
            batch = expired[first : first + BATCH]
            if is_of_jobs:
                job_ids = jobs_without_runs(conn, (job_id for _, job_id in batch))
                kept += len(batch) - len(job_ids)
                batch = [row for row in batch if row[1] in job_ids]
            arguments = parameters | {"rows": [ctid for ctid, _ in batch]}
            with (
                locking_transaction(conn, rule.table)
                if rule.lock.startswith("LOCK TABLE")
                else transaction(conn)
            ):
                if rule.lock:
                    conn.execute(rule.lock, arguments, prepare=False)
                deleted = conn.execute(delete, arguments, prepare=False).rowcount
            yield deleted
        if len(expired) < MAX_SELECTED:
            return
