"""Permits of a namespace: which runs may execute under its concurrency limits; stored in its home partition."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime

from psycopg import Connection

from tocsin.clock import to_micros
from tocsin.ids import RunKey, partition_of_name
from tocsin.model.policy import WaitingRun, displace, grant
from tocsin.store.concurrency import sql
from tocsin.store.shards.arrays import array, text_array


@dataclass(frozen=True, slots=True, kw_only=True)
class Permit:
    """Permission of a run to execute under a concurrency limit."""

    limit_key: str
    key: RunKey
    granted_at: datetime
    ticket: int | None = None  # None in permits of 0.6.0
    is_rated: bool = False
    is_retried: bool = False
    started_at: datetime | None = None  # of the latest granted attempt, as a rate counts it
    is_old: bool = False  # granted more than a minute ago


def home_of(namespace: str) -> int:
    """Return the partition that stores the permits of a namespace."""
    return partition_of_name(namespace, "")


def held(conn: Connection, namespace: str) -> list[Permit]:
    """Return the permits of runs that had not ended at the last check."""
    rows = conn.execute(sql.PERMITS, (home_of(namespace), f"{namespace}/")).fetchall()
    return [
        Permit(
            limit_key=limit_key,
            key=RunKey(job, to_micros(at)),
            granted_at=granted_at,
            ticket=ticket,
            is_rated=is_rated,
            is_retried=is_retried,
            started_at=started_at,
            is_old=is_old,
        )
        for limit_key, job, at, granted_at, ticket, is_rated, is_retried, started_at, is_old in rows
    ]


def holder(conn: Connection, limit_key: str) -> RunKey | None:
    """Return the run that has held a permit of this limit for longest."""
    rows = conn.execute(sql.HOLDER, (home_of(limit_key.partition("/")[0]), limit_key))
    return next((RunKey(job_id, to_micros(scheduled_at)) for job_id, scheduled_at in rows), None)


def note_starts(conn: Connection, namespace: str, starts: Mapping[Permit, datetime | None]) -> None:
    """Store when the latest attempts that these permits allow have begun; None: not yet."""
    conn.execute(sql.LOCK, (namespace,))
    arguments = _arguments(list(starts)) | {"starts": array(list(starts.values()))}
    conn.execute(sql.NOTE_STARTS, {**arguments, "home": home_of(namespace)})


def grant_next(
    conn: Connection,
    namespace: str,
    ended: Sequence[Permit],
    waiting: Sequence[WaitingRun],
    most: int | None,
    per_minute: int | None = None,
) -> list[RunKey]:
    """Remove the permits of `ended` runs and grant new ones; return the runs that got one.

    `waiting` is in the order of the requests. The team may have `most` concurrent runs and start
    `per_minute` runs a minute.
    """
    home_partition = home_of(namespace)
    prefix = f"{namespace}/"
    conn.execute(sql.LOCK, (namespace,))
    if ended:
        ended_keys = _arguments(ended)
        conn.execute(
            sql.END, {**ended_keys, "home": home_partition, "granted": array([p.granted_at for p in ended])}
        )
    conn.execute(sql.PURGE, (home_partition, prefix))
    # A separate statement, so that its snapshot is newer than the lock.
    granted = grant(waiting, *_usage(conn, namespace, (), most, per_minute))
    if granted:
        rated = [per_minute is not None or run.per_minute is not None for run in granted]
        flags = {"rated": array(rated), "retries": array([run.has_permit for run in granted])}
        conn.execute(sql.GRANT, {**_arguments(granted), "home": home_partition, **flags})
    return [run.key for run in granted]


def displaced(
    conn: Connection,
    namespace: str,
    holders: Mapping[Permit, WaitingRun],
    waiting: Sequence[WaitingRun],
    most: int | None,
    per_minute: int | None,
) -> list[WaitingRun]:
    """Return those of the unbegun holders that keep a waiting run of a higher tier from its permit."""
    return displace(waiting, list(holders.values()), *_usage(conn, namespace, holders, most, per_minute))


def recent_runs(conn: Connection, namespace: str) -> int:
    """Return the number of runs that count for the team's rate."""
    return sum(first for _, _, first, _ in conn.execute(sql.COUNT, (home_of(namespace), f"{namespace}/")))


def _usage(
    conn: Connection, namespace: str, unused: Iterable[Permit], most: int | None, per_minute: int | None
) -> tuple[Counter[str], Counter[str], int | None]:
    """Return the counts that `policy.grant` takes, without these permits of unbegun runs."""
    live = Counter[str]()
    first_starts = Counter[str]()
    retries = Counter[str]()
    for limit_key, *counts in conn.execute(sql.COUNT, (home_of(namespace), f"{namespace}/")):
        live[limit_key], first_starts[limit_key], retries[limit_key] = counts
    for permit in unused:
        live[permit.limit_key] -= 1
        first_starts[permit.limit_key] -= permit.is_rated
    team_limits = ((most, live), (per_minute, first_starts))
    free = min(
        (max(0, limit - used.total()) for limit, used in team_limits if limit is not None), default=None
    )
    return live, first_starts + retries, free


def _arguments(permits: Sequence[Permit | WaitingRun]) -> dict[str, str]:
    return {
        "limit_keys": text_array(permit.limit_key for permit in permits),
        "jobs": array([permit.key.job_id for permit in permits]),
        "scheduled_times": array([permit.key.scheduled_at for permit in permits]),
        "tickets": array([permit.ticket for permit in permits]),
    }
