"""Notices in the home partition of their team, like permits. Only the node that owns it writes them.

A notice is one cause in one channel. Its life: events create it, and `next_at` says when to act on it. A message is
a run of the channel, named by `run_at`, which is stored before the run is started. The worker reads the present
state at each attempt (`present`), so a message that is retried for hours reports what is true when it arrives. When
all jobs have recovered the notice has ended; it is deleted ten minutes after its closing message, so that a cause
that comes and goes sends no more messages than one that stays.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any
from uuid import UUID

import psycopg

from tocsin.ids import partition_of
from tocsin.model.notice import SHOWN, Notice
from tocsin.store.concurrency.permits import home_of
from tocsin.store.notices.events import Affected, Event
from tocsin.store.shards.connections import named_rows

Connection = psycopg.Connection[Any]
FIRST = timedelta(seconds=10)  # from the first event to its message
UPDATES = timedelta(minutes=10)  # minimum time between two messages about a cause
LOOKS = 2000  # jobs looked at in one round

# Index: notices_pkey, notice_jobs_pkey. The key changes when the cause comes back after its closing message. A job
# with a lasting event is not checked for recovery until the first message has been sent: its `look_at` is infinite.
_ADD = """
WITH events AS MATERIALIZED (
    SELECT * FROM unnest(%(channels)s::text[], %(causes)s::text[], %(jobs)s::uuid[], %(names)s::text[],
                         %(since)s::timestamptz[], %(scheduled_times)s::timestamptz[], %(counts)s::int8[],
                         %(closing)s::bool[], %(lasting)s::bool[])
                  AS e (channel, cause, job_id, name, since, scheduled_at, count, closing, is_lasting)
), added AS (
    INSERT INTO notice_jobs (partition_id, namespace, channel, cause, job_id, name, since, scheduled_at, look_at)
    SELECT %(home)s, %(team)s, channel, cause, job_id, name, since, scheduled_at,
           CASE WHEN is_lasting AND NOT EXISTS (
               SELECT FROM notices n WHERE n.partition_id = %(home)s AND n.namespace = %(team)s
                 AND n.channel = e.channel AND n.cause = e.cause AND n.opened
           ) THEN 'infinity' ELSE %(now)s + %(first)s / 2 END
    FROM events e
    ON CONFLICT (partition_id, namespace, channel, cause, job_id) DO UPDATE
    SET since = excluded.since, scheduled_at = excluded.scheduled_at,
        look_at = CASE WHEN notice_jobs.look_at = 'infinity' THEN 'infinity' ELSE excluded.look_at END
)
INSERT INTO notices AS n (partition_id, namespace, channel, cause, key, count, closing, opened_at, changed_at,
                          next_at)
SELECT %(home)s, %(team)s, channel, cause, md5(concat_ws('/', %(team)s::text, channel, cause, %(now)s::text)),
       sum(count), bool_or(closing), %(now)s, %(now)s, %(now)s + %(first)s
FROM events GROUP BY channel, cause
ON CONFLICT (partition_id, namespace, channel, cause) DO UPDATE
SET changed_at = excluded.changed_at, ended_at = NULL, closed_at = NULL, closing = n.closing OR excluded.closing,
    key = CASE WHEN n.closed_at IS NULL THEN n.key ELSE excluded.key END,
    opened_at = CASE WHEN n.closed_at IS NULL THEN n.opened_at ELSE excluded.opened_at END,
    count = CASE WHEN n.closed_at IS NULL THEN n.count ELSE 0 END + excluded.count,
    next_at = least(n.next_at, greatest(excluded.next_at, n.sent_at + %(updates)s))
"""
_PUT_CURSOR = """
INSERT INTO notice_cursors (partition_id, namespace, shard, read_to) VALUES (%s, %s, %s, %s)
ON CONFLICT (partition_id, namespace, shard) DO UPDATE SET read_to = excluded.read_to
"""
_CURSOR = "SELECT read_to FROM notice_cursors WHERE partition_id = %s AND namespace = %s AND shard = %s"

# Index: notice_jobs_due.
_AFFECTED = """
SELECT job_id, channel, cause, namespace, partition_id AS home, since, scheduled_at FROM notice_jobs
WHERE look_at <= clock_timestamp() AND partition_id = ANY(%s) ORDER BY look_at LIMIT %s
"""
# A job is looked at again after a tenth of the time since its event, and after a minute at most.
_LOOKED = """
UPDATE notice_jobs n SET look_at = CASE WHEN NOT k.recovered THEN
    %(now)s + greatest(interval '10 seconds', least(interval '1 minute', (%(now)s - n.since) / 10)) END
