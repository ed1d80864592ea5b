"""Checks of service levels. Firing and finishing runs do not change; the records that they leave are judged later.

`checks` has one row for each job and level. Scheduled times up to `checked_to` have been judged, and `check_at` is
the next moment at which a time can have missed its deadline. The node that owns the partition reads the due rows and
judges the next scheduled times of each job: those with a run, those in a gap, and the pending one, which no node has
fired. Breaches, daily counts and the new `checked_to` are written in one transaction, so every time counts once.

The trigger fires times in order. So the records up to the pending time are complete, and an edit of the schedule or a
pause cannot cause a false breach. A row is looked at every RELOOK at least, because the previous release edits
schedules without updating it.

Weakness: a job with jitter is checked when its longest jitter has passed, which may be later than the deadline.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from typing import Any

import psycopg

from tocsin.store.triggers.partitions import Owned, fenced

Connection = psycopg.Connection[Any]
JOBS = 2000  # checks in one transaction
TIMES = 100  # scheduled times of one check in one transaction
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

# Gaps of these reasons were planned. The column is read as JSON, because not every schema has it.
_PLANNED = "to_jsonb(g) ->> 'reason' IN ('excluded', 'paused')"

# The run that started late or succeeded late was held up by what is named here; other runs give their own reason.
_CAUSE = """
CASE WHEN t.gap THEN 'missed'
     WHEN t.status IS NULL OR t.fired_at > t.deadline THEN 'late_node'
     WHEN t.status = 'queued' OR (t.level = 'start' AND t.started_at IS NOT NULL) THEN 'late_worker'
     WHEN t.status IN ('running', 'succeeded') THEN 'running'
     WHEN t.status = 'scheduled' AND t.attempt > 0 THEN 'retrying'
     WHEN t.status = 'waiting' THEN coalesce(t.reason, 'overlap')
     ELSE coalesce(t.reason, t.status) END
