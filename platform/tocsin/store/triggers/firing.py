"""Firing: look ahead for due triggers, and turn them into runs in one transaction per batch.

`look_ahead` reads which partitions have triggers due soon and prepares their plans. `fire` checks the epochs, locks
due triggers, compares versions, applies catch-up and overlap policies, inserts or sends runs, and advances the
triggers. The database's clock decides what is due; the caller's clock only decides when to call.

Runs that `fire` returns are committed and must reach the broker. When the outcome of the commit is unknown (the
connection broke), nothing is returned and the partition must be acquired again: that finds the runs.
"""

from __future__ import annotations

import heapq
from collections.abc import Collection, Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from operator import itemgetter
from typing import Any

from msgspec.structs import replace
from psycopg import Connection

from tocsin.model.catch_up import CatchUpDecision
from tocsin.store.shards.arrays import array, text_array
from tocsin.store.shards.connections import CUSTOM_PLANS_SQL, named_rows, session_settings
from tocsin.store.shards.day_ranges import MAX_DAYS, Days
from tocsin.store.shards.wakeups import NOTIFY
from tocsin.store.transitions import creation, queueing
from tocsin.store.triggers import sql
from tocsin.store.triggers.overlap_firing import fire_with_overlap_policy
from tocsin.store.triggers.partitions import (
    ALL_TIME,
    Owned,
    QueuedRun,
    StoreMessages,
    fenced,
    queued_run,
    store_none,
)
from tocsin.store.triggers.plans import ExpectedKeys, Key, PlanCache

MAX_PLANS_AHEAD = 4000  # in one look, during which nothing is fired; further ones are made with their batches
_FEW = 100  # partitions or triggers; with more, planning is a small part of a statement's cost


@dataclass(frozen=True, slots=True, kw_only=True)
class Due:
    """Number of triggers of a partition that are due by `fire_at` (rounded, see LOOK_AHEAD)."""

    partition: int
    fire_at: datetime
    count: int


@dataclass(frozen=True, slots=True, kw_only=True)
class LookAhead:
    """Triggers due in the next seconds; `now` is the database's clock (None: no trigger is due)."""

    now: datetime | None
    due: list[Due]
    more: frozenset[int]  # partitions with more triggers than were read
    unseen_from: str  # oldest transaction whose triggers it may have missed


@dataclass(slots=True, kw_only=True)
class FiringResult:
    """Result of one firing transaction. All counts are of this batch."""

    fired_at: datetime | None = None
    runs: list[QueuedRun] = field(default_factory=list)
    fenced: list[int] = field(default_factory=list)  # partitions that another node has acquired
    stale: int = 0  # triggers of an older version, dropped
    skipped: int = 0
    waiting: int = 0
    awaiting_permit: int = 0  # runs that wait for a shared concurrency limit; see `store/concurrency`
    gaps: int = 0
    excluded: int = 0  # gaps of days that a schedule excludes
    due: int = 0  # triggers that were due and handled, or left for the next call
    next_due: list[Due] = field(default_factory=list)  # due again within the horizon


def look_ahead(
    conn: Connection,
    plans: PlanCache,
    partitions: Sequence[int],
    horizon: float,
    limit: int = 1000,
    since: datetime = ALL_TIME,
    written_since: str | None = None,
) -> LookAhead:
    """Read triggers due within `horizon` seconds, at most `limit` per partition, and prepare the first plans.

    With the `unseen_from` of an earlier look as `written_since`, only the triggers that were written since are read.
    """
    args = {
        "partitions": array(partitions),
        "horizon": timedelta(seconds=horizon),
        "limit": limit,
        "since": since,
        "written_since": written_since,
    }
    with session_settings(conn):
        ((unseen_from,),) = conn.execute(sql.OLDEST_OPEN).fetchall()
        rows = conn.execute(sql.LOOK_AHEAD, args).fetchall()
    if written_since is None:
        plans.expected.clear()
        plans.expected_with_overlap_policy.clear()
    if not rows:
        return LookAhead(now=None, due=[], more=frozenset(), unseen_from=unseen_from)
    *_, now = rows[0]
    keys = {(row[2], row[3], row[4]) for row in rows if row[2] is not None}
    plans.prepare(conn, heapq.nsmallest(MAX_PLANS_AHEAD, keys, key=itemgetter(1)), now)
    counts: dict[tuple[int, datetime], int] = {}
    totals: dict[int, int] = {}
    for partition, fire_at, spec_id, scheduled_at, jitter_us, has_overlap_policy, count, _ in rows:
        counts[partition, fire_at] = counts.get((partition, fire_at), 0) + count
        totals[partition] = totals.get(partition, 0) + count
        if spec_id is not None:
            expected = plans.expected_with_overlap_policy if has_overlap_policy else plans.expected
            expected.add(partition, (spec_id, scheduled_at, jitter_us))
    return LookAhead(
        now=now,
        due=[Due(partition=p, fire_at=at, count=n) for (p, at), n in counts.items()],
        more=frozenset(p for p, n in totals.items() if n >= limit),
        unseen_from=unseen_from,
    )