FROM unnest(%(channels)s::text[], %(causes)s::text[], %(jobs)s::uuid[], %(since)s::timestamptz[],
            %(recovered)s::bool[])
     AS k (channel, cause, job_id, since, recovered)
WHERE n.partition_id = %(home)s AND n.namespace = %(team)s AND n.channel = k.channel AND n.cause = k.cause
  AND n.job_id = k.job_id AND n.since = k.since
"""
_END = """
UPDATE notices n SET ended_at = %(now)s, changed_at = %(now)s, next_at = %(now)s
WHERE n.partition_id = %(home)s AND n.namespace = %(team)s AND n.ended_at IS NULL AND NOT EXISTS (
    SELECT FROM notice_jobs j WHERE j.partition_id = n.partition_id AND j.namespace = n.namespace
      AND j.channel = n.channel AND j.cause = n.cause AND j.look_at IS NOT NULL)
"""

_COLUMNS = (
    "partition_id AS home, namespace, channel, cause, opened, closing, held, ended_at, closed_at, run_at"
)
# Index: notices_due. With the other notices that a quiet period has held back in the same channel.
_DUE = f"""
SELECT {_COLUMNS} FROM notices
WHERE next_at <= clock_timestamp() AND partition_id = ANY(%s) ORDER BY next_at LIMIT 500
"""
_HELD = f"""
SELECT {_COLUMNS} FROM notices
WHERE partition_id = %s AND namespace = %s AND channel = %s AND held AND run_at IS NULL AND closed_at IS NULL
ORDER BY opened_at
"""
_OF_NOTICE = (
    "partition_id = %(home)s AND namespace = %(team)s AND channel = %(channel)s AND cause = %(cause)s"
)
_DELETE = f"""
WITH jobs AS (DELETE FROM notice_jobs WHERE {_OF_NOTICE}) DELETE FROM notices WHERE {_OF_NOTICE}
"""
_WATCH = f"UPDATE notice_jobs SET look_at = clock_timestamp() WHERE {_OF_NOTICE} AND look_at = 'infinity'"
_UPDATE = f"UPDATE notices SET held = %(held)s, run_at = %(run_at)s, next_at = %(next_at)s WHERE {_OF_NOTICE}"
# After a closing message the jobs are forgotten, unless the cause came back while the message was on its way. Nothing
# was sent if all jobs had recovered before the first message.
_SENT = f"""
WITH jobs AS (
    DELETE FROM notice_jobs j USING notices n
    WHERE n.partition_id = %(home)s AND n.namespace = %(team)s AND n.channel = %(channel)s AND n.cause = %(cause)s
      AND n.read_ended AND j.partition_id = n.partition_id AND j.namespace = n.namespace AND j.channel = n.channel
      AND j.cause = n.cause AND j.look_at IS NULL
)
UPDATE notices SET
    opened = read_ended IS NOT TRUE, run_at = NULL, held = false, failed_at = NULL,
    sent_at = CASE WHEN read_ended AND NOT opened THEN sent_at ELSE coalesce(read_at, %(now)s) END,
    key = CASE WHEN read_ended AND ended_at IS NULL THEN md5(key) ELSE key END,
    closed_at = CASE WHEN read_ended AND ended_at IS NOT NULL THEN %(now)s::timestamptz END,
    next_at = CASE WHEN read_ended AND opened THEN %(now)s + %(updates)s
                   WHEN read_ended THEN %(now)s
                   WHEN ended_at IS NOT NULL THEN %(now)s
                   WHEN changed_at > read_at THEN read_at + %(updates)s END
WHERE {_OF_NOTICE}
"""
# The state stays; the next event tries again.
_FAILED = f"""
UPDATE notices SET run_at = NULL, failed_at = %(now)s, next_at = NULL WHERE {_OF_NOTICE}
"""
_PRESENT = f"""
UPDATE notices n SET read_at = clock_timestamp(), read_ended = n.ended_at IS NOT NULL
WHERE n.partition_id = %(home)s AND n.namespace = %(team)s AND n.channel = %(channel)s AND n.run_at = %(at)s
RETURNING n.key, n.cause, n.count, n.opened, n.opened_at, n.ended_at, (
    SELECT count(*) FROM notice_jobs j WHERE j.partition_id = n.partition_id AND j.namespace = n.namespace
      AND j.channel = n.channel AND j.cause = n.cause AND (j.look_at IS NOT NULL OR n.ended_at IS NOT NULL)
) AS jobs, ARRAY (
    SELECT j.name FROM notice_jobs j WHERE j.partition_id = n.partition_id AND j.namespace = n.namespace
      AND j.channel = n.channel AND j.cause = n.cause AND (j.look_at IS NOT NULL OR n.ended_at IS NOT NULL)
    ORDER BY j.since, j.name LIMIT {SHOWN}
) AS names
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class Due:
    """Notice on which the node must act."""

    home: int
    namespace: str
    channel: str
    cause: str
    opened: bool
    closing: bool
    held: bool  # by a quiet period, or because its channel is paused or missing
    ended_at: datetime | None
    closed_at: datetime | None
    run_at: datetime | None  # its message is being delivered

    @property
    def key(self) -> dict[str, Any]:
        """Return the arguments that select the notice."""
        return {"home": self.home, "team": self.namespace, "channel": self.channel, "cause": self.cause}

    @property
    def silent(self) -> bool:
        """Return whether it has ended and needs no message."""
        return self.ended_at is not None and not (self.opened and self.closing)


