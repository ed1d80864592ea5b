"""Checks of service levels. Firing and finishing runs do not change; the records that they leave are judged later.

`checks` has one row for each job and level. Scheduled times up to `checked_to` have been judged, and `check_at` is
the next moment at which a time can have missed its deadline. The node that owns the partition reads the due rows and
judges the next scheduled times of each job (`judging.py`): those with a run, those in a gap, and the pending one,
which no node has fired. Breaches, daily counts and the new `checked_to` are written in one transaction, so every
time counts once.

The trigger fires times in order. So the records up to the pending time are complete, and an edit of the schedule or a
pause cannot cause a false breach. A row is looked at every RELOOK at least, because the previous release edits
schedules without updating it.

A look that has judged all records stores how far it has read in `searched_to`. So a job that is paused, or runs once
a year, does not make each look read the days since its last run.

Weakness: a job with jitter is checked when its longest jitter has passed, which may be later than the deadline.
"""

from __future__ import annotations

import json
from collections import Counter, defaultdict
from collections.abc import Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from typing import Any

from psycopg import Connection

from tocsin.model.service_level import EXCUSED, KEPT, MISSED
from tocsin.store.run_sql.accounts import maintenance_since
from tocsin.store.run_sql.related_runs import key_at, repairs
from tocsin.store.service_levels import sql
from tocsin.store.service_levels.judging import Judge, Judgement
from tocsin.store.shards.arrays import array
from tocsin.store.shards.connections import named_rows
from tocsin.store.shards.day_ranges import Days, scan
from tocsin.store.triggers.partitions import Owned, fenced

JOBS = 500  # checks in one transaction
TIMES = 20  # scheduled times of one check in one transaction
RELOOK = timedelta(minutes=15)
# Until the next look at a time that no node has fired, or at a run that may recover.
_AGAIN = timedelta(seconds=10)
_MICROSECOND = timedelta(microseconds=1)
_GIVE_UP = timedelta(days=7)  # age at which a breach is no longer expected to recover


@dataclass(slots=True)
class CheckResult:
    """Result of one transaction; `breached` has the number of new breaches by level."""

    fenced: list[int] = field(default_factory=list)
    fired_at: datetime | None = None
    breached: Counter[str] = field(default_factory=Counter)


def due(conn: Connection, partitions: Sequence[int]) -> list[int]:
    """Return the partitions with checks that are due; takes no lock."""
    return [partition for (partition,) in conn.execute(sql.DUE, {"partitions": array(partitions)})]


def check(conn: Connection, owned: Owned, retention: timedelta = timedelta(days=30)) -> CheckResult:
    """Judge the times whose deadline has passed, and look at earlier breaches again."""
    result = CheckResult()
    with fenced(conn, owned, result) as arguments:
        if not arguments:
            return result
        arguments |= {"jobs": JOBS, "times": TIMES, "again": _AGAIN, "relook": RELOOK, "give_up": _GIVE_UP}
        if due_checks := named_rows(conn, sql.LOCK, arguments):
            maintenance = maintenance_since(conn, min(row.checked_to for row in due_checks))
            judge = Judge(conn, arguments["now"], retention, maintenance, TIMES)
            judgements = [judge.times_of(records) for records in _read(conn, due_checks)]
            result.breached = _store_verdicts(conn, judgements, arguments["now"])
            _advance(conn, judgements, arguments)
        if breaches := named_rows(conn, sql.LOCK_BREACHES, arguments):
            _recover(conn, breaches, arguments)
    return result


def _read(conn: Connection, checks: Sequence[Any]) -> list[list[Any]]:
    """Return the next runs and gaps of each check in their order, or else its row without a record."""
    arguments = {"checks": json.dumps([check._asdict() for check in checks], default=str), "times": TIMES}

    def read(days: Days) -> list[Any]:
        return named_rows(conn, days.bind(sql.READ), arguments)

    rows: list[Any] = []
    if behind := [check for check in checks if check.searched_to < check.horizon and not check.deleted]:
        low = min(check.searched_to for check in behind)
        high = max(check.horizon for check in behind)
        rows += scan(conn, read, low=low, high=high)
    # Every statement returns the gaps, and a row for each check.
    by_check: dict[Any, dict[Any, Any]] = defaultdict(dict)
    for row in rows or read(Days(())):
        by_check[row.partition_id, row.job_id, row.level][row.first, row.last is None] = row
    return [
        [records[key] for key in sorted(key for key in records if key[0])[:TIMES]] or list(records.values())
        for _, records in sorted(by_check.items())
    ]