def fire(
    conn: Connection,
    plans: PlanCache,
    owned: Owned,
    *,
    limit: int,
    horizon: float = 5.0,
    teams: Sequence[str] = (),
    since: datetime = ALL_TIME,
    budget: int = 0,
    store: StoreMessages = store_none,
) -> FiringResult:
    """Fire due triggers in one transaction, at most `limit` of each kind per partition.

    `teams` lists the namespaces with a limit of concurrent runs (`*`: all). While fewer than `budget` times
    are fired, the jobs that are behind share the remainder for their further missed times.

    Due combinations of spec and scheduled time that `look_ahead` has not seen are planned now, and fired in a second
    pass of the same transaction.
    """
    result = FiringResult()
    with fenced(conn, owned, result) as args:
        if args is None:
            return result
        args |= {"limit": limit, "teams": list(teams), "since": since}
        schedules, runs, with_overlap_policy, is_generic = _due_kinds(conn, args)
        until = args["now"] + timedelta(seconds=horizon)
        if schedules:
            keys = plans.expected.due(args["partitions"], args["now"], limit)
            if unplanned := _fire_schedules(
                conn, creation.FIRE, plans, plans.expected, keys, args, result, until
            ):
                _fire_schedules(conn, creation.FIRE, plans, plans.expected, unplanned, args, result, until)
            _fire_missed(conn, plans, args, result, until, budget)
        expected = plans.expected_with_overlap_policy
        if with_overlap_policy and (keys := expected.due(args["partitions"], args["now"], limit)):
            _fire_schedules(conn, creation.FIRE_IDLE, plans, expected, keys, args, result, until)
        days, has_runs_to_send = _due_days(conn, args, result) if runs else (Days(()), False)
        if is_generic and (has_runs_to_send or with_overlap_policy):
            conn.execute(CUSTOM_PLANS_SQL)
        if has_runs_to_send:
            _send_runs(conn, days, args, result)
        if with_overlap_policy:
            overlap = fire_with_overlap_policy(conn, plans, days, args, budget - result.due)
            soon = {(partition, at) for partition, at in overlap.advanced if at <= until}
            result.next_due.extend(Due(partition=partition, fire_at=at, count=1) for partition, at in soon)
            result.runs.extend(overlap.runs)
            result.due += overlap.due
            result.stale += overlap.stale
            result.skipped += overlap.skipped
            result.waiting += overlap.waiting
            result.awaiting_permit += overlap.awaiting_permit
            result.gaps += overlap.gaps
            result.excluded += overlap.excluded
        if result.awaiting_permit:
            conn.execute(NOTIFY)
        store(conn, result.runs)
    return result


def _due_kinds(conn: Connection, args: dict[str, Any]) -> tuple[bool, ...]:
    """Return whether schedules, runs and jobs with an overlap policy may be due, and whether plans are generic."""
    if len(args["partitions"]) > _FEW:
        return True, True, True, False
    return tuple(conn.execute(sql.DUE_KINDS, {**args, "few": _FEW}).fetchall()[0])


def _due_days(conn: Connection, args: dict[str, Any], result: FiringResult) -> tuple[Days, bool]:
    """Return the days of the due runs that this transaction sends, and whether any of them needs no admission.

    The partitions with runs of further days are due again immediately.
    """
    rows = conn.execute(sql.DUE_DAYS, args).fetchall()
    postponed = {partition for _, partitions, _ in rows[MAX_DAYS:] for partition in partitions}
    result.next_due.extend(Due(partition=partition, fire_at=args["now"], count=1) for partition in postponed)
    return Days.of(day for day, *_ in rows[:MAX_DAYS]), any(to_send for *_, to_send in rows[:MAX_DAYS])


