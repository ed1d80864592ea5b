"""Notices in the home partition of their team, like permits. Only the node that owns it writes them.

A notice is one cause in one channel. Its life: events create it, and `next_at` says when to act on it. A message is
a run of the channel, named by `run_at`, which is stored before the run is started. The worker reads the present
state at each attempt (`present`), so a message that is retried for hours reports what is true when it arrives. When
no job is affected any more the notice has ended. Its row stays until ten minutes after its last message, so that a
cause that comes and goes opens no more often than that.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass
from datetime import datetime, timedelta
from typing import Any
from uuid import UUID

from psycopg import Connection

from tocsin.ids import partition_of
from tocsin.model.notice_message import LOST_TIMES, MAX_NAMES, Notice
from tocsin.store.concurrency.permits import home_of
from tocsin.store.notifications.events import AffectedJob, Event
from tocsin.store.shards.arrays import array
from tocsin.store.shards.connections import named_rows

FIRST = timedelta(seconds=10)  # from the first event to its message
UPDATES = timedelta(minutes=10)  # minimum time between two messages about a cause
LOOKS = 2000  # jobs looked at in one round
MAX_MERGED = 20  # notices in one message

# The details are those of the latest scheduled time; a breach does not replace those of another kind of event.
_IS_LATER = (
    "j.look_at IS NULL OR j.kind IS NULL"
    " OR (excluded.kind <> 'breach', coalesce(excluded.stands_for, excluded.scheduled_at))"
    " >= (j.kind <> 'breach', coalesce(j.stands_for, j.scheduled_at))"
)
_DETAILS = ", ".join(
    f"{name} = CASE WHEN {_IS_LATER} THEN excluded.{name} ELSE j.{name} END"
    for name in ("scheduled_at", "stands_for", "kind", "error")
)
# Index: notices_pkey, notice_jobs_pkey. The key changes when the cause comes back after its closing message. A job
# with a lasting event is not looked at until a message has been sent: its `look_at` is infinite. No `close` follows
# an output, so each one needs a further message.
_ADD = f"""
WITH events AS MATERIALIZED (
    SELECT * FROM json_to_recordset(%(events)s) AS e (
        channel text, cause text, job_id uuid, name text, since timestamptz, scheduled_at timestamptz,
        stands_for timestamptz, kind text, error text, events int8, late_starts int8, late_successes int8,
        closing bool, is_lasting bool)
), added AS (
    INSERT INTO notice_jobs AS j (partition_id, namespace, channel, cause, job_id, name, since, scheduled_at,
                                  stands_for, kind, error, events, late_starts, late_successes, look_at)
    SELECT %(home)s, %(team)s, channel, cause, job_id, name, since, scheduled_at, stands_for, kind, error, events,
           late_starts, late_successes, CASE WHEN kind = 'output' OR is_lasting AND NOT EXISTS (
               SELECT FROM notices n WHERE n.partition_id = %(home)s AND n.namespace = %(team)s
                 AND n.channel = e.channel AND n.cause = e.cause AND n.opened AND n.ended_at IS NULL
           ) THEN 'infinity' ELSE %(now)s + %(first)s / 2 END
    FROM events e
    ON CONFLICT (partition_id, namespace, channel, cause, job_id) DO UPDATE
    SET {_DETAILS}, since = greatest(j.since, excluded.since), close_reason = NULL,
        events = coalesce(j.events, 0) + excluded.events,
        late_starts = coalesce(j.late_starts, 0) + excluded.late_starts,
        late_successes = coalesce(j.late_successes, 0) + excluded.late_successes,
        look_at = CASE WHEN j.look_at = 'infinity' THEN 'infinity' ELSE excluded.look_at END
)
INSERT INTO notices AS n (partition_id, namespace, channel, cause, key, count, closing, opened_at, changed_at,
                          next_at)
SELECT %(home)s, %(team)s, channel, cause, md5(concat_ws('/', %(team)s::text, channel, cause, %(now)s::text)),
       sum(greatest(events, late_starts, late_successes)), bool_or(closing), %(now)s, %(now)s, %(now)s + %(first)s
FROM events GROUP BY channel, cause
ON CONFLICT (partition_id, namespace, channel, cause) DO UPDATE
SET changed_at = excluded.changed_at, ended_at = NULL, closed_at = NULL,
    closing = n.closing AND n.closed_at IS NULL OR excluded.closing,
    key = CASE WHEN n.closed_at IS NULL THEN n.key ELSE excluded.key END,
    opened_at = CASE WHEN n.closed_at IS NULL THEN n.opened_at ELSE excluded.opened_at END,
    count = CASE WHEN n.closed_at IS NULL THEN n.count ELSE 0 END + excluded.count,
    next_at = least(n.next_at, greatest(excluded.next_at, n.sent_at + %(updates)s))