"""

# Index: checks_due, jobs_pkey, triggers_job; per check runs_pkey of the days since `checked_to`, and gaps_pkey. Cost:
# the scheduled times since the last check, at most TIMES for each check.
CHECK = f"""
WITH due AS MATERIALIZED (
    SELECT c.partition_id, c.job_id, c.level, c.checked_to, c.within_us * interval '1 microsecond' AS within,
           j.jitter_us, j.deleted_at IS NOT NULL AS deleted, p.scheduled_at AS pending,
           (c.within_us + j.jitter_us) * interval '1 microsecond' AS lag
    FROM checks c
    JOIN jobs j ON j.partition_id = c.partition_id AND j.job_id = c.job_id
    LEFT JOIN triggers p ON p.partition_id = c.partition_id AND p.job_id = c.job_id AND p.kind = 'schedule'
    WHERE c.partition_id = ANY(%(partitions)s) AND c.check_at <= %(now)s
    ORDER BY c.check_at LIMIT %(jobs)s FOR UPDATE OF c SKIP LOCKED
), times AS MATERIALIZED (
    SELECT d.partition_id, d.job_id, d.level, t.*, t.due_at + d.within AS deadline
    FROM due d CROSS JOIN LATERAL (
        SELECT a.*, a.first + jitter_of(d.job_id, a.first, d.jitter_us) AS due_at FROM (
            (SELECT r.scheduled_at AS first, r.scheduled_at AS last, 1::int8 AS count, r.status, r.reason, r.attempt,
                    r.fired_at, r.started_at, r.finished_at, false AS gap, false AS planned
             FROM runs r
             WHERE r.partition_id = d.partition_id AND r.job_id = d.job_id AND r.origin = 'schedule'
               AND r.scheduled_at > d.checked_to AND r.scheduled_at <= %(now)s - d.lag
             ORDER BY r.scheduled_at LIMIT %(times)s)
            UNION ALL
            (SELECT g.first_at, g.last_at, g.count - (g.first_at <= d.checked_to)::int, NULL, NULL, NULL, NULL, NULL,
                    NULL, true, coalesce({_PLANNED}, false)
             FROM gaps g
             WHERE g.partition_id = d.partition_id AND g.job_id = d.job_id
               AND g.last_at > d.checked_to AND g.first_at <= %(now)s - d.lag
             ORDER BY g.first_at LIMIT %(times)s)
            UNION ALL
            SELECT d.pending, d.pending, 1, NULL, NULL, NULL, NULL, NULL, NULL, false, false
            WHERE d.pending > d.checked_to AND d.pending <= %(now)s - d.lag
        ) a ORDER BY a.first LIMIT %(times)s
    ) t WHERE NOT d.deleted
), judged AS MATERIALIZED (
    SELECT t.*, {_CAUSE} AS cause,
           CASE WHEN t.planned THEN 'excused'
                WHEN t.level = 'start' AND t.started_at <= t.deadline THEN 'kept'
                WHEN t.level = 'succeed' AND t.status = 'succeeded' AND t.finished_at <= t.deadline THEN 'kept'
                WHEN EXISTS (SELECT FROM shard_identity h WHERE t.due_at >= h.halted_at
                             OR t.due_at BETWEEN h.last_halted_at AND h.resumed_at) THEN 'excused'
                ELSE 'breached' END AS verdict
    FROM times t
), breach AS (
    INSERT INTO breaches AS b (partition_id, job_id, scheduled_at, level, last_at, count, deadline_at, created_at,
                               cause, look_at)
    SELECT DISTINCT ON (partition_id, job_id, first, level)
           partition_id, job_id, first, level, last, count, deadline, %(now)s, cause, %(now)s + %(again)s
    FROM judged WHERE verdict = 'breached' ORDER BY partition_id, job_id, first, level, count DESC
    ON CONFLICT (partition_id, job_id, scheduled_at, level) DO UPDATE
    SET last_at = excluded.last_at, count = b.count + excluded.count, cause = excluded.cause
), days AS (
    INSERT INTO level_days AS l (partition_id, job_id, day, level, checked, breached, excused)
    SELECT partition_id, job_id, (first AT TIME ZONE 'UTC')::date, level,
           coalesce(sum(count) FILTER (WHERE verdict <> 'excused'), 0),
           coalesce(sum(count) FILTER (WHERE verdict = 'breached'), 0),
           coalesce(sum(count) FILTER (WHERE verdict = 'excused'), 0)
    FROM judged GROUP BY 1, 2, 3, 4
    ON CONFLICT (partition_id, job_id, day, level) DO UPDATE
    SET checked = l.checked + excluded.checked, breached = l.breached + excluded.breached,
        excused = l.excused + excluded.excused
), moved AS MATERIALIZED (
    SELECT partition_id, job_id, level, max(pending) AS pending, max(lag) AS lag, bool_or(deleted) AS deleted,
           max(last) AS checked_to, count(*) - 1 AS times
    FROM (
        SELECT partition_id, job_id, level, pending, lag, deleted, checked_to AS last FROM due
        UNION ALL SELECT partition_id, job_id, level, NULL, NULL, NULL, last FROM judged
    ) parts GROUP BY partition_id, job_id, level
), forgotten AS (
    DELETE FROM checks c USING moved m
    WHERE m.deleted AND c.partition_id = m.partition_id AND c.job_id = m.job_id AND c.level = m.level
), advanced AS (
    UPDATE checks c SET checked_to = m.checked_to, check_at = CASE
        WHEN m.times >= %(times)s THEN %(now)s
        WHEN m.pending <= m.checked_to THEN %(now)s + %(again)s
        ELSE least(%(now)s + %(relook)s, n.next + m.lag) END
    FROM moved m CROSS JOIN LATERAL (
        SELECT least(m.pending, (
            SELECT r.scheduled_at FROM runs r
            WHERE r.partition_id = m.partition_id AND r.job_id = m.job_id AND r.origin = 'schedule'
              AND r.scheduled_at > m.checked_to AND r.scheduled_at <= %(now)s
            ORDER BY r.scheduled_at LIMIT 1
        ), (
            SELECT min(g.first_at) FROM gaps g
            WHERE g.partition_id = m.partition_id AND g.job_id = m.job_id AND g.first_at > m.checked_to
        )) AS next
    ) n
    WHERE NOT m.deleted AND c.partition_id = m.partition_id AND c.job_id = m.job_id AND c.level = m.level
)
SELECT level, sum(count)::int8 FROM judged WHERE verdict = 'breached' GROUP BY level
"""

# Index: breaches_open, runs_pkey. Each look at a breach comes a quarter of its age after the last one, so that a job
# that fails for days costs a few looks for each of its times.
RECOVER = """
WITH open AS MATERIALIZED (
    SELECT partition_id, job_id, scheduled_at, level FROM breaches
    WHERE partition_id = ANY(%(partitions)s) AND look_at <= %(now)s
    ORDER BY look_at LIMIT %(jobs)s FOR UPDATE SKIP LOCKED
), states AS (
    SELECT o.*, CASE WHEN o.level = 'start' THEN r.started_at
                     WHEN r.status = 'succeeded' THEN r.finished_at END AS recovered_at
    FROM open o LEFT JOIN runs r USING (partition_id, job_id, scheduled_at)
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
    breached: dict[str, int] = field(default_factory=dict)


def due(conn: Connection, partitions: Sequence[int]) -> list[int]:
    """Return the partitions with checks that are due; takes no lock."""
    return [partition for (partition,) in conn.execute(_DUE, {"partitions": list(partitions)})]


def check(conn: Connection, owned: Owned) -> Checked:
    """Judge the times whose deadline has passed, and look at earlier breaches again."""
    done = Checked()
    with fenced(conn, owned, done) as arguments:
        if arguments:
            arguments |= {
                "jobs": JOBS,
                "times": TIMES,
                "again": _AGAIN,
                "relook": RELOOK,
                "give_up": _GIVE_UP,
            }
            done.breached = dict(conn.execute(CHECK, arguments).fetchall())
            conn.execute(RECOVER, arguments)
    return done
