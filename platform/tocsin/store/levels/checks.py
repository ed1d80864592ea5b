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

import psycopg

from tocsin.model.account import COLUMNS
from tocsin.model.service_level import EXCUSED, KEPT, MISSED
from tocsin.store.levels.judging import Judge, Judgement
from tocsin.store.runs.accounts import HAS_OWN_TIME, maintenance_since
from tocsin.store.shards.connections import named_rows
from tocsin.store.triggers.partitions import Owned, fenced

Connection = psycopg.Connection[Any]
JOBS = 500  # checks in one transaction
TIMES = 20  # scheduled times of one check in one transaction
RELOOK = timedelta(minutes=15)
# Until the next look at a time that no node has fired, or at a run that may recover.
_AGAIN = timedelta(seconds=10)
_GIVE_UP = timedelta(days=7)  # age at which a breach is no longer expected to recover

# Index: checks_due, breaches_open.
_DUE = """
SELECT partition_id FROM checks WHERE check_at <= clock_timestamp() AND partition_id = ANY(%(partitions)s)
UNION
SELECT partition_id FROM breaches WHERE look_at <= clock_timestamp() AND partition_id = ANY(%(partitions)s)
"""

# Index: checks_due, jobs_pkey, triggers_job; per check runs_pkey of the days since `checked_to`, and gaps_pkey. Cost:
# the scheduled times since the last check, at most TIMES for each check. One statement, so that the pending time,
# runs and gaps are of one snapshot. The times of a pause get their gap with the next edit. A check without records
# has one row whose `first` is NULL.
READ = f"""
WITH due AS MATERIALIZED (
    SELECT c.partition_id, c.job_id, c.level, c.checked_to, c.within_us, j.jitter_us, j.spec_id, j.updated_at,
           j.deleted_at IS NOT NULL AS deleted, p.scheduled_at AS pending,
           CASE WHEN j.paused THEN j.updated_at END AS paused_at,
           least(p.scheduled_at, CASE WHEN j.paused THEN j.updated_at END,
                 %(now)s - (c.within_us + j.jitter_us) * interval '1 microsecond') AS horizon
    FROM checks c
    JOIN jobs j ON j.partition_id = c.partition_id AND j.job_id = c.job_id
    LEFT JOIN triggers p ON p.partition_id = c.partition_id AND p.job_id = c.job_id AND p.kind = 'schedule'
    WHERE c.partition_id = ANY(%(partitions)s) AND c.check_at <= %(now)s
    ORDER BY c.check_at LIMIT %(jobs)s FOR UPDATE OF c SKIP LOCKED
)
SELECT d.*, t.* FROM due d LEFT JOIN LATERAL (
    (SELECT r.scheduled_at AS first, NULL::timestamptz AS last, NULL::int8 AS times, NULL::int8 AS gap_spec_id,
            NULL::timestamptz AS breach_at, {", ".join(f"r.{name}" for name in COLUMNS)}
     FROM runs r
     WHERE r.partition_id = d.partition_id AND r.job_id = d.job_id AND {HAS_OWN_TIME}
       AND r.scheduled_at > d.checked_to AND r.scheduled_at <= d.horizon
     ORDER BY r.scheduled_at LIMIT %(times)s)
    UNION ALL
    (SELECT g.first_at, g.last_at, g.count, g.spec_id, (
                SELECT b.scheduled_at FROM breaches b
                WHERE b.partition_id = d.partition_id AND b.job_id = d.job_id AND b.level = d.level
                  AND b.scheduled_at BETWEEN g.first_at AND d.checked_to AND b.last_at = d.checked_to
                  AND b.cause IN ('missed', 'late_node') LIMIT 1
            ), {", ".join(f"g.{name}" if name in ("reason", "created_at") else "NULL" for name in COLUMNS)}
     FROM gaps g
     WHERE g.partition_id = d.partition_id AND g.job_id = d.job_id
       AND g.last_at > d.checked_to AND g.first_at <= d.horizon
     ORDER BY g.first_at LIMIT %(times)s)
    ORDER BY first, last LIMIT %(times)s
) t ON NOT d.deleted
ORDER BY d.partition_id, d.job_id, d.level, t.first, t.last
"""

# Index: breaches_pkey.
_PUT_BREACHES = """
INSERT INTO breaches AS b (partition_id, job_id, level, scheduled_at, last_at, count, deadline_at, cause, created_at,
look_at) SELECT *, %s, %s FROM unnest(%s::int2[], %s::uuid[], %s::text[], %s::timestamptz[], %s::timestamptz[],
%s::int8[], %s::timestamptz[], %s::text[]) ON CONFLICT (partition_id, job_id, scheduled_at, level) DO UPDATE SET
last_at = excluded.last_at, count = b.count + excluded.count, cause = excluded.cause, recovered_at = NULL, look_at =
excluded.look_at
"""

# Index: level_days_pkey.
_COUNT = f"""
INSERT INTO level_days AS l (partition_id, job_id, level, day, checked, breached, excused)
SELECT partition_id, job_id, level, day, coalesce(sum(times) FILTER (WHERE verdict <> '{EXCUSED}'), 0),
       coalesce(sum(times) FILTER (WHERE verdict NOT IN ('{KEPT}', '{EXCUSED}')), 0),
       coalesce(sum(times) FILTER (WHERE verdict = '{EXCUSED}'), 0)
FROM unnest(%s::int2[], %s::uuid[], %s::text[], %s::date[], %s::text[], %s::int8[])
     AS k (partition_id, job_id, level, day, verdict, times)
GROUP BY 1, 2, 3, 4
ON CONFLICT (partition_id, job_id, day, level) DO UPDATE
SET checked = l.checked + excluded.checked, breached = l.breached + excluded.breached,
    excused = l.excused + excluded.excused
"""