"""
_PUT_CURSOR = """
INSERT INTO notice_cursors (partition_id, namespace, shard, read_to, batch)
VALUES (%(home)s, %(team)s, %(shard)s, %(batch)s, %(batch)s)
ON CONFLICT (partition_id, namespace, shard) DO UPDATE SET read_to = excluded.read_to, batch = excluded.batch
"""
# Of any shard, since a move takes the marked events along.
_HAS_BATCH = "SELECT FROM notice_cursors WHERE partition_id = %s AND namespace = %s AND batch = %s"

# Index: notice_jobs_due. The previous release stores no kind.
_AFFECTED = """
SELECT job_id, channel, cause, namespace, since, scheduled_at,
       CASE WHEN cause = 'paused' THEN 'pause' ELSE coalesce(kind, '') END AS kind
FROM notice_jobs WHERE look_at <= (SELECT clock_timestamp()) AND (partition_id = ANY(%s)) IS TRUE
ORDER BY look_at LIMIT %s
"""
# Index: notice_jobs_pkey. A job is looked at again after a tenth of the time since its event, and after a minute at
# most.
_LOOKED = """
UPDATE notice_jobs n SET close_reason = k.reason, look_at = CASE WHEN k.reason IS NULL THEN
    %(now)s + greatest(interval '10 seconds', least(interval '1 minute', (%(now)s - n.since) / 10)) END
FROM unnest(%(channels)s::text[], %(causes)s::text[], %(jobs)s::uuid[], %(since)s::timestamptz[], %(reasons)s::text[])
     AS k (channel, cause, job_id, since, reason)
CROSS JOIN LATERAL (
    SELECT ctid FROM notice_jobs WHERE partition_id = %(home)s AND namespace = %(team)s AND channel = k.channel
      AND cause = k.cause AND job_id = k.job_id AND since = k.since FOR NO KEY UPDATE
) locked
WHERE n.ctid = locked.ctid
"""
_END = """
UPDATE notices n SET ended_at = %(now)s, changed_at = %(now)s, next_at = %(now)s
WHERE n.partition_id = %(home)s AND n.namespace = %(team)s AND n.ended_at IS NULL AND NOT EXISTS (
    SELECT FROM notice_jobs j WHERE j.partition_id = n.partition_id AND j.namespace = n.namespace
      AND j.channel = n.channel AND j.cause = n.cause AND j.look_at IS NOT NULL)
"""

_NEEDS_CLOSE = "closing AND (opened OR attempted)"
# Index: notices_due. Teams take turns.
_DUE = f"""
SELECT partition_id AS home, namespace, channel, cause, held, {_NEEDS_CLOSE} AS needs_close, changed_at, ended_at,
       sent_at, run_at
FROM notices WHERE next_at <= (SELECT clock_timestamp()) AND (partition_id = ANY(%s)) IS TRUE
ORDER BY row_number() OVER (PARTITION BY namespace ORDER BY next_at), next_at LIMIT 500
"""
_OF_CHANNEL = "partition_id = %(home)s AND namespace = %(team)s AND channel = %(channel)s"
_OF_NOTICE = f"{_OF_CHANNEL} AND cause = %(cause)s"
_POSTPONE = (
    f"UPDATE notices SET held = %(held)s, next_at = %(next_at)s, run_at = %(run_at)s WHERE {_OF_NOTICE}"
)
_ASSIGN = f"""
UPDATE notices SET run_at = %(run_at)s, next_at = %(next_at)s, deferred = NULL
WHERE {_OF_CHANNEL} AND cause IN (
    SELECT cause FROM notices WHERE {_OF_CHANNEL} AND (
        cause = %(cause)s OR %(with_held)s AND held AND run_at IS NULL AND (ended_at IS NULL OR {_NEEDS_CLOSE})
    ) ORDER BY cause <> %(cause)s, opened_at LIMIT {MAX_MERGED})
"""
_RETIRE = f"""
WITH jobs AS (DELETE FROM notice_jobs WHERE {_OF_NOTICE})
UPDATE notices SET opened = false, attempted = false, held = false, failed_at = NULL, run_at = NULL,
                   closed_at = %(now)s, next_at = %(keep_until)s
WHERE {_OF_NOTICE}
"""
_WATCH = f"""
UPDATE notice_jobs SET look_at = %(now)s WHERE {_OF_NOTICE} AND look_at = 'infinity'
  AND (kind IS DISTINCT FROM 'output' OR NOT EXISTS (SELECT FROM notices WHERE {_OF_NOTICE} AND changed_at > read_at))
