"""Permits of a namespace: which runs may execute under its concurrency limits; stored in its home partition."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime

from psycopg import Connection

from tocsin.clock import to_micros
from tocsin.ids import RunKey, partition_of_name
from tocsin.model.policy import WaitingRun, grant
from tocsin.store.concurrency import sql
from tocsin.store.shards.arrays import array, text_array


@dataclass(frozen=True, slots=True, kw_only=True)
class Permit:
    """Permission of a run to execute under a concurrency limit."""

    limit_key: str
    key: RunKey
    granted_at: datetime


def home_of(namespace: str) -> int:
    """Return the partition that stores the permits of a namespace."""
    return partition_of_name(namespace, "")


def held(conn: Connection, namespace: str) -> list[Permit]:
    """Return the permits of runs that had not ended at the last check."""
    rows = conn.execute(sql.PERMITS, (home_of(namespace), f"{namespace}/")).fetchall()
    return [
        Permit(limit_key=limit_key, key=RunKey(job, to_micros(at)), granted_at=since)
        for limit_key, job, at, since in rows
    ]


def holder(conn: Connection, limit_key: str) -> RunKey | None:
    """Return the run that has held a permit of this limit for longest."""
    rows = conn.execute(sql.HOLDER, (home_of(limit_key.partition("/")[0]), limit_key))
    return next((RunKey(job_id, to_micros(scheduled_at)) for job_id, scheduled_at in rows), None)


def grant_next(
    conn: Connection,
    namespace: str,
    ended: Sequence[Permit],
    waiting: Sequence[WaitingRun],
    most: int | None,
    per_minute: int | None = None,
) -> list[RunKey]:
    """Remove the permits of `ended` runs and grant new ones; return the runs that got one.

    `waiting` is in the order in which runs shall start. The team may have `most` concurrent runs and start
    `per_minute` runs a minute.
    """
    home_partition, prefix = home_of(namespace), f"{namespace}/"
    conn.execute(sql.LOCK, (namespace,))
    if ended:
        ended_keys = _arguments([(p.limit_key, p.key) for p in ended])
        conn.execute(
            sql.END, {**ended_keys, "home": home_partition, "granted": array([p.granted_at for p in ended])}
        )
    conn.execute(sql.PURGE, (home_partition, prefix))
    # A separate statement, so that its snapshot is newer than the lock.
    counts = conn.execute(sql.COUNT, (home_partition, prefix)).fetchall()
    live = {limit_key: live for limit_key, live, _, _ in counts}
    recently_granted = {limit_key: recently_granted for limit_key, _, recently_granted, _ in counts}
    recent_starts = {limit_key: first + further for limit_key, _, first, further in counts}
    team_limits = ((most, live), (per_minute, recently_granted))
    free = min(
        (max(0, limit - sum(used.values())) for limit, used in team_limits if limit is not None), default=None
    )
    granted = grant(waiting, live, recent_starts, free)
    if granted:
        rated = [per_minute is not None or run.per_minute is not None for run in granted]
        keys = _arguments([(run.limit_key, run.key) for run in granted])
        conn.execute(sql.GRANT, {**keys, "home": home_partition, "rated": array(rated)})
    return [run.key for run in granted]


def _arguments(permits: Sequence[tuple[str, RunKey]]) -> dict[str, str]:
    return {
        "limit_keys": text_array(limit_key for limit_key, _ in permits),
        "jobs": array([key.job_id for _, key in permits]),
        "scheduled_times": array([key.scheduled_at for _, key in permits]),
    }