def cursor(conn: Connection, team: str, shard: UUID) -> datetime | None:
    """Return the time up to which the shard's events were read; None before the first time."""
    row = conn.execute(_CURSOR, (home_of(team), team, shard)).fetchone()
    return row and row[0]


def add(
    conn: Connection, team: str, shard: UUID, read_to: datetime, events: Sequence[Event], now: datetime
) -> None:
    """Store events and the new cursor, in the caller's transaction."""
    if events:
        arguments = {
            "home": home_of(team), "team": team, "now": now, "first": FIRST, "updates": UPDATES,
            "channels": [event.channel for event in events], "causes": [event.cause for event in events],
            "jobs": [event.job_id for event in events], "names": [event.name for event in events],
            "since": [event.since for event in events], "scheduled_times": [event.scheduled_at for event in events],
            "counts": [event.count for event in events], "closing": [event.closing for event in events],
            "lasting": [event.is_lasting for event in events],
        }  # fmt: skip
        conn.execute(_ADD, arguments)
    conn.execute(_PUT_CURSOR, (home_of(team), team, shard, read_to))


def affected(conn: Connection, homes: Sequence[int]) -> list[Affected]:
    """Return jobs that may have recovered."""
    rows = named_rows(conn, _AFFECTED, (list(homes), LOOKS))
    return [Affected(partition=partition_of(row.job_id), **row._asdict()) for row in rows]


def looked(
    conn: Connection, team: str, jobs: Sequence[Affected], recovered: Sequence[Affected], now: datetime
) -> None:
    """Store which jobs have recovered, and end the notices without any other job."""
    done = set(recovered)
    arguments = {
        "home": home_of(team), "team": team, "now": now,
        "channels": [job.channel for job in jobs], "causes": [job.cause for job in jobs],
        "jobs": [job.job_id for job in jobs], "since": [job.since for job in jobs],
        "recovered": [job in done for job in jobs],
    }  # fmt: skip
    conn.execute(_LOOKED, arguments)
    if recovered:
        conn.execute(_END, arguments)


def due(conn: Connection, homes: Sequence[int]) -> list[Due]:
    """Return the notices on which to act now."""
    return [Due(**row._asdict()) for row in named_rows(conn, _DUE, (list(homes),))]


def held(conn: Connection, notice: Due) -> list[Due]:
    """Return all notices that wait for the end of the channel's quiet period."""
    rows = named_rows(conn, _HELD, (notice.home, notice.namespace, notice.channel))
    return [Due(**row._asdict()) for row in rows]


def put(
    conn: Connection, notice: Due, *, held: bool, next_at: datetime, run_at: datetime | None = None
) -> None:
    """Store when to act again, and the run that delivers the message."""
    conn.execute(_UPDATE, {**notice.key, "held": held, "next_at": next_at, "run_at": run_at})


def forget(conn: Connection, notice: Due) -> None:
    """Delete a notice."""
    conn.execute(_DELETE, notice.key)


def settle(conn: Connection, notice: Due, now: datetime, *, delivered: bool) -> None:
    """Store the outcome of a delivery."""
    conn.execute(_SENT if delivered else _FAILED, {**notice.key, "now": now, "updates": UPDATES})
    conn.execute(_WATCH, notice.key)


def present(conn: Connection, team: str, channel: str, at: datetime) -> list[Notice]:
    """Return the notices that a run of the channel delivers, as they are now; none if it was started manually."""
    rows = named_rows(conn, _PRESENT, {"home": home_of(team), "team": team, "channel": channel, "at": at})
    notices = [Notice(**row._asdict() | {"names": tuple(row.names)}) for row in rows]
    return sorted(notices, key=lambda notice: notice.opened_at)
