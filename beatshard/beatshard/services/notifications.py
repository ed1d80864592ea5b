"""Turn events of jobs into messages: read events, find out when they are over, and start the runs of channels.

The node that owns the home partition of a team writes its notices (`tocsin.store.notifications`), with the
partition's epoch in every transaction. Events and channels are read in the shards of their jobs. Each step is
repeatable: the name of a batch of events is stored with them, and the run of a message is named in the notice before
it is started.
"""

from __future__ import annotations

import logging
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from datetime import datetime, timedelta

from psycopg import Connection

from beatshard.firing.shard_loop import ShardLoop
from beatshard.services.periodic_service import KEY_LOOKUPS, PeriodicService
from tocsin.config.settings import Settings
from tocsin.errors import ShardUnavailableError
from tocsin.ids import partition_of_name
from tocsin.runtime import crash_points
from tocsin.store import earlier_releases
from tocsin.store.concurrency.permits import home_of
from tocsin.store.notifications import channels, events, records, recoveries
from tocsin.store.notifications.channels import Channel, Delivery
from tocsin.store.notifications.events import AffectedJob
from tocsin.store.notifications.records import FIRST, UPDATES, Due
from tocsin.store.shards import Shard
from tocsin.store.shards.connections import transaction
from tocsin.store.triggers.partitions import check_epochs

log = logging.getLogger(__name__)
_HELD_INTERVAL = timedelta(seconds=30)  # until the next look at a channel that takes no messages now
_POLL_INTERVAL = timedelta(seconds=2)  # until the next look at a message that is being delivered
_RESEND_AFTER = timedelta(hours=1)  # a message that has failed permanently


class Notifier(PeriodicService):
    """Notifications of the teams whose home partition this node owns."""

    def __init__(self, loops: Sequence[ShardLoop], settings: Settings) -> None:
        super().__init__("notifications", KEY_LOOKUPS)
        self._loops = loops
        self._shards = settings.shards

    def run_round(self) -> None:
        """Read new events, look which are over, and start the messages that are due."""
        reachable = [loop for loop in self._loops if not loop.down]
        for loop in reachable:
            self.attempt(f"events in shard {loop.shard.name}", self._collect_all, loop.shard)
        for loop in reachable:
            self.attempt(f"notices in shard {loop.shard.name}", self._advance_all, loop)

    def _log_wait(self, item: str, reason: str) -> None:
        log.warning("notices_wait item=%s error=%s", item, reason)

    def _connection(self, shard: Shard) -> Connection:
        """Return the connection to a shard, without waiting for one that is known to be unreachable."""
        if any(loop.down for loop in self._loops if loop.shard == shard):
            raise ShardUnavailableError(f"shard {shard.name} cannot be reached")
        return self._connections.to(shard)

    @contextmanager
    def _home(self, partition: int) -> Iterator[tuple[Connection, datetime] | None]:
        """Open a transaction in a home partition and yield its time; None if this node does not own it any more."""
        conn = self._connection(self._shards.shard_of(partition))
        epoch = max(loop.epochs.get(partition, -1) for loop in self._loops)
        with transaction(conn):
            _, now = check_epochs(conn, {partition: epoch})
            yield (conn, now) if now else None

    def _collect_all(self, shard: Shard) -> None:
        for team in events.teams(self._connection(shard)):
            if any(loop.owns(home_of(team)) and not loop.down for loop in self._loops):
                self.attempt(f"events of team {team} in shard {shard.name}", self._collect, team, shard)

    def _collect(self, team: str, shard: Shard) -> None:
        """Move the unread events of a team in one shard into its notices."""
        conn = self._connection(shard)
        home = home_of(team)
        identity = events.shard_identity(conn)
        home_conn = self._connection(self._shards.shard_of(home))
        earlier_releases.delete_read_events(conn, identity, team, home_conn=home_conn, home=home)
        if (batch := events.next_batch(conn, team)) is None:
            return
        new_events = events.of_batch(conn, team, batch)
        with self._home(home) as place:
            if place is None:
                return
            records.add(place[0], team, identity, batch, new_events, place[1])
        crash_points.point("events-stored")
        events.delete_batch(conn, team, batch)

    def _advance_all(self, loop: ShardLoop) -> None:
        homes = list(loop.epochs)
        groups: dict[tuple[str, Shard], list[AffectedJob]] = defaultdict(list)
        for job in records.affected(self._connection(loop.shard), homes):
            groups[job.namespace, self._shards.shard_of(job.partition)].append(job)
        for (team, shard), jobs in groups.items():
            self.attempt(f"jobs of team {team} in shard {shard.name}", self._look, team, shard, jobs)
        started = sum(
            self.attempt(f"channel {due.channel[:128]} of team {due.namespace}", self._advance, due) or 0
            for due in records.due(self._connection(loop.shard), homes)
        )
        if started:
            log.info("notices_sent count=%d", started)

    def _look(self, team: str, shard: Shard, jobs: Sequence[AffectedJob]) -> None:
        """Store which jobs are no longer affected, and when to look at the others again."""
        reasons: dict[AffectedJob, str] = {}
        try:
            reasons = recoveries.close_reasons(self._connection(shard), jobs)
        finally:  # also after a failure, or these jobs would stay ahead of all others
            with self._home(home_of(team)) as place:
                if place:
                    records.looked(place[0], team, jobs, reasons, place[1])

    def _advance(self, due: Due) -> int:
        """Take the next step for one notice; return the number of messages that were started."""
        conn = self._connection(self._shards.shard_of(partition_of_name(due.namespace, due.channel)))
        channel = channels.get(conn, due.namespace, due.channel)
        delivery = channels.delivery(conn, channel, due.run_at) if channel and due.run_at else None
        with self._home(due.home) as place:
            if place is None or not records.is_unchanged(place[0], due):
                return 0
            home, now = place
            if channel and due.run_at:
                start = _follow_delivery(home, due, delivery, now)
            else:
                start = _plan_message(home, due, channel, now)
        if start is None or channel is None:
            return 0
        crash_points.point("before-notice")
        channels.start_run(conn, channel, start)
        return 1


def _follow_delivery(home: Connection, due: Due, delivery: Delivery | None, now: datetime) -> datetime | None:
    """Store the state of the notice's run; return its time if a node has died before it started the run."""
    if delivery is None or delivery.finished_at is None:
        records.postpone(home, due, now + _POLL_INTERVAL, run_at=due.run_at)
        return None if delivery else due.run_at
    if delivery.status == "succeeded":
        records.delivered(home, due, now)
        return None
    has_news = due.changed_at > delivery.finished_at
    if delivery.is_channel_fixed or now >= delivery.finished_at + (UPDATES if has_news else _RESEND_AFTER):
        records.undelivered(home, due, now, next_at=now, run_at=None)
    else:  # the run keeps its notice, so that a redrive delivers it
        records.undelivered(home, due, now, next_at=now + FIRST, run_at=due.run_at)
    return None


def _plan_message(home: Connection, due: Due, channel: Channel | None, now: datetime) -> datetime | None:
    """Name the run of the notice's next message and return its time, if one is due."""
    not_before = due.sent_at + UPDATES if due.sent_at else now
    if due.ended_at and not due.needs_close:
        records.retire(home, due, now, keep_until=not_before)
    elif not due.ended_at and now < not_before:
        records.postpone(home, due, not_before)
    elif channel is None or not channel.takes_messages(now):
        records.postpone(home, due, now + _HELD_INTERVAL, held=True)
    else:
        records.assign(home, due, now, now + _POLL_INTERVAL, with_held=due.held and not channel.is_webhook)
        return now
    return None