"""
# After `open` or `update`.
_REPORTED = f"""
UPDATE notices SET opened = true, run_at = NULL, held = false, failed_at = NULL, sent_at = coalesce(read_at, %(now)s),
    next_at = CASE WHEN ended_at IS NOT NULL THEN %(now)s WHEN changed_at > read_at THEN read_at + %(updates)s END
WHERE {_OF_NOTICE} AND read_ended IS NOT TRUE
"""
# After `close`, or a run that had nothing to send. A cause that came back meanwhile is a new notice.
_CLOSED = f"""
WITH jobs AS (DELETE FROM notice_jobs WHERE {_OF_NOTICE} AND look_at IS NULL)
UPDATE notices SET opened = false, attempted = false, run_at = NULL, held = false, failed_at = NULL, key = md5(key),
    sent_at = CASE WHEN {_NEEDS_CLOSE} THEN read_at ELSE sent_at END, opened_at = changed_at,
    closed_at = CASE WHEN ended_at IS NOT NULL THEN %(now)s::timestamptz END, next_at = %(now)s
WHERE {_OF_NOTICE}
"""
_UNDELIVERED = (
    f"UPDATE notices SET failed_at = %(now)s, next_at = %(next_at)s, run_at = %(run_at)s WHERE {_OF_NOTICE}"
)

_OF_RUN = f"{_OF_CHANNEL} AND run_at = %(at)s"
# Whether the recipients that have the message need no newer one yet.
_ONLY_DEFERRED = """deferred IS NOT NULL AND read_ended = (ended_at IS NOT NULL)
    AND (changed_at <= read_at OR read_at > clock_timestamp() - %(updates)s)"""
_JOBS = """
SELECT * FROM notice_jobs j WHERE j.partition_id = n.partition_id AND j.namespace = n.namespace
  AND j.channel = n.channel AND j.cause = n.cause"""
# A later success does not undo a time that was missed or late, so such a job stays in the messages.
_IS_SHOWN = f"(j.look_at IS NOT NULL OR n.ended_at IS NOT NULL OR j.kind IN {(*LOST_TIMES, 'breach')})"
_SHOWN_JOBS = f"{_JOBS} AND {_IS_SHOWN} ORDER BY j.since DESC, j.name"
# Index: notices_pkey, notice_jobs_pkey. Cost: the jobs of the notices.
_PRESENT = f"""
WITH n AS (
    UPDATE notices SET read_ended = ended_at IS NOT NULL, attempted = attempted OR ended_at IS NULL,
        read_at = CASE WHEN {_ONLY_DEFERRED} THEN read_at ELSE clock_timestamp() END,
        deferred = CASE WHEN {_ONLY_DEFERRED} THEN deferred END
    WHERE {_OF_RUN} RETURNING *
)
SELECT n.key, n.cause, n.opened_at, n.deferred, latest.job_id, latest.scheduled_at, latest.stands_for, latest.kind,
       latest.error, totals.*,
       CASE WHEN n.ended_at IS NULL THEN CASE WHEN opened THEN 'update' ELSE 'open' END
            WHEN {_NEEDS_CLOSE} THEN 'close' ELSE '' END AS action,
       ARRAY (SELECT name FROM ({_SHOWN_JOBS} LIMIT {MAX_NAMES}) shown) AS names,
       (SELECT coalesce(jsonb_object_agg(close_reason, jobs), '{{}}') FROM (
            SELECT close_reason, count(*) AS jobs FROM ({_JOBS}) j
            WHERE n.ended_at IS NOT NULL AND close_reason IS NOT NULL GROUP BY close_reason) reasons) AS close_reasons
FROM n, LATERAL ({_SHOWN_JOBS} LIMIT 1) latest, LATERAL (
    SELECT CASE WHEN bool_or(kind IS NULL) THEN n.count
                ELSE sum(greatest(events, late_starts, late_successes))::int8 END AS count,
           count(*) FILTER (WHERE {_IS_SHOWN}) AS jobs,
           coalesce(bool_or(late_starts + late_successes > 0 AND look_at IS NOT NULL), false) AS is_breach
    FROM ({_JOBS}) j
) totals
ORDER BY n.opened_at, n.cause
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class Due:
    """Notice on which the node must act."""

    home: int
    namespace: str
    channel: str
    cause: str
    held: bool  # by a quiet period, or because its channel is paused or missing
    needs_close: bool  # its end is reported
    changed_at: datetime
    ended_at: datetime | None
    sent_at: datetime | None
    run_at: datetime | None  # its message is being delivered, or has failed

    @property
    def key(self) -> dict[str, Any]:
        """Return the arguments that select the notice."""
        return {"home": self.home, "team": self.namespace, "channel": self.channel, "cause": self.cause}


