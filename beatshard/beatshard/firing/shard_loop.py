"""One thread per shard: acquire and release partitions, look ahead, fire, reap, store the publish watermark.

`run_once` is one bounded round. Its order matters: partitions that are no longer held are dropped before anything is
fired. All runs of a shard are queued by this one thread, so batches are registered in the order of `fired_at`, which
the watermark relies on.

After a Postgres error it is unknown whether the last transaction was committed. The loop then forgets every partition
and acquires it again: the epoch rises, and committed runs are found beyond the watermark.
"""

from __future__ import annotations

import logging
import threading
from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from math import inf
from typing import Any

import psycopg

from beatshard import metrics
from beatshard.coordination.coordinator import Coordinator
from beatshard.firing.clock_watch import ClockWatch
from beatshard.firing.due_batches import DueBatches, Pick
from beatshard.firing.ownership import Ownership
from beatshard.firing.scan_cursor import ScanCursor
from beatshard.publishing.database import DatabaseQueues
from beatshard.publishing.publish_queue import PublishQueue
from beatshard.publishing.publisher import Publisher
from tocsin.clock import monotonic
from tocsin.config.settings import Settings
from tocsin.ids import RunKey, format_job_id
from tocsin.runtime import crash_points
from tocsin.store.attempts import reaping
from tocsin.store.shards import Shard, connect, partition_locations, snapshots
from tocsin.store.shards.connections import CUSTOM_PLANS
from tocsin.store.shards.day_ranges import groups
from tocsin.store.shards.faults import Fault, classify
from tocsin.store.triggers import broken, firing
from tocsin.store.triggers.plans import PlanCache
from tocsin.telemetry.liveness import WatchedThread, note_progress

log = logging.getLogger(__name__)
_PER_PARTITION = 1000  # maximum triggers of one partition in one transaction
_LOOK_PAUSE_FACTOR = (
    4  # minimum pause before a look for new triggers, as a multiple of how long the last one took
)
# The same for any look during a burst. It passes every due trigger, and what it finds would wait behind them.
_BURST_PAUSE_FACTOR = 20
# Triggers in the first transaction of a round. Each further one takes twice as many, so that a burst starts quickly.
_FIRST_BATCH = 250
_FIRING_TIME = 0.5  # seconds of firing before the coordinator is checked again
_RETRY_NOT_DUE = 0.002  # seconds before another try of a trigger that is not due by the database's clock
_WATERMARK_INTERVAL = 3.0  # seconds
_MAX_PAUSE = 5.0  # seconds between two attempts to reach the database
STUCK = 15.0  # seconds without the end of a round, which normally takes a tenth of a second
_BROKEN_INTERVAL = 30.0  # seconds between two checks for schedules that cannot be read
_LOCATION_INTERVAL = 2.0  # seconds between two checks of the shard's partitions, clock, snapshots and workers
# After these a shard is failing, but not down.
_REACHED = (None, Fault.NOT_MIGRATED, Fault.FORBIDDEN, Fault.MOVED)
# Force index look-ups, whatever the planner estimates. A node that hangs inside a transaction holds locks that a
# takeover waits for, so the server closes its connection after these timeouts.
_SESSION = {
    "enable_seqscan": "off",
    # An index scan marks the entries of fired triggers as dead; a bitmap scan would read them again until the vacuum.
    "enable_bitmapscan": "off",
    "idle_in_transaction_session_timeout": "3s",
    "tcp_user_timeout": "3s",
    **CUSTOM_PLANS,
}


@dataclass(slots=True, kw_only=True)
class RoundResult:
    """Counts of one round."""

    fired: int = 0
    reaped: int = 0
    looked: bool = False


