"""Plans: what firing a spec at a scheduled time does, computed once for all jobs that share the spec.

Most plans are made seconds ahead, so that at the scheduled time only the transaction is left. A plan that was made in
time but is used after its catch-up window is made again, because then the catch-up policy applies. The cache is
bounded; an evicted plan is made again.
"""

from __future__ import annotations

import logging
from collections import OrderedDict, defaultdict
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass
from datetime import date, datetime, timedelta
from operator import itemgetter
from typing import Any

import psycopg
from pydantic import ValidationError

from tocsin import schedules
from tocsin.errors import TocsinError
from tocsin.model.catch_up import CatchUpDecision, decide_catch_up, exceeds_window
from tocsin.model.job import CatchUpPolicy
from tocsin.store.schema import days
from tocsin.store.shards.arrays import array

log = logging.getLogger(__name__)
Key = tuple[int, datetime, int]  # spec_id, scheduled time, and the longest jitter in microseconds

MAX_MISSED_TIMES = 100  # of one job in one transaction
_UNREADABLE = (TocsinError, ValidationError, KeyError, TypeError)

# Index: specs_pkey. Cost: one probe per spec, only the first time that a process needs it.
LOAD_SPECS = "SELECT spec_id, spec FROM specs WHERE spec_id = ANY(%s)"


@dataclass(frozen=True, slots=True, kw_only=True)
class Spec:
    """Schedule with its catch-up policy."""

    schedule: schedules.Schedule
    catch_up: CatchUpPolicy


def parse_spec(raw: dict[str, Any]) -> Spec:
    """Return the spec of a row in `specs`."""
    return Spec(
        schedule=schedules.parse(raw["schedule"]), catch_up=CatchUpPolicy.model_validate(raw["catchUp"])
    )


class SpecReader:
    """Specs that one transaction has read."""

    def __init__(self, conn: psycopg.Connection[Any]) -> None:
        self._conn = conn
        self._specs: dict[int | None, Spec | None] = {None: None}

    def spec(self, spec_id: int | None) -> Spec | None:
        """Return the spec; None if there is none, or if only a newer release can read it."""
        if spec_id not in self._specs:
            row = self._conn.execute(LOAD_SPECS, ([spec_id],)).fetchone()
            self._specs[spec_id] = None
            with suppress(*_UNREADABLE):
                self._specs[spec_id] = row and parse_spec(row[1])
        return self._specs[spec_id]

    def schedule(self, spec_id: int | None) -> schedules.Schedule | None:
        """Return the schedule of the spec."""
        spec = self.spec(spec_id)
        return spec.schedule if spec else None


class ExpectedKeys:
    """Keys that firing will find due, by partition, so that a batch needs only the plans of its own triggers."""

    def __init__(self) -> None:
        self._keys: dict[int, set[Key]] = defaultdict(set)

    def clear(self) -> None:
        """Forget all keys."""
        self._keys.clear()

    def add(self, partition: int, key: Key) -> None:
        """Expect a trigger with this key in the partition."""
        self._keys[partition].add(key)

    def discard(self, partition: int, key: Key) -> None:
        """Stop expecting this key in the partition."""
        self._keys[partition].discard(key)

    def due(self, partitions: Iterable[int], now: datetime, limit: int) -> list[tuple[int, Key]]:
        """Return the oldest due keys of each partition, at most `limit` of each."""
        due_keys: list[tuple[int, Key]] = []
        for partition in self._keys.keys() & partitions:
            keys = [key for key in self._keys[partition] if key[1] <= now]
            due_keys += [(partition, key) for key in sorted(keys, key=itemgetter(1))[:limit]]
        return due_keys


