"""Division of the delayed tasks among nodes whose apps have different brokers.

With one broker, the node that holds partition 0 handles all delayed tasks, or the oldest live beat if that node knows
no broker. With several, the beats decide: the tasks of a team go to the broker of its newest beat, and the oldest
live beat with a broker leads for that broker.
"""

from __future__ import annotations

from collections.abc import Sequence
from datetime import timedelta
from math import inf
from typing import Any
from uuid import uuid4

from tocsin.clock import monotonic
from tocsin.config import topology
from tocsin.config.queues import is_amqp
from tocsin.config.settings import Settings
from tocsin.store.shards.connections import Connection

_READ_INTERVAL = 1.0  # seconds
# A new beat waits until the others know its team, so that they do not send the tasks that it stores.
_NOTICE = timedelta(seconds=3)
# The table has a row for each beat.
_BEATS = """
SELECT beat_id, namespace, broker, expires_at > clock_timestamp() AND started_at < clock_timestamp() - %s AS may_lead
FROM celery_beats WHERE broker IS NOT NULL ORDER BY started_at, beat_id
"""
# Index: partitions_pkey.
_HOLDER_WITHOUT_PARKING = """
SELECT FROM partitions
WHERE partition_id = 0 AND owner_report @> jsonb_build_object('node', owner, 'has_parking', false)
"""


class BrokerRole:
    """Share of this node. One thread calls `refresh`, and any thread reads."""

    def __init__(
        self, settings: Settings, app_broker: Settings | None = None, *, has_remote_control: bool = True
    ) -> None:
        if settings.delayed_broker_url:
            app_broker = settings.with_broker(settings.delayed_broker_url)
        self.settings = settings = app_broker or settings  # with the broker of the delayed tasks
        self.broker = topology.broker_id(settings.broker_urls, settings.broker_options)
        url = settings.broker_urls[0]
        # The hook parks no task in other brokers.
        self.has_parking = is_amqp(url) or url.startswith(topology.REDIS)
        self.has_remote_control = has_remote_control  # a managed Redis may refuse its subscriptions
        self.beat_id = uuid4()  # under which a beat with this node registers
        self.other_teams: Sequence[str] = ()  # whose tasks belong to another broker
        self.leads: bool | None = None  # None: partition 0 decides
        self._read_at = -inf

    @property
    def is_due(self) -> bool:
        """Whether the beats should be read again."""
        return monotonic() >= self._read_at + _READ_INTERVAL

    def refresh(self, conn: Connection) -> None:
        """Read the beats from the first shard. Raises psycopg.Error."""
        self._read_at = monotonic()
        beats: list[Any] = conn.execute(_BEATS, (_NOTICE,)).fetchall()
        brokers = {team: broker for _, team, broker, _ in beats}
        leader = next(
            (beat for beat, _, broker, may_lead in beats if may_lead and broker == self.broker), None
        )
        if len(set(brokers.values())) < 2:
            self.other_teams = ()
            beats_decide = leader is not None and conn.execute(_HOLDER_WITHOUT_PARKING).rowcount > 0
        else:
            self.other_teams = [team for team, broker in brokers.items() if broker != self.broker]
            beats_decide = self.broker in brokers.values()
        self.leads = leader == self.beat_id if beats_decide else None
