"""Runs that wait for upstream jobs.

Firing stores the run of a job with `after` without a trigger, next to a row in `upstream_waits`. A node looks at
these rows. When the upstream jobs have ended as required, one transaction deletes the row and inserts the run's
trigger, so that it starts exactly once, whatever dies. Upstream jobs may be in other shards: their records are only
read, and a record that suffices once suffices permanently.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from typing import Any
from uuid import UUID

from psycopg import Connection
from psycopg.rows import class_row
from psycopg.types.json import Jsonb

from tocsin.ids import RunKey, partition_of
from tocsin.model.job import After
from tocsin.model.upstream import Period, UpstreamState
from tocsin.store.dependencies import sql
from tocsin.store.shards.arrays import array
from tocsin.store.shards.day_ranges import Days
from tocsin.store.shards.wakeups import NOTIFY
from tocsin.store.transitions import upstream
from tocsin.store.triggers.overlap_firing import pending_upstreams
from tocsin.store.triggers.partitions import fenced

MAX_WAITS = 1000  # examined in one round
MAX_PAUSE = timedelta(seconds=30)  # between two looks at a run that waits for a repair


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
    give_up_at: datetime
    is_over: bool  # the run has waited for the maximum time

    @property
    def period(self) -> Period:
        return Period(self.since, self.scheduled_at)

    def missing(self, states: Sequence[UpstreamState]) -> dict[UpstreamState, str]:
        """Return the upstream jobs that do not suffice, with what is missing."""
        return {state: text for state in states if (text := state.missing(any_outcome=self.any_outcome))}


@dataclass(slots=True, kw_only=True)
class SettleResult:
    """Result of one transaction."""

    fired_at: datetime | None = None
    fenced: list[int] = field(default_factory=list)
    changed: int = 0


def open_waits(conn: Connection, partitions: Sequence[int]) -> list[Wait]:
    """Return up to MAX_WAITS runs of these partitions whose upstream jobs should be read now."""
    return (
        conn.cursor(row_factory=class_row(Wait)).execute(sql.OPEN, (array(partitions), MAX_WAITS)).fetchall()
    )


def of_run(conn: Connection, key: RunKey) -> Wait | None:
    """Return the wait of a run. Index: upstream_waits_pkey."""
    arguments = (key.partition, key.job_id, key.scheduled_at)
    return conn.cursor(row_factory=class_row(Wait)).execute(sql.OF_RUN, arguments).fetchone()


def settle(
    conn: Connection, epoch: int, ended: Sequence[tuple[Wait, Sequence[UpstreamState]]]
) -> SettleResult:
    """End these waits of one job: start the runs for which nothing is missing, and skip the others.

    One transaction, so that the job's overlap policy sees all of the runs together. Weakness: it locks each day
    on which one of them is scheduled; a run waits for 30 days at most, unless its job is paused.
    """
    result = SettleResult()
    with fenced(conn, {ended[0][0].partition: epoch}, result) as args:
        if args is None:
            return result
        is_paused = lock_job(conn, ended[0][0])
        for wait, states in sorted(ended, key=lambda pair: pair[0].scheduled_at):
            missing = wait.missing(states).values()
            row = _ending(wait, states, args["now"])
            row |= {"is_paused": is_paused, "error": f"waited too long: {'; '.join(missing)}"}
            statement = Days.of([wait.scheduled_at]).bind(upstream.GIVE_UP if missing else upstream.RELEASE)
            result.changed += conn.execute(statement, row).rowcount
        if result.changed:
            conn.execute(NOTIFY)
    return result


def lock_job(conn: Connection, wait: Wait) -> bool:
    """Lock the job of a waiting run against edits, and return whether it is paused."""
    return conn.execute(sql.IS_PAUSED, (wait.partition, wait.job_id)).rowcount == 1


def cut_short(conn: Connection, wait: Wait, states: Sequence[UpstreamState], now: datetime) -> bool:
    """Start a run with what its upstream jobs have so far; return False if the wait has changed or ended."""
    row = _ending(wait, states, now) | {"is_paused": False, "ended_at": now}
    return conn.execute(Days.of([wait.scheduled_at]).bind(upstream.RELEASE), row).rowcount == 1


def _ending(wait: Wait, states: Sequence[UpstreamState], now: datetime) -> dict[str, Any]:
    documents = [state.document(any_outcome=wait.any_outcome) for state in states]
    return {
        "partition": wait.partition,
        "job": wait.job_id,
        "at": wait.scheduled_at,
        "now": now,
        "names": wait.names,
        "any_outcome": wait.any_outcome,
        "give_up_at": wait.give_up_at,
        "ended_at": max((state.ended_at for state in states if state.ended_at), default=None),
        "upstreams": Jsonb(documents) if documents else None,
    }


def postpone(conn: Connection, waits: Sequence[tuple[Wait, bool]]) -> None:
    """Put runs that still wait behind the others; True marks those that only a repair can release."""
    if waits:
        rows = [
            (wait.partition, wait.job_id, wait.scheduled_at, needs_repair) for wait, needs_repair in waits
        ]
        conn.execute(sql.POSTPONE, (*map(list, zip(*rows, strict=True)), MAX_PAUSE))


def change(conn: Connection, job_id: UUID, old: After | None, new: After | None, *, is_paused: bool) -> None:
    """Apply an edit of `after`, a pause or a resume to the job's waiting runs. Without upstream jobs they start."""
    names = list(new.jobs) if new else []
    old_wait, wait = (timedelta(seconds=after.wait_sec if after else 0) for after in (old, new))
    row = {
        "partition": partition_of(job_id),
        "job": job_id,
        "names": names,
        "upstreams": pending_upstreams(names),
        "any_outcome": new is not None and new.when == "ended",
        "old_wait": old_wait,
        "wait": wait,
        "is_paused": is_paused,
    }
    if times := [at for (at,) in conn.execute(sql.WAITING_TIMES, row)]:
        conn.execute(Days.of(times).bind(upstream.CHANGE), row)