def add(
    conn: Connection, team: str, shard: UUID, batch: datetime, events: Sequence[Event], now: datetime
) -> None:
    """Store a batch of events in the caller's transaction, unless it is stored already."""
    if conn.execute(_HAS_BATCH, (home_of(team), team, batch)).rowcount:
        return
    arguments = {"home": home_of(team), "team": team, "now": now, "first": FIRST, "updates": UPDATES}
    if events:
        rows = json.dumps([asdict(event) for event in events], default=str)
        conn.execute(_ADD, arguments | {"events": rows})
    conn.execute(_PUT_CURSOR, arguments | {"shard": shard, "batch": batch})


def affected(conn: Connection, homes: Sequence[int]) -> list[AffectedJob]:
    """Return the jobs to look at now."""
    rows = named_rows(conn, _AFFECTED, (array(homes), LOOKS))
    return [AffectedJob(partition=partition_of(row.job_id), **row._asdict()) for row in rows]


def looked(
    conn: Connection,
    team: str,
    jobs: Sequence[AffectedJob],
    reasons: Mapping[AffectedJob, str],
    now: datetime,
) -> None:
    """Store which jobs are no longer affected and why, and end the notices without any other job."""
    arguments = {
        "home": home_of(team),
        "team": team,
        "now": now,
        "channels": [job.channel for job in jobs],
        "causes": [job.cause for job in jobs],
        "jobs": [job.job_id for job in jobs],
        "since": [job.since for job in jobs],
        "reasons": [reasons.get(job) for job in jobs],
    }
    conn.execute(_LOOKED, arguments)
    if reasons:
        conn.execute(_END, arguments)


def due(conn: Connection, homes: Sequence[int]) -> list[Due]:
    """Return the notices on which to act now."""
    return [Due(**row._asdict()) for row in named_rows(conn, _DUE, (array(homes),))]


def is_unchanged(conn: Connection, notice: Due) -> bool:
    """Return whether the notice still has the same run: the message of another notice may have included it."""
    row = conn.execute(f"SELECT run_at FROM notices WHERE {_OF_NOTICE}", notice.key).fetchone()
    return row == (notice.run_at,)


def postpone(
    conn: Connection, notice: Due, next_at: datetime, *, held: bool = False, run_at: datetime | None = None
) -> None:
    """Store when to act again."""
    conn.execute(_POSTPONE, notice.key | {"held": held, "next_at": next_at, "run_at": run_at})


def assign(conn: Connection, notice: Due, run_at: datetime, next_at: datetime, *, with_held: bool) -> None:
    """Name the run that delivers the notice, and with `with_held` others that the channel has held back."""
    conn.execute(_ASSIGN, notice.key | {"run_at": run_at, "next_at": next_at, "with_held": with_held})


def retire(conn: Connection, notice: Due, now: datetime, *, keep_until: datetime) -> None:
    """Delete a notice that has ended; until `keep_until`, keep the time of its last message."""
    conn.execute(_RETIRE, notice.key | {"now": now, "keep_until": keep_until})
    if keep_until <= now:
        conn.execute(f"DELETE FROM notices WHERE {_OF_NOTICE}", notice.key)


def delivered(conn: Connection, notice: Due, now: datetime) -> None:
    """Store that the notice's run has succeeded."""
    arguments = notice.key | {"now": now, "updates": UPDATES}
    conn.execute(_WATCH if conn.execute(_REPORTED, arguments).rowcount else _CLOSED, arguments)


def undelivered(
    conn: Connection, notice: Due, now: datetime, *, next_at: datetime, run_at: datetime | None
) -> None:
    """Store that the notice's run has failed permanently."""
    arguments = notice.key | {"now": now, "next_at": next_at, "run_at": run_at}
    conn.execute(_UNDELIVERED, arguments)
    conn.execute(_WATCH, arguments)


def present(conn: Connection, team: str, channel: str, at: datetime) -> list[Notice]:
    """Return the notices that a run of the channel delivers, as they are now."""
    arguments = {"home": home_of(team), "team": team, "channel": channel, "at": at, "updates": UPDATES}
    return [Notice(**row._asdict()) for row in named_rows(conn, _PRESENT, arguments)]


def defer(conn: Connection, team: str, channel: str, at: datetime, addresses: Sequence[str]) -> None:
    """Store the e-mail addresses that the next attempt of a channel's run must reach."""
    arguments = {"home": home_of(team), "team": team, "channel": channel, "at": at, "to": list(addresses)}
    conn.execute(f"UPDATE notices SET deferred = %(to)s WHERE {_OF_RUN}", arguments)