class PlanCache:
    """Specs and plans of one shard, bounded by `limit` entries each."""

    def __init__(self, *, retention: timedelta = timedelta(days=30), limit: int = 100_000) -> None:
        self._retention = retention
        self._limit = limit
        self._specs: OrderedDict[int, Spec] = OrderedDict()
        self._plans: OrderedDict[Key, CatchUpDecision] = OrderedDict()
        self._days: set[date] = set()
        self.failed: set[Key] = set()  # keys without a plan, for `broken.set_aside`
        self.expected = ExpectedKeys()
        self.expected_with_overlap_policy = ExpectedKeys()

    def prepare(
        self, conn: psycopg.Connection[Any], keys: Iterable[Key], now: datetime
    ) -> dict[Key, CatchUpDecision]:
        """Return the plans of these keys at `now`; loads specs that are new. Unknown specs are left out."""
        requested = set(keys)
        self._load(conn, {spec_id for spec_id, _, _ in requested})
        prepared = {key: plan for key in requested if (plan := self._plan(key, now)) is not None}
        self.failed |= requested - prepared.keys()
        self._make_days(conn, prepared.values())
        return prepared

    def missed(
        self, conn: psycopg.Connection[Any], key: Key, now: datetime, count: int
    ) -> list[CatchUpDecision]:
        """Return the plans of up to `count` consecutive times from this key on, which are due with any jitter.

        The list ends before a gap, before the schedule's last time, and with the day, which limits the locked tables.
        """
        spec_id, at, jitter_us = key
        day = days.day_of(at)
        due_until = now - timedelta(microseconds=jitter_us)
        plans: list[CatchUpDecision] = []
        while len(plans) < min(count, MAX_MISSED_TIMES) and at <= due_until and days.day_of(at) == day:
            plan = self._plan((spec_id, at, jitter_us), now)
            if plan is None or plan.gap is not None or plan.next is None:
                break
            plans.append(plan)
            at = plan.next
        self._make_days(conn, plans)
        return plans

    def forget_days(self) -> None:
        """Forget which day partitions exist: the database may have been restored from an older backup."""
        self._days.clear()

    def previous(self, spec_id: int, at: datetime) -> datetime:
        """Return `previous_time` for the schedule of a spec."""
        return previous_time(self._specs[spec_id].schedule, at)

    def _load(self, conn: psycopg.Connection[Any], spec_ids: set[int]) -> None:
        missing = [spec_id for spec_id in spec_ids if spec_id is not None and spec_id not in self._specs]
        if not missing:
            return
        for spec_id, raw in conn.execute(LOAD_SPECS, (array(missing),)):
            try:
                self._specs[spec_id] = parse_spec(raw)
            except _UNREADABLE as error:
                log.error("spec_unreadable spec=%d error=%s", spec_id, error)
        while len(self._specs) > self._limit:
            self._specs.popitem(last=False)

    def _plan(self, key: Key, now: datetime) -> CatchUpDecision | None:
        spec = self._specs.get(key[0])
        if spec is None:
            return None
        jitter = timedelta(microseconds=key[2])
        late = exceeds_window(spec.catch_up, now - key[1] - jitter)
        plan = None if late else self._plans.get(key)
        if plan is None:
            try:
                plan = decide_catch_up(spec.schedule, spec.catch_up, key[1], now, self._retention, jitter)
            except Exception as error:  # one schedule must not stop the firing of all others
                log.error("spec_unreadable spec=%d error=%r", key[0], error)
                return None
            if not late:
                self._plans[key] = plan
                if len(self._plans) > self._limit:
                    self._plans.popitem(last=False)
        return plan

    def _make_days(self, conn: psycopg.Connection[Any], plans: Iterable[CatchUpDecision]) -> None:
        """Create the day partitions that these runs need and that maintenance has not created yet."""
        new = {days.day_of(plan.fire) for plan in plans if plan.fire is not None} - self._days
        if not new:
            return
        with conn.transaction():
            days.ensure(conn, new)
        self._days |= new


def previous_time(schedule: schedules.Schedule, at: datetime) -> datetime:
    """Return the scheduled time before `at`, or `at` if there is none within two years."""
    before = at - timedelta(microseconds=1)
    return schedules.latest_at_or_before(schedule, before, at - timedelta(days=731)) or at
