"""Runs that wait for concurrency limits, in the shards of their jobs."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import NamedTuple

from psycopg import Connection

from tocsin.clock import to_micros
from tocsin.ids import RunKey
from tocsin.model.policy import WaitingRun
from tocsin.store.concurrency import sql
from tocsin.store.shards.arrays import array, text_array
from tocsin.store.shards.day_ranges import Days
from tocsin.store.shards.wakeups import NOTIFY
from tocsin.store.transitions import queueing

MAX_RERANKED_RUNS = 2000  # of one limit, in one statement


@dataclass(frozen=True, slots=True, kw_only=True)
class Heads:
    """First waiting runs of some limits, and queue rows of runs that no longer wait because they were cancelled."""

    waiting: list[WaitingRun]
    gone: list[RunKey]
    shortened: set[str]  # limits of the runs in `gone`


@dataclass(frozen=True, slots=True, kw_only=True)
class WaitingRuns:
    """Runs that wait for one limit; `age` is the time since the first was due, in seconds."""

    limit_key: str
    runs: int
    age: float

    @property
    def team(self) -> str:
        """Return the namespace of the runs."""
        return self.limit_key.partition("/")[0]

    @property
    def key(self) -> str:
        """Return the key of the shared limit or the name of the job with a rate; empty for a quota of the team."""
        return self.limit_key.partition("/")[2].strip()


class HolderState(NamedTuple):
    """State of a run that has a permit."""

    has_ended: bool  # or it waits for a resume, or for its overlap policy
    ticket: int | None  # if it is in the queue
    has_begun: bool
    unbegun_rank: int | None  # of its tier, if it is queued for its first attempt
    job_limit_key: str | None = None  # of the job of such a run, or of one that has begun after the last edit
    queue: str | None = None  # of such a run; see `stuck.ServedQueues`


class Starts(NamedTuple):
    """Starts of the attempts of a run."""

    first: datetime | None
    latest: datetime | None  # also of an execution before a repetition
    is_unclaimed: bool  # its next attempt is on the way to a worker, or waits for a rate


def limit_keys(conn: Connection) -> list[str]:
    """Return the limits that runs of this shard wait for."""
    return [limit_key for (limit_key,) in conn.execute(sql.LIMIT_KEYS)]


def now(conn: Connection) -> datetime:
    """Return the time of this shard."""
    ((time,),) = conn.execute("SELECT clock_timestamp()").fetchall()
    return time  # type: ignore[no-any-return]


def waiting_runs(conn: Connection) -> list[WaitingRuns]:
    """Return how many runs of this shard wait for each limit."""
    return [
        WaitingRuns(limit_key=limit_key, runs=runs, age=age)
        for limit_key, runs, age in conn.execute(sql.HELD)
    ]


def heads(conn: Connection, limits: Sequence[str], limit: int, created_by: datetime | None = None) -> Heads:
    """Return the first runs that wait for each of these limits, without those created after `created_by`."""
    result = Heads(waiting=[], gone=[], shortened=set())
    for row in conn.execute(sql.HEADS, (list(limits), limit)).fetchall():
        limit_key, job, at, most, per_minute, waits, created_at, requested_at, rank, ticket, queue = row
        key = RunKey(job, to_micros(at))
        if not waits:
            result.gone.append(key)
            result.shortened.add(limit_key)
        elif created_by is None or created_at <= created_by:
            result.waiting.append(
                WaitingRun(
                    key=key,
                    limit_key=limit_key,
                    most=most,
                    per_minute=per_minute,
                    requested_at=requested_at,
                    rank=rank,
                    ticket=ticket,
                    queue=queue,
                )
            )
    return result


def states(conn: Connection, runs: Sequence[RunKey]) -> dict[RunKey, HolderState]:
    """Return the states of runs that have a permit."""
    rows = conn.execute(sql.STATES, tuple(arguments(runs).values())).fetchall()
    return {RunKey(job, to_micros(at)): HolderState(*state) for job, at, *state in rows}


def limits_of(conn: Connection, runs: Sequence[RunKey]) -> dict[RunKey, tuple[int | None, int | None]]:
    """Return the `max` and `perMinute` of live runs."""
    rows = conn.execute(sql.LIMITS, tuple(arguments(runs).values())).fetchall()
    return {RunKey(job, to_micros(at)): (most, per_minute) for job, at, most, per_minute in rows}


def rerank(conn: Connection, limits: Collection[str], served: Collection[str], first: int) -> int:
    """Correct the ranks of the first runs from this rank on; return the number of changes."""
    parameters = {
        "limit_keys": list(limits),
        "served": list(served),
        "first": first,
        "limit": MAX_RERANKED_RUNS,
    }
    return conn.execute(sql.RERANK.encode(), parameters).rowcount


def starts(conn: Connection, runs: Sequence[RunKey]) -> dict[RunKey, Starts]:
    """Return the starts of runs, which must be one of their `groups`."""
    rows = conn.execute(Days.of_keys(runs).bind(sql.STARTS), arguments(runs)).fetchall()
    return {RunKey(job, to_micros(at)): Starts(*times) for job, at, *times in rows}


def admit(
    conn: Connection, runs: Sequence[RunKey], tickets: Mapping[RunKey, int | None] | None = None
) -> None:
    """Release these runs. A run that no longer waits, or has another ticket by now, is left unchanged."""
    ticket_array = array([tickets[key] for key in runs] if tickets else [])
    conn.execute(Days.of_keys(runs).bind(queueing.ADMIT), arguments(runs) | {"tickets": ticket_array})
    conn.execute(NOTIFY)


def withdraw(
    conn: Connection, runs: Sequence[RunKey], limits: Mapping[RunKey, str], *, to_end: bool = False
) -> int:
    """Let unbegun runs wait for their limits again, in their old places or at the end; return their number."""
    key_arguments = arguments(runs) | {
        "limit_keys": text_array(limits[key] for key in runs),
        "to_end": to_end,
    }
    return conn.execute(Days.of_keys(runs).bind(queueing.WITHDRAW_PERMITS), key_arguments).rowcount


def forget(conn: Connection, runs: Sequence[RunKey]) -> None:
    """Remove these runs from the queue after they have ended."""
    conn.execute(sql.FORGET, arguments(runs))


def arguments(keys: Iterable[RunKey]) -> dict[str, str]:
    """Return the keys as arguments of the statements."""
    key_list = list(keys)
    return {
        "partitions": array([key.partition for key in key_list]),
        "jobs": array([key.job_id for key in key_list]),
        "scheduled_times": array([key.scheduled_at for key in key_list]),
    }
