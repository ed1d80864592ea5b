"""Reaping: runs with an expired lease continue as `model/policy.py` decides; stuck runs are restarted.

Leases expire by the database's clock. The update is conditional on the lease token that was read, so a heartbeat in
between wins. Jobs with an overlap policy are locked before their runs, as in `results.finish`.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from math import inf
from typing import Any
from uuid import UUID

from msgspec.structs import replace
from psycopg import Connection

from tocsin.clock import to_micros
from tocsin.ids import RunKey, partition_of
from tocsin.model.delivery import read_delivery
from tocsin.model.policy import ExpiredLease, Recovery, decide_recovery, read_policy
from tocsin.model.status import NOT_STOPPED, REPLACED_ERROR, Reason, Suspension
from tocsin.model.tasks.task_kinds import OWN_QUEUES, WORKFLOW
from tocsin.store.attempts import sql
from tocsin.store.run_sql.overlap_queue import RELEASE_OF_JOBS
from tocsin.store.shards.arrays import array, key_arguments
from tocsin.store.shards.connections import named_rows, session_settings
from tocsin.store.shards.day_ranges import Days, groups
from tocsin.store.transitions import attempts, details, edits, queueing
from tocsin.store.triggers.partitions import (
    ALL_TIME,
    Owned,
    QueuedRun,
    StoreMessages,
    fenced,
    queued_run,
    store_none,
)

PAGE = 500  # maximum runs of one round


@dataclass(slots=True, kw_only=True)
class ReapResult:
    """Result of one round. Every run in `runs` is committed as queued and must reach the broker."""

    fired_at: datetime | None = None
    runs: list[QueuedRun] = field(default_factory=list)
    ended: list[tuple[str, str, str]] = field(default_factory=list)  # team, kind of task and status
    released: int = 0  # waiting runs that got a trigger
    has_more: bool = False  # expired leases of further days
    fenced: list[int] = field(default_factory=list)

    @property
    def failed(self) -> int:
        return sum(status == "failed" for *_, status in self.ended)

    @property
    def cancelled(self) -> int:
        return sum(status == "cancelled" for *_, status in self.ended)


def reap(
    conn: Connection,
    owned: Owned,
    *,
    limit: int = PAGE,
    since: datetime = ALL_TIME,
    store: StoreMessages = store_none,
) -> ReapResult:
    """Queue runs whose lease expired again, or end them when their attempts are used up.

    First checks without locks whether there are any: mostly there are none, and locks are written to the WAL.
    """
    result = ReapResult()
    with session_settings(conn):
        lost = {partition for (partition,) in conn.execute(sql.LOST, (array(list(owned)), since))}
    if not lost:
        return result
    with fenced(conn, {partition: owned[partition] for partition in lost}, result) as args:
        if args is None:
            return result
        expired = named_rows(conn, sql.EXPIRED, args | {"limit": limit})
        if not expired:
            return result
        batch, *later = groups(expired, lambda run: _key(run.job_id, run.scheduled_at))
        blocking = [run for run in batch if run.has_overlap_policy]
        jobs = [run.partition_id for run in blocking], [run.job_id for run in blocking]
        if blocking:
            conn.execute(sql.LOCK_JOBS, jobs)
        keys = [_key(run.job_id, run.scheduled_at) for run in batch]
        arguments = key_arguments(keys) | {"tokens": [run.lease_token for run in batch], "now": args["now"]}
        for run in _recover(conn, Days.of_keys(keys), arguments):
            if run.status == "queued":
                result.runs.append(queued_run(run))
            else:
                result.ended.append((run.namespace, run.task_kind, run.status))
        if blocking:
            result.released = conn.execute(RELEASE_OF_JOBS, jobs).rowcount
        store(conn, result.runs)
        result.has_more = bool(later and (result.runs or result.ended))
    return result


def _recover(conn: Connection, days: Days, arguments: dict[str, Any]) -> list[Any]:
    """Lock the runs, and write what their policies decide; return the rows of `attempts.REAP`."""
    if not (runs := named_rows(conn, days.bind(sql.LOCK_EXPIRED), arguments)):
        return []
    verdicts = [_verdict(run, arguments["now"]) for run in runs]
    columns = {name: [verdict[name] for verdict in verdicts] for name in verdicts[0]}
    keys = key_arguments([_key(run.job_id, run.scheduled_at) for run in runs])
    return named_rows(conn, days.bind(attempts.REAP), keys | columns | {"now": arguments["now"]})


def _verdict(run: Any, now: datetime) -> dict[str, Any]:
    """Return the values for `attempts.REAP`."""
    policy = read_policy(run.retry_policy)
    elapsed = (now - (run.started_at or now)).total_seconds()
    is_tracked = bool(run.reports_start) or run.delivery is not None
    is_sent = is_tracked and run.suspension == Suspension.CALLBACK
    # The next worker finds out whether the task is lost.
    is_unreported = (is_sent or run.sent_attempt == run.attempt) and elapsed < (policy.total_sec or inf)
    delivery = read_delivery(run.delivery)
    delivery = replace(delivery, silent_since=now) if is_sent else delivery
    has_started = run.attempt_started_at is not None
    lease = ExpiredLease(
        kind=run.task_kind,
        reason=Reason.TIMEOUT if run.deadline_at and run.deadline_at <= now else Reason.LEASE_EXPIRED,
        attempt=run.attempt - (run.past_attempts or 0),
        elapsed=elapsed,
        cancel_requested=run.cancel_requested,
        has_begun=has_started and not is_unreported,
        is_polling=run.poll_url is not None,
        deaths=(run.deaths or 0) + has_started if run.task_kind == WORKFLOW else None,
    )
    recovery = decide_recovery(policy, lease)
    reason = lease.reason
    error = "the reports of the task are missing" if is_unreported else _error(run, lease.reason)
    if recovery is Recovery.CANCEL:
        reason, error = (
            (Reason.REPLACED, REPLACED_ERROR) if run.reason == Reason.REPLACED else (Reason.CANCELLED, error)
        )
    return {
        "recoveries": recovery.value,
        "reasons": reason.value,
        "errors": error,
        "kinds": run.next_kind if recovery is Recovery.RETRY else run.task_kind,
        "deaths": lease.deaths,
        "sent_tokens": run.lease_token if is_sent else run.sent_token,
        "sent_attempts": run.attempt if is_unreported else run.sent_attempt,
        "deliveries": delivery.stored() if is_tracked else None,
    }


def _error(run: Any, reason: Reason) -> str:
    if run.suspension == Suspension.CALLBACK:
        return f"the target did not call back within the timeout; {NOT_STOPPED}"
    if reason is Reason.TIMEOUT:
        return "the attempt exceeded its deadline and its worker did not report it"
    return f"the worker {run.lease_owner or '?'} stopped renewing its lease"


def unclaimed(conn: Connection, owned: Owned, *, older_than: float) -> list[RunKey]:
    """Return the oldest runs that have been queued for `older_than` seconds, at most PAGE. Takes no lock."""
    arguments = {"partitions": list(owned), "age": timedelta(seconds=older_than), "limit": PAGE}
    with session_settings(conn):
        return [_key(*row) for row in conn.execute(sql.UNCLAIMED, arguments)]


def report_unserved(conn: Connection, keys: Sequence[RunKey], served: Sequence[str]) -> None:
    """Notify those of these queued runs that are in none of the served queues."""
    for group in groups(keys, lambda key: key):
        arguments = key_arguments(group) | {"served": list(served)}
        with session_settings(conn):
            conn.execute(Days.of_keys(group).bind(details.REPORT_UNSERVED), arguments)


def recently_queued(
    conn: Connection, owned: Owned, *, older_than: float, younger_than: float
) -> list[QueuedRun]:
    """Return at most PAGE runs that have been queued for a time between these seconds. Takes no lock."""
    ages = {"age": timedelta(seconds=older_than), "oldest": timedelta(seconds=younger_than)}
    with session_settings(conn):
        rows = named_rows(conn, sql.RECENTLY_QUEUED, ages | {"partitions": list(owned), "limit": PAGE})
    return [queued_run(row) for row in rows]


def republish(
    conn: Connection,
    owned: Owned,
    keys: Sequence[RunKey],
    *,
    older_than: float,
    served: Sequence[str] | None = None,
    store: StoreMessages = store_none,
) -> ReapResult:
    """Return those of these runs for publishing that are still unclaimed. They must be one of their `groups`.

    A run outside the `served` queues only waits for its next turn: each message would be a further copy.
    """
    result = ReapResult()
    with fenced(conn, _epochs(owned, keys), result) as args:
        if args is not None:
            arguments = key_arguments([key for key in keys if key.partition in args["partitions"]])
            arguments |= {"now": args["now"], "age": timedelta(seconds=older_than)}
            rows = named_rows(conn, Days.of_keys(keys).bind(queueing.REPUBLISH), arguments)
            result.runs = [queued_run(row) for row in rows if served is None or _queue_of(row) in served]
            store(conn, result.runs)
    return result


def _queue_of(run: Any) -> str:
    return f"{run.task_kind if run.task_kind in OWN_QUEUES else ''}/{run.tier}/{run.pool}"


def release_stuck(conn: Connection, owned: Owned) -> int:
    """Make the runs due that wait for nothing, after a resume or under an overlap policy; return their number."""
    released = 0
    with session_settings(conn):
        held = [_key(*row) for row in conn.execute(sql.LEFT_HELD.encode(), (array(list(owned)),))]
    for keys in groups(held, lambda key: key):
        with fenced(conn, _epochs(owned, keys), ReapResult()) as args:
            if args is not None:
                arguments = args | {"jobs": array([key.job_id for key in keys])}
                released += conn.execute(Days.of_keys(keys).bind(edits.RESUME), arguments).rowcount
    with session_settings(conn):
        job_ids = [job_id for (job_id,) in conn.execute(sql.JOBS_WITH_WAITING_RUNS, (array(list(owned)),))]
    for first in range(0, len(job_ids), PAGE):
        page = job_ids[first : first + PAGE]
        with fenced(conn, {p: owned[p] for p in map(partition_of, page)}, ReapResult()) as args:
            page = [job_id for job_id in page if args and partition_of(job_id) in args["partitions"]]
            released += conn.execute(
                RELEASE_OF_JOBS, (array([*map(partition_of, page)]), array(page))
            ).rowcount
    return released


def _epochs(owned: Owned, keys: Sequence[RunKey]) -> Owned:
    return {key.partition: owned[key.partition] for key in keys if key.partition in owned}


def _key(job_id: UUID, scheduled_at: datetime) -> RunKey:
    return RunKey(job_id, to_micros(scheduled_at))
