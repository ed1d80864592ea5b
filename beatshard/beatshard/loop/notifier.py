"""Turn events of jobs into messages: read events, find recoveries, and start the runs of channels.

The node that owns the home partition of a team writes its notices
(`tocsin.store.notices`), with the partition's epoch in every transaction. Events, recoveries and channels are read
in the shards of their jobs. Each step is repeatable: the cursor is stored together with the events before it, and
the run of a message is named in the notice before it is started.
"""

from __future__ import annotations

import logging
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from typing import Any

import psycopg

from beatshard.loop.periodic_service import KEY_LOOKUPS, PeriodicService, by_turns
from beatshard.loop.shard_loop import ShardLoop
from tocsin import crash_points
from tocsin.config.settings import Settings
from tocsin.ids import partition_of_name
from tocsin.model.notice import Quiet
from tocsin.store.concurrency.permits import home_of
from tocsin.store.notices import events, records
from tocsin.store.notices.events import Affected, Channel
from tocsin.store.notices.records import Due
from tocsin.store.shards import Shard
from tocsin.store.triggers.partitions import fenced

log = logging.getLogger(__name__)
_LATER = timedelta(seconds=30)  # until the next look at a channel that takes no messages now
_POLL = timedelta(seconds=2)  # until the next look at a message that is being delivered
_CURSOR_AGE = timedelta(minutes=1)  # after which the cursor is stored although there were no events


@dataclass(slots=True)
class _Fence:
    """Result of the epoch check of a transaction."""

    fenced: list[int] = field(default_factory=list)
    fired_at: datetime | None = None


class Notifier(PeriodicService):
    """Notifications of the teams whose home partition this node owns."""

    def __init__(self, loops: Sequence[ShardLoop], settings: Settings) -> None:
        super().__init__("notifications", KEY_LOOKUPS)
        self._loops, self._settings, self._connection = loops, settings, self._connections.to

    def run_round(self) -> None:
        """Read new events, look for recoveries, and start the messages that are due."""
        reachable = [loop for loop in self._loops if not loop.down]
        for loop in reachable:
            self.attempt(f"events in shard {loop.shard.name}", self._collect_all, loop.shard)
        for loop in reachable:
            self.attempt(f"notices in shard {loop.shard.name}", self._act_all, loop)

    def _log_wait(self, item: str, reason: str) -> None:
        log.warning("notices_wait item=%s error=%s", item, reason)

    def _collect_all(self, shard: Shard) -> None:
        for team in events.teams(self._connection(shard)):
            if self._epoch(home_of(team)) is not None:
                self.attempt(f"events of team {team} in shard {shard.name}", self._collect, team, shard)

    def _act_all(self, loop: ShardLoop) -> None:
        homes, started = list(loop.epochs), 0
        groups: dict[tuple[str, Shard], list[Affected]] = defaultdict(list)
        for job in records.affected(self._connection(loop.shard), homes):
            groups[job.namespace, self._settings.shards.shard_of(job.partition)].append(job)
        for (team, shard), jobs in groups.items():
            self.attempt(f"recoveries of team {team} in shard {shard.name}", self._recover, team, shard, jobs)
        seen: set[tuple[str, str, str]] = set()
        for notice in by_turns(records.due(self._connection(loop.shard), homes), lambda due: due.namespace):
            if (notice.namespace, notice.channel, notice.cause) not in seen:
                item = f"channel {notice.channel} of team {notice.namespace}"
                started += self.attempt(item, self._act, notice, seen) or 0
        if started:
            log.info("notices_sent count=%d", started)

    def _epoch(self, partition: int) -> int | None:
        """Return the epoch with which this node owns the partition."""
        return next((loop.epochs[partition] for loop in self._loops if loop.owns(partition)), None)

    @contextmanager
    def _home(self, partition: int) -> Iterator[tuple[psycopg.Connection[Any], datetime] | None]:
        """Open a transaction in a home partition; None if this node does not own it any more."""
        conn = self._connection(self._settings.shards.shard_of(partition))
        epoch, fence = self._epoch(partition), _Fence()
        with fenced(conn, {} if epoch is None else {partition: epoch}, fence):
            yield (conn, fence.fired_at) if fence.fired_at else None

    def _collect(self, team: str, shard: Shard) -> None:
        """Read the events of a team in one shard since the last time. The first time none are read."""
        conn, home = self._connection(shard), home_of(team)
        identity, end = events.shard_now(conn)
        start = records.cursor(self._connection(self._settings.shards.shard_of(home)), team, identity)
        new_events = events.between(conn, team, start, end) if start is not None else []
        if new_events or start is None or end - start > _CURSOR_AGE:
            with self._home(home) as place:
                if place:
                    records.add(place[0], team, identity, end, new_events, place[1])

    def _recover(self, team: str, shard: Shard, jobs: Sequence[Affected]) -> None:
        recovered = events.recovered(self._connection(shard), jobs)
        with self._home(home_of(team)) as place:
            if place:
                records.looked(place[0], team, jobs, recovered, place[1])

    def _act(self, notice: Due, seen: set[tuple[str, str, str]]) -> int:
        """Take the next step for one notice. `seen` receives the notices that a common message has included."""
        shard = self._settings.shards.shard_of(partition_of_name(notice.namespace, notice.channel))
        conn = self._connection(shard)
        channel = events.channel_of(conn, notice.namespace, notice.channel)
        outcome = events.outcome(conn, channel, notice.run_at) if channel and notice.run_at else None
        start: datetime | None = None
        with self._home(notice.home) as place:
            if place is None:
                return 0
            home, now = place
            if channel is not None and notice.run_at is not None:
                if outcome is None or outcome == "live":
                    records.put(home, notice, held=notice.held, next_at=now + _POLL, run_at=notice.run_at)
                    start = None if outcome else notice.run_at  # a node died before it started the run
                else:
                    records.settle(home, notice, now, delivered=outcome == "succeeded")
            elif notice.closed_at is not None or (notice.silent and not notice.held):
                records.forget(home, notice)
            elif channel is None or _takes_none(channel, now):
                records.put(home, notice, held=True, next_at=now + _LATER)
            else:
                start = self._prepare(home, notice, now, seen)
        if start is None or channel is None:
            return 0
        crash_points.point("before-notice")
        events.start_run(conn, channel, start)
        return 1

    def _prepare(
        self, home: psycopg.Connection[Any], notice: Due, now: datetime, seen: set[tuple[str, str, str]]
    ) -> datetime | None:
        """Name the run that delivers the notice, together with all others that were held back.

        Returns None if there is nothing to report any more.
        """
        together = [notice]
        if notice.held:
            together = records.held(home, notice)
            seen |= {(other.namespace, other.channel, other.cause) for other in together}
        if all(other.silent for other in together):
            for other in together:
                records.forget(home, other)
            return None
        for other in together:
            records.put(home, other, held=other.held, next_at=now + _POLL, run_at=now)
        return now


def _takes_none(channel: Channel, now: datetime) -> bool:
    """Return whether the channel is paused or in its quiet period."""
    return channel.paused or (channel.quiet is not None and Quiet.model_validate(channel.quiet).covers(now))
