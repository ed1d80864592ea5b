"""Checks of service levels. Firing and finishing runs do not change; the records that they leave are judged later.

`checks` has one row for each job and level. Scheduled times up to `checked_to` have been judged, and `check_at` is
the next moment at which a time can have missed its deadline. The node that owns the partition reads the due rows and
judges the next scheduled times of each job (`judging.py`): those with a run, those in a gap, and the pending one,
which no node has fired. Breaches, daily counts and the new `checked_to` are written in one transaction, so every
time counts once.

The trigger fires times in order. So the records up to the pending time are complete, and an edit of the schedule or a
pause cannot cause a false breach. A row is looked at every RELOOK at least, because the previous release edits
schedules without updating it.

Weakness: a job with jitter is checked when its longest jitter has passed, which may be later than the deadline.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from itertools import groupby
from typing import Any

from psycopg import Connection

from tocsin.model.service_level import EXCUSED, KEPT, MISSED
from tocsin.store.run_sql.accounts import maintenance_since
from tocsin.store.service_levels import sql
from tocsin.store.service_levels.judging import Judge, Judgement
from tocsin.store.shards.arrays import array
from tocsin.store.shards.connections import named_rows
from tocsin.store.triggers.partitions import Owned, fenced

JOBS = 500  # checks in one transaction
TIMES = 20  # scheduled times of one check in one transaction
RELOOK = timedelta(minutes=15)
# Until the next look at a time that no node has fired, or at a run that may recover.
_AGAIN = timedelta(seconds=10)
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
        if rows := named_rows(conn, sql.READ, arguments):
            maintenance = maintenance_since(conn, min(row.checked_to for row in rows))
            judge = Judge(conn, arguments["now"], retention, maintenance, TIMES)
            by_check = groupby(rows, lambda row: (row.partition_id, row.job_id, row.level))
            judgements = [judge.times_of(list(records)) for _, records in by_check]
            result.breached = _store_verdicts(conn, judgements, arguments["now"])
            _advance(conn, judgements, arguments)
        if conn.execute(sql.MAY_RECOVER, arguments).rowcount:
            conn.execute(sql.RECOVER, arguments)
    return result


def _columns(rows: Sequence[Sequence[Any]]) -> list[list[Any]]:
    return [list(column) for column in zip(*rows, strict=True)]


def _store_verdicts(conn: Connection, judgements: Sequence[Judgement], now: datetime) -> Counter[str]:
    """Add the verdicts to the daily counts and the breaches; return the breached times by level."""
    counts, breaches, breached = [], list[list[Any]](), Counter[str]()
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
        "resume_at",
    )
    rows = [
        (
            check.partition_id, check.job_id, check.level, check.deleted, check.within_us + check.jitter_us,
            check.pending, check.paused_at, checked_to, resume_at,
        )
        for check, _, checked_to, resume_at in judgements
    ]  # fmt: skip
    conn.execute(sql.ADVANCE, arguments | dict(zip(names, _columns(rows), strict=True)))