# Index: checks_pkey, runs_pkey, gaps_pkey. `resume_at` is the first time that was read and not judged.
ADVANCE = f"""
WITH moved AS MATERIALIZED (
    SELECT *, lag_us * interval '1 microsecond' AS lag
    FROM unnest(%(keys)s::int2[], %(job_ids)s::uuid[], %(levels)s::text[], %(deleted)s::bool[], %(lags)s::int8[],
                %(pending)s::timestamptz[], %(paused_at)s::timestamptz[], %(checked_to)s::timestamptz[],
                %(resume_at)s::timestamptz[])
         AS k (partition_id, job_id, level, deleted, lag_us, pending, paused_at, checked_to, resume_at)
), forgotten AS (
    DELETE FROM checks c USING moved m
    WHERE m.deleted AND c.partition_id = m.partition_id AND c.job_id = m.job_id AND c.level = m.level
)
UPDATE checks c SET checked_to = m.checked_to, check_at = CASE
    WHEN m.resume_at IS NOT NULL THEN least(%(now)s + %(relook)s, m.resume_at + m.lag)
    WHEN m.pending <= m.checked_to THEN %(now)s + %(again)s
    ELSE least(%(now)s + %(relook)s, m.lag + least(m.pending, (
        SELECT r.scheduled_at FROM runs r
        WHERE r.partition_id = m.partition_id AND r.job_id = m.job_id AND {HAS_OWN_TIME}
          AND r.scheduled_at > m.checked_to AND r.scheduled_at <= coalesce(m.paused_at, %(now)s)
        ORDER BY r.scheduled_at LIMIT 1
    ), (
        SELECT min(g.first_at) FROM gaps g
        WHERE g.partition_id = m.partition_id AND g.job_id = m.job_id AND g.first_at > m.checked_to
    ))) END
FROM moved m
WHERE NOT m.deleted AND c.partition_id = m.partition_id AND c.job_id = m.job_id AND c.level = m.level
"""

# Index: breaches_open, runs_pkey. Each look at a breach comes a quarter of its age after the last one, so that a job
# that fails for days costs a few looks for each of its times. A breach of several times recovers with the last one.
RECOVER = f"""
WITH open AS MATERIALIZED (
    SELECT partition_id, job_id, scheduled_at, level, last_at, count FROM breaches
    WHERE partition_id = ANY(%(partitions)s) AND look_at <= %(now)s
    ORDER BY look_at LIMIT %(jobs)s FOR UPDATE SKIP LOCKED
), states AS (
    SELECT o.*, (
        SELECT CASE WHEN count(at) >= o.count THEN max(at) END FROM runs r, LATERAL (
            SELECT CASE WHEN o.level = 'start' THEN coalesce(
                (jsonb_path_query_first(r.account, '$[*].startedAt ? (@ != null)') #>> '{{}}')::timestamptz,
                r.started_at
            ) ELSE coalesce(
                (jsonb_path_query_first(r.account, '$[*] ? (@.status == "succeeded").finishedAt') #>>
                '{{}}')::timestamptz, CASE WHEN r.status = 'succeeded' THEN r.finished_at END
            ) END AS at
        ) reached
        WHERE r.partition_id = o.partition_id AND r.job_id = o.job_id AND {HAS_OWN_TIME}
          AND r.scheduled_at BETWEEN o.scheduled_at AND o.last_at
    ) AS recovered_at FROM open o
)
UPDATE breaches b SET recovered_at = s.recovered_at, look_at = CASE
    WHEN s.recovered_at IS NULL AND b.created_at > %(now)s - %(give_up)s
    THEN %(now)s + greatest(%(again)s, (%(now)s - b.created_at) / 4) END
FROM states s
WHERE b.partition_id = s.partition_id AND b.job_id = s.job_id AND b.scheduled_at = s.scheduled_at
  AND b.level = s.level
"""


@dataclass(slots=True)
class Checked:
    """Result of one transaction; `breached` has the number of new breaches by level."""

    fenced: list[int] = field(default_factory=list)
    fired_at: datetime | None = None
    breached: Counter[str] = field(default_factory=Counter)


def due(conn: Connection, partitions: Sequence[int]) -> list[int]:
    """Return the partitions with checks that are due; takes no lock."""
    return [partition for (partition,) in conn.execute(_DUE, {"partitions": list(partitions)})]


def check(conn: Connection, owned: Owned, retention: timedelta = timedelta(days=30)) -> Checked:
    """Judge the times whose deadline has passed, and look at earlier breaches again."""
    done = Checked()
    with fenced(conn, owned, done) as arguments:
        if not arguments:
            return done
        arguments |= {"jobs": JOBS, "times": TIMES, "again": _AGAIN, "relook": RELOOK, "give_up": _GIVE_UP}
        if rows := named_rows(conn, READ, arguments):
            maintenance = maintenance_since(conn, min(row.checked_to for row in rows))
            judge = Judge(conn, arguments["now"], retention, maintenance, TIMES)
            by_check = groupby(rows, lambda row: (row.partition_id, row.job_id, row.level))
            judgements = [judge.times_of(list(records)) for _, records in by_check]
            done.breached = _store_verdicts(conn, judgements, arguments["now"])
            _advance(conn, judgements, arguments)
        conn.execute(RECOVER, arguments)
    return done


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
        conn.execute(_COUNT, _columns(counts))
    if breaches:
        conn.execute(_PUT_BREACHES, (now, now + _AGAIN, *_columns(breaches)))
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
    conn.execute(ADVANCE, arguments | dict(zip(names, _columns(rows), strict=True)))