class ShardLoop:
    """Firing thread of one shard; `stop` and `wake` may be called from any thread."""

    def __init__(
        self,
        shard: Shard,
        settings: Settings,
        coordinator: Coordinator,
        publisher: Publisher,
        in_database: DatabaseQueues | None = None,
    ) -> None:
        self.shard = shard
        self._settings = settings
        self._coordinator = coordinator
        self._in_database = in_database or DatabaseQueues(settings)
        self._publishing = PublishQueue(shard.name, publisher)
        self._plans = PlanCache(retention=timedelta(days=settings.retention_days))
        self._ownership = Ownership(shard, settings.shards, coordinator, self._publishing, self._in_database)
        self._due_batches = DueBatches(settings.recovery_rate)
        self._trigger_cursor = ScanCursor()
        self._lease_cursor = ScanCursor()
        self.clock_watch = ClockWatch(shard.name)
        self._conn: psycopg.Connection[Any] | None = None
        self._wake = threading.Event()
        self._stopping = threading.Event()
        self._teams_with_run_quota = settings.policy.teams_with_run_quota
        self._offset = 0.0  # database's epoch seconds minus this node's monotonic seconds
        self._next: dict[str, float] = dict.fromkeys(("look", "reap", "mark", "locations", "broken"), 0.0)
        self._down = self._halted = False
        self.is_empty_spare = False  # it counts as down, but nothing waits for it
        self.failing = False  # the last round raised an exception
        self._looked_at = -inf
        # With their least age, and the queues that have workers.
        self._unclaimed: deque[tuple[Sequence[RunKey], float, Sequence[str] | None]] = deque()
        self._look_took = 0.0  # seconds
        self._is_woken = False
        self._unseen_from: str | None = None  # of the last look
        self._new_looked_at = -inf
        self._new_look_took = 0.0
        self._round_began = monotonic()
        self.thread = WatchedThread(target=self._run, name=f"shard-{shard.name}", daemon=True)

    @property
    def owned(self) -> int:  # partitions that this loop fires
        return len(self._ownership.owned)

    @property
    def epochs(self) -> dict[int, int]:
        """Return the partitions that this loop fires, with their epochs."""
        return dict(self._ownership.owned)

    def owns(self, partition: int) -> bool:
        """Return whether this loop fires the partition."""
        return partition in self._ownership.owned

    @property
    def owns_first(self) -> bool:
        """Return whether this node maintains the shard: it owns its first partition."""
        if not self._ownership.range and self.shard == self._settings.shards.shards[0]:
            return 0 in self._coordinator.held()  # the first shard has data even without partitions
        return min(self._ownership.range, default=-1) in self._ownership.owned

    @property
    def stuck(self) -> bool:
        """Return whether a round has hung for long: a lock is held, or the server is overloaded."""
        return monotonic() - self._round_began > STUCK

    @property
    def halted(self) -> bool:
        """Return whether firing is paused for maintenance."""
        return self._halted

    @property
    def down(self) -> bool:
        """Return whether the last attempt to reach the database failed."""
        return self._down

    @property
    def settled(self) -> bool:
        """Return whether all partitions that the coordinator assigns are owned."""
        return self._ownership.settled

    def wake(self) -> None:
        """Look for new triggers soon: one may be due earlier than the last look ahead has seen."""
        self._is_woken = True
        self._wake.set()

    def republish(
        self, keys: Sequence[RunKey], *, older_than: float, served: Sequence[str] | None = None
    ) -> None:
        """Publish these runs again with the next reaping, if they are still unclaimed; any thread."""
        self._unclaimed = deque((group, older_than, served) for group in groups(keys, lambda key: key))

    def stop(self) -> None:
        """Release all partitions and end; join `thread` to wait for it."""
        self._stopping.set()
        self._wake.set()

    def _run(self) -> None:
        pause = 0.2
        while not self._stopping.is_set():
            note_progress()
            try:
                self.run_once(monotonic())
                pause = 0.2
                self._down = False
                self.failing = False
                self.is_empty_spare = False
            except Exception as error:
                # A bug is handled like a database error: if this thread died, its partitions would stay blocked.
                self._note_failure(error)
                self._forget()
                self._stopping.wait(pause)
                pause = min(pause * 2, _MAX_PAUSE)
                continue
            self._sleep()
        try:
            if self._conn is not None:
                self._ownership.release_all(self._conn)
        except psycopg.Error as error:
            log.warning(
                "shard_release_failed shard=%s error=%s formerly=shard_left_untidy",
                self.shard.name,
                str(error).strip(),
            )
        self._forget()

    def _note_failure(self, error: Exception) -> None:
        was_empty = self.is_empty_spare
        self.is_empty_spare = self.shard.is_spare and isinstance(error, psycopg.errors.UndefinedTable)
        self._down = self.is_empty_spare or classify(error) not in _REACHED
        self.failing = True
        if not self.is_empty_spare:
            log.warning("shard_failed shard=%s error=%s", self.shard.name, error, exc_info=not self._down)
        elif not was_empty:
            log.warning(
                "schema_awaited shard=%s: the database has no tables; run `tocsin db upgrade`",
                self.shard.name,
            )

    def _forget(self) -> None:
        self._ownership.forget()
        self._plans.forget_days()
        self._due_batches.own([], monotonic())
        self._due_batches.replace([], monotonic())
        conn = self._conn
        self._conn = None
        if conn is not None:
            conn.close()

    def _sleep(self) -> None:
        now = monotonic()
        due = self._due_batches.wake_at(now)
        wait = (
            min((self._next | {"look": min(self._next_look(now), self._next_look_for_new(now))}).values())
            - now
        )
        if due is not None and not self._publishing.full:
            wait = min(wait, due - now)
        if wait > 0:
            self._wake.wait(wait)
        self._wake.clear()

    def run_once(self, now: float) -> RoundResult:
        """Run one bounded round at `now` (monotonic seconds)."""
        result = RoundResult()
        self._round_began = now
        if self._conn is None:
            self._conn = connect(self.shard.url, session=_SESSION)
            self._next["locations"] = 0.0
        if self._due("locations", now, _LOCATION_INTERVAL):
            partition_locations.learn(self._conn, self._settings.shards, self.shard)
            self._check_halt()
            self.clock_watch.check(self._conn)
            snapshot = snapshots.oldest(self._conn)
            self._trigger_cursor.observe(snapshot)
            self._lease_cursor.observe(snapshot)
            if self.shard == self._settings.shards.shards[0]:
                self._in_database.refresh(self._conn)
        if self._ownership.sync(self._conn):
            self._look_now()
        if now >= self._next_look(now):
            self._next["look"] = now + self._settings.poll_interval
            self._look_ahead(self._conn)
            result.looked = True
        elif now >= self._next_look_for_new(now):
            self._look_for_new(self._conn)
            result.looked = True
        if (
            (self._due("broken", now, _BROKEN_INTERVAL) or self._plans.failed)
            and self._ownership.owned
            and not self._halted
        ):
            self._set_aside(self._conn)
        result.fired = self._fire(self._conn)
        if self._due("reap", now, self._settings.reap_interval) and self._ownership.owned:
            result.reaped = self._reap(self._conn)
        if self._due("mark", now, _WATERMARK_INTERVAL):
            self._ownership.drop(self._publishing.write_marks(self._conn, self._ownership.owned))
        return result

    def _check_halt(self) -> None:
        """Look ahead immediately when maintenance begins or ends: that empties or fills the due batches."""
        report = self._settings.shards.report_of(self.shard)
        halted = report is not None and report.halted
        if halted != self._halted:
            self._halted = halted
            self._look_now()
            if halted:
                log.warning("firing_halted shard=%s: maintenance", self.shard.name)
            else:
                log.warning("firing_resumed shard=%s formerly=firing_goes_on", self.shard.name)

    def _look_now(self) -> None:
        """Look ahead in this round, even during a burst, at partitions that may have been out of sight."""
        self._trigger_cursor.reset()
        self._lease_cursor.reset()
        self._next["look"] = self._look_took = 0.0

    def _next_look(self, now: float) -> float:
        """Return when to look ahead: later during a burst, but as soon as its last trigger is fired."""
        if not self._due_batches.has_due(now):
            return self._next["look"]
        return max(self._next["look"], self._looked_at + _BURST_PAUSE_FACTOR * self._look_took)

    def _next_look_for_new(self, now: float) -> float:
        if not self._is_woken:
            return inf
        factor = _BURST_PAUSE_FACTOR if self._due_batches.has_due(now) else _LOOK_PAUSE_FACTOR
        return self._new_looked_at + factor * self._new_look_took

    def _due(self, activity: str, now: float, interval: float) -> bool:
        due = now >= self._next[activity]
        if due:
            self._next[activity] = now + interval
        return due

    def _look_ahead(self, conn: psycopg.Connection[Any]) -> None:
        self._is_woken = False
        owned = [] if self._halted else list(self._ownership.owned)
        self._due_batches.own(owned, monotonic())
        if not owned:
            self._due_batches.replace([], monotonic())
            return
        before = monotonic()
        due_triggers = self._read_due(conn, owned, self._trigger_cursor.begin(), None)
        self._trigger_cursor.end(min((due.fire_at for due in due_triggers), default=None))
        self._looked_at = monotonic()
        self._look_took = self._looked_at - before
        entries = [(due.fire_at.timestamp() - self._offset, due.partition, due.count) for due in due_triggers]
        self._due_batches.replace(entries, monotonic())

    def _look_for_new(self, conn: psycopg.Connection[Any]) -> None:
        """Add the triggers that were written since the last look. Under load, the others are thousands."""
        self._is_woken = False
        if self._halted or not (owned := list(self._ownership.owned)):
            return
        before = monotonic()
        self._expect(self._read_due(conn, owned, self._trigger_cursor.since, self._unseen_from))
        self._new_looked_at = monotonic()
        self._new_look_took = self._new_looked_at - before

    def _read_due(
        self, conn: psycopg.Connection[Any], owned: list[int], since: datetime, written_since: str | None
    ) -> list[firing.Due]:
        before = monotonic()
        horizon = self._settings.look_ahead
        look = firing.look_ahead(conn, self._plans, owned, horizon, _PER_PARTITION, since, written_since)
        self._unseen_from = look.unseen_from
        if look.now is not None:
            self._offset = look.now.timestamp() - (before + monotonic()) / 2
        return look.due

    def _expect(self, due_triggers: Sequence[firing.Due]) -> None:
        now = monotonic()
        for due in due_triggers:
            self._due_batches.add(due.fire_at.timestamp() - self._offset, due.partition, now, due.count)

    def _fire(self, conn: psycopg.Connection[Any]) -> int:
        """Fire due triggers, one transaction per batch.

        Ends when no trigger is due, the publisher is full or the round has used up its time.
        """
        fired = 0
        size = _FIRST_BATCH
        end = monotonic() + _FIRING_TIME
        while not self._publishing.full and not self._stopping.is_set() and monotonic() <= end:
            pick = self._due_batches.pick(monotonic(), min(size, self._settings.fire_batch), _PER_PARTITION)
            size *= 2
            if pick is None:
                break
            epochs = self._ownership.owned
            owned = {p: epochs[p] for p in pick.due if p in epochs}
            if not owned:
                continue
            crash_points.point("before-firing")
            result = firing.fire(
                conn,
                self._plans,
                owned,
                limit=pick.limit,
                horizon=self._settings.look_ahead,
                teams=self._teams_with_run_quota,
                since=self._trigger_cursor.since,
                budget=self._due_batches.budget(pick, monotonic(), self._settings.fire_batch),
                store=self._in_database.store,
            )
            if pick.late:
                self._due_batches.spend(result.due)
            self._process(result, owned)
            self._put_back(result, pick)
            fired += len(result.runs)
        return fired

    def _put_back(self, result: firing.FiringResult, pick: Pick) -> None:
        """Put triggers back that are not due yet by the database's clock, which was slightly behind this one.

        They keep their counts, which limit the size of the next batches.
        """
        if result.fired_at is None:
            return
        fired_at = result.fired_at.timestamp() - self._offset
        for due, partition, count in pick.entries:
            if due > fired_at:
                self._due_batches.add(due + _RETRY_NOT_DUE, partition, monotonic(), count)

    def _process(self, result: firing.FiringResult, owned: dict[int, int]) -> None:
        metrics.count_fired(result)
        if result.fenced:
            log.warning("partitions_fenced shard=%s count=%d", self.shard.name, len(result.fenced))
            self._ownership.drop(result.fenced)
        self._publishing.send_runs(result.runs, result.fired_at, owned)
        if result.stale or result.skipped or result.gaps:
            log.info(
                "triggers_dropped stale=%d skipped=%d gaps=%d", result.stale, result.skipped, result.gaps
            )
        self._expect(result.next_due)
        if result.gaps or result.excluded or result.due >= _PER_PARTITION:
            self._next["look"] = 0.0  # more triggers may be due, or the next scheduled time as well

    def _set_aside(self, conn: psycopg.Connection[Any]) -> None:
        result = broken.set_aside(conn, self._plans, self._ownership.owned)
        self._ownership.drop(result.fenced)
        if result.job_ids:
            log.error(
                "triggers_set_aside shard=%s count=%d job=%s: a schedule cannot be read; run tocsin doctor",
                self.shard.name,
                len(result.job_ids),
                format_job_id(result.job_ids[0]),
            )
            self._next["look"] = 0.0  # they may have hidden other triggers of their partitions

    def _reap(self, conn: psycopg.Connection[Any]) -> int:
        owned = dict(self._ownership.owned)
        store = self._in_database.store
        results = [reaping.reap(conn, owned, since=self._lease_cursor.begin(), store=store)]
        if results[0].fired_at is None:  # otherwise further leases may be left
            self._lease_cursor.end(None)
        if unclaimed := self._unclaimed:
            keys, age, served = unclaimed.popleft()
            results.append(reaping.republish(conn, owned, keys, older_than=age, served=served, store=store))
        if unclaimed or results[0].has_more:
            self._next["reap"] = 0.0
        for result in results:
            metrics.count_reaped(result)
            self._ownership.drop(result.fenced)
            self._publishing.send_runs(result.runs, result.fired_at, owned)
            if result.released:
                self._next["look"] = 0.0
            if result.runs or result.failed or result.cancelled:
                log.info("runs_reaped sent=%d failed=%d", len(result.runs), result.failed)
        return sum(len(result.runs) for result in results)