def _recover(conn: Connection, breaches: Sequence[Any], arguments: dict[str, Any]) -> None:
    """Store which breaches have recovered; one of several times recovers with the last one."""
    *keys, first_times, last_times, _ = _columns(breaches)

    def read(days: Days) -> list[Any]:
        return named_rows(conn, days.bind(sql.REACHED), (*keys, first_times, last_times))

    rows = [
        (breaches[row.n - 1], row) for row in scan(conn, read, low=min(first_times), high=max(last_times))
    ]
    chains = repairs(conn, [(breach.job_id, row.created_at) for breach, row in rows if row.repaired_at])
    reached = Counter[Any]()
    reached_at = dict[Any, datetime]()
    for breach, row in rows:
        times = row.times
        at = row.at
        if row.repaired_at:
            chain = chains.get(key_at(breach.job_id, row.repaired_at), [])
            moments = [run.started_at if breach.level == "start" else run.succeeded_at for run in chain]
            times = 1
            at = min(filter(None, moments), default=None)
        if at is not None:
            reached[breach] += times
            reached_at[breach] = max(at, reached_at.get(breach, at))
    recovered_at = [
        reached_at.get(breach) if reached[breach] >= breach.times else None for breach in breaches
    ]
    names = "keys", "job_ids", "levels", "times", "recovered_at"
    conn.execute(sql.RECOVER, arguments | dict(zip(names, (*keys, first_times, recovered_at), strict=True)))


def _columns(rows: Sequence[Sequence[Any]]) -> list[list[Any]]:
    return [list(column) for column in zip(*rows, strict=True)]


def _store_verdicts(conn: Connection, judgements: Sequence[Judgement], now: datetime) -> Counter[str]:
    """Add the verdicts to the daily counts and the breaches; return the breached times by level."""
    counts = []
    breaches = list[list[Any]]()
    breached = Counter[str]()
    for judgement in judgements:
        key = judgement.check.partition_id, judgement.check.job_id, judgement.check.level
        series: list[Any] | None = None  # breach of the missed times just before
        for verdict in judgement.verdicts:
            counts.append((*key, verdict.first.astimezone(UTC).date(), verdict.result, verdict.times))
            if verdict.result in (KEPT, EXCUSED) or not verdict.times:
                series = None
                continue
            breached[judgement.check.level] += verdict.times
            if series and verdict.result == MISSED and verdict.gap_at and series[3] >= verdict.gap_at:
                series[4:6] = verdict.last, series[5] + verdict.times
                continue
            first = verdict.continues or verdict.first
            breaches.append([*key, first, verdict.last, verdict.times, verdict.deadline, verdict.result])
            series = breaches[-1] if verdict.result == MISSED else None
    if counts:
        conn.execute(sql.COUNT, _columns(counts))
    if breaches:
        conn.execute(sql.PUT_BREACHES, (now, now + _AGAIN, *_columns(breaches)))
    return breached


def _advance(conn: Connection, judgements: Sequence[Judgement], arguments: dict[str, Any]) -> None:
    names = (
        "keys",
        "job_ids",
        "levels",
        "deleted",
        "lags",
        "pending",
        "paused_at",
        "checked_to",
        "searched_to",
        "resume_at",
    )
    rows = [
        (
            check.partition_id,
            check.job_id,
            check.level,
            check.deleted,
            check.within_us + check.jitter_us,
            check.pending,
            check.paused_at,
            checked_to,
            None if resume_at else _searched_to(check),
            resume_at,
        )
        for check, _, checked_to, resume_at in judgements
    ]
    # Only a run whose deadline is before the next look can bring that look forward.
    lags = {(check.within_us + check.jitter_us) * _MICROSECOND for check, *_ in judgements}
    days = Days.of(arguments["now"] - lag + ahead for lag in lags for ahead in (timedelta(0), RELOOK))
    conn.execute(days.bind(sql.ADVANCE), arguments | dict(zip(names, _columns(rows), strict=True)))


def _searched_to(check: Any) -> datetime:
    """Return the time up to which a complete look leaves no run to judge; a later backfill adds no required time.

    Unlike `checked_to`, it is never in the future, so an edit that cuts a gap short need not move it back.
    """
    horizon: datetime = check.horizon
    return horizon - _MICROSECOND if horizon == check.pending else horizon