def _fire_schedules(
    conn: Connection,
    statement: str,
    plans: PlanCache,
    expected: ExpectedKeys,
    keys: Sequence[tuple[int, Key]],
    args: dict[str, Any],
    result: FiringResult,
    until: datetime,
) -> list[tuple[int, Key]]:
    """Fire schedules as a set, and expect those that are due again by `until`; return due keys without a plan."""
    prepared = plans.prepare(conn, (key for _, key in keys), args["now"])
    unplanned: list[tuple[int, Key]] = []
    fired: set[tuple[int, datetime | None]] = set()
    held_before = result.awaiting_permit
    for row in named_rows(conn, statement, {**args, **_plan_arrays(prepared)}):
        match row.kind:
            case "run":
                result.runs.append(queued_run(row))
                fired.add((row.partition_id, row.scheduled_at))
            case "unplanned":
                unplanned.append((row.partition_id, (row.number, row.scheduled_at, row.attempt)))
            case "due":
                result.due += row.number
            case "stale":
                result.stale += row.number
            case "gaps":
                result.gaps += row.number
            case "excluded":
                result.excluded += row.number
            case "held":
                result.awaiting_permit += row.number
    due_again = set()
    has_held = result.awaiting_permit > held_before  # these runs are only counted, so any key may have fired
    for partition, key in keys:
        if (plan := prepared.get(key)) and plan.next and plan.next <= until:
            expected.add(partition, (key[0], plan.next, key[2]))
            if plan.next <= args["now"] - timedelta(microseconds=key[2]):
                expected.discard(partition, key)  # old keys would fill the `limit` of the next batches
            if has_held or (partition, plan.fire) in fired:
                due_again.add((partition, plan.next))
    result.next_due.extend(Due(partition=partition, fire_at=at, count=1) for partition, at in due_again)
    return unplanned


def _fire_missed(
    conn: Connection,
    plans: PlanCache,
    args: dict[str, Any],
    result: FiringResult,
    until: datetime,
    budget: int,
) -> None:
    """Fire further times of the schedules that are still due, with an equal share of `budget` for each trigger."""
    now = args["now"]
    behind = {(due.partition, due.fire_at) for due in result.next_due if due.fire_at <= now}
    if not behind or (share := budget // result.due - 1) < 1:
        return
    expected = plans.expected.due({partition for partition, _ in behind}, now, args["limit"])
    keys = [(partition, key) for partition, key in expected if (partition, key[1]) in behind]
    missed = {key: plans.missed(conn, key, now, share) for key in {key for _, key in keys}}
    if not (rows := [(key, plan) for key, times in missed.items() for plan in times]):
        return
    advanced: set[tuple[int, Key]] = set()
    for row in named_rows(conn, creation.FIRE_MISSED, {**args, **_row_arrays(rows)}):
        match row.kind:
            case "run":
                result.runs.append(queued_run(row))
            case "advanced":
                advanced.add((row.partition_id, (row.number, row.scheduled_at, row.attempt)))
            case "due":
                result.due += row.number
            case "held":
                result.awaiting_permit += row.number
    passed = {(p, key[1]) for p, key in advanced} - {(p, key[1]) for p, key in set(keys) - advanced}
    result.next_due = [due for due in result.next_due if (due.partition, due.fire_at) not in passed]
    for partition, key in advanced:
        plans.expected.discard(partition, key)
        if (following := missed[key][-1].next) and following <= until:
            plans.expected.add(partition, (key[0], following, key[2]))
            result.next_due.append(Due(partition=partition, fire_at=following, count=1))


def _plan_arrays(plans: dict[Key, CatchUpDecision]) -> dict[str, str]:
    return _row_arrays(plans.items())


def _row_arrays(rows: Collection[tuple[Key, CatchUpDecision]]) -> dict[str, str]:
    keys = [key for key, _ in rows]
    plans = [plan for _, plan in rows]
    gaps = [plan.gap for plan in plans]
    return {
        "spec_ids": array([spec_id for spec_id, _, _ in keys]),
        "scheduled_times": array([scheduled_at for _, scheduled_at, _ in keys]),
        "jitters": array([jitter_us for _, _, jitter_us in keys]),
        "fires": array([plan.fire for plan in plans]),
        "nexts": array([plan.next for plan in plans]),
        "gap_firsts": array([gap.first if gap else None for gap in gaps]),
        "gap_lasts": array([gap.last if gap else None for gap in gaps]),
        "gap_counts": array([gap.count if gap else None for gap in gaps]),
        "gap_caps": array([gap.at_least if gap else None for gap in gaps]),
        "gap_reasons": text_array([gap.reason if gap else None for gap in gaps]),
    }


def _send_runs(conn: Connection, days: Days, args: dict[str, Any], result: FiringResult) -> None:
    """Send retries and manual runs of jobs that allow overlap."""
    for row in named_rows(conn, days.bind(queueing.SEND), args):
        match row.kind:
            case "run":
                result.runs.append(queued_run(row))
            case "late":
                result.runs.append(replace(queued_run(row), late_on_purpose=True))
            case "held":
                result.awaiting_permit += row.number
            case "due":
                result.due += row.number
