"""The beats of an app, so that its schedule returns to that of the live ones after an aborted deployment.

Each beat registers and then writes its entries, so the newest one decides. When it has ended, the newest live beat
finds its row, writes its own entries again, and deletes the row. A beat whose row was deleted while it was stalled
also writes its entries again.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import dataclass
from datetime import datetime, timedelta
from math import inf
from typing import Any
from uuid import UUID, uuid4

from sqlalchemy import Connection, Row, text

from beatshard.delayed.roles import BrokerRole
from tocsin.clock import monotonic
from tocsin.config.shard_map import Shard
from tocsin.store.shards import transactions

INTERVAL = 5.0  # seconds between two renewals
LEASE = timedelta(seconds=20)
# Index: celery_beats_pkey. The table has a row for each beat.
_RENEW = text("""
INSERT INTO celery_beats (beat_id, namespace, app, started_at, expires_at, written, broker)
VALUES (:id, :namespace, :app, coalesce(:started_at, clock_timestamp()), clock_timestamp() + :lease,
        CAST(:written AS jsonb), :broker)
ON CONFLICT (beat_id) DO UPDATE SET expires_at = excluded.expires_at, written = excluded.written
RETURNING started_at, xmax = 0 AS is_new
""")
_OTHERS = text("""
SELECT beat_id, started_at, written, expires_at > clock_timestamp() AS is_live FROM celery_beats
WHERE namespace = :namespace AND app = :app AND beat_id <> :id ORDER BY started_at
""")
# Celery stops beat in a signal handler, which may have interrupted the transaction of a renewal.
_LEAVE = text("""
UPDATE celery_beats SET expires_at = clock_timestamp()
WHERE beat_id = (SELECT beat_id FROM celery_beats WHERE beat_id = :id FOR UPDATE SKIP LOCKED)
""")
_DELETE = text("DELETE FROM celery_beats WHERE beat_id = ANY(:ids) AND expires_at <= clock_timestamp()")


@dataclass(frozen=True, slots=True)
class Takeover:
    """Newer beats that have ended, and the entries that they have written; see `Roster.written`."""

    beat_ids: list[UUID]
    written: Mapping[str, bool]


class Roster:
    """Registration of one beat. Its methods raise ShardUnavailableError and SQLAlchemyError."""

    def __init__(self, shard: Shard, namespace: str, app: str, role: BrokerRole | None = None) -> None:
        self._shard = shard
        self._broker = role and role.broker
        self._identity = {"id": role.beat_id if role else uuid4(), "namespace": namespace, "app": app}
        self.started_at: datetime | None = None
        self.written: dict[
            str, bool
        ] = {}  # rows of django-celery-beat by name; True if this beat has created it
        self._renewed_at = -inf
        self._was_deleted = False

    @property
    def is_due(self) -> bool:
        """Whether the registration should be renewed now."""
        return monotonic() >= self._renewed_at + INTERVAL

    def renew(self) -> None:
        """Store the registration."""
        values = {
            **self._identity,
            "started_at": self.started_at,
            "lease": LEASE,
            "broker": self._broker,
            "written": json.dumps(self.written),
        }
        row = transactions.run(self._shard, lambda conn: conn.execute(_RENEW, values).one())
        self._was_deleted |= row.is_new and self.started_at is not None
        self.started_at, self._renewed_at = row.started_at, monotonic()

    def leave(self) -> None:
        """End the registration."""
        transactions.run(self._shard, lambda conn: conn.execute(_LEAVE, self._identity))

    def check(self) -> Takeover | None:
        """Renew the registration, and return a takeover if this beat must write its entries again."""
        had_outage = monotonic() - self._renewed_at > 2 * INTERVAL
        self.renew()
        if had_outage:  # the others get an interval to renew theirs
            return None
        beats = transactions.run(self._shard, self._other_beats)
        newer = [row for row in beats if row.started_at > self.started_at]
        if any(row.is_live for row in newer) or not (newer or self._was_deleted):
            return None
        written = dict.fromkeys(self.written if self._was_deleted else (), False)
        for row in reversed(newer):
            written |= row.written
        return Takeover([row.beat_id for row in newer], written)

    def complete(self, takeover: Takeover) -> None:
        """Record that this beat has written its entries."""
        transactions.run(self._shard, lambda conn: conn.execute(_DELETE, {"ids": takeover.beat_ids}))
        self._was_deleted = False

    def _other_beats(self, conn: Connection) -> list[Row[Any]]:
        """Return the other beats, and delete those that are older than all live ones."""
        rows = list(conn.execute(_OTHERS, self._identity))
        oldest = min([row.started_at for row in rows if row.is_live] + [self.started_at])
        if obsolete := [row.beat_id for row in rows if row.started_at < oldest]:
            conn.execute(_DELETE, {"ids": obsolete})
        return rows
