"""Announce coming bursts to the workers, with a lead that grows with the burst. See `store/triggers/lead.py`.

Announcements are hints: they need no epoch and no watermark, and a lost one only costs the lead.
"""

from __future__ import annotations

import logging
from collections import defaultdict, deque
from collections.abc import Sequence
from dataclasses import dataclass, field
from datetime import datetime
from math import ceil, inf
from typing import Any
from uuid import UUID

import psycopg
from msgspec.structs import replace

from beatshard.publishing.publisher import Batch, Publisher
from tocsin.clock import monotonic
from tocsin.config.settings import Settings
from tocsin.ids import PARTITIONS
from tocsin.store.triggers import lead
from tocsin.store.triggers.partitions import Announcement, QueuedRun
from tocsin.store.triggers.plans import PlanCache

log = logging.getLogger(__name__)
MIN_LEAD = 0.5  # seconds
BASE_LEAD, LEAD_PER_RUN = 2.0, 0.001  # seconds
RUNS_PER_MESSAGE = 64  # so many IDs fit into the smallest frame of AMQP
_RUNS_PER_STEP = 500  # triggers that are due wait for one step
_PAUSE_FACTOR = 50  # pause between two searches, as a multiple of how long the last one took
_MAX_PAUSE = 5.0  # seconds


@dataclass(slots=True)
class _Pass:
    """Last pass over the triggers of an instant."""

    count: int = 0  # of the unreserved ones; a further pass needs a change
    announced: set[tuple[UUID, int]] = field(default_factory=set)  # jobs with their versions


class Announcer:
    """Bursts of one shard; used by the shard's thread only."""

    def __init__(self, settings: Settings, plans: PlanCache, publisher: Publisher) -> None:
        self._settings, self._plans, self._publisher = settings, plans, publisher
        self._teams = settings.policy.teams_with_run_quota
        self._steps: deque[tuple[datetime, Sequence[int]]] = deque()
        self._passes: dict[datetime, _Pass] = {}  # by instant
        self._pause = settings.poll_interval
        self.next_step = 0.0 if settings.max_lead else inf  # monotonic seconds

    def step(self, conn: psycopg.Connection[Any], partitions: Sequence[int]) -> None:
        """Announce a part of a burst, or search for bursts."""
        began = monotonic()
        if not partitions or not self._publisher.connected:
            self._steps.clear()
        elif self._steps:
            self._announce(conn, *self._steps.popleft())
        else:
            self._search(conn, partitions)
            took = monotonic() - began
            self._pause = max(self._settings.poll_interval, min(_PAUSE_FACTOR * took, _MAX_PAUSE))
        self.next_step = began if self._steps else began + self._pause

    def _search(self, conn: psycopg.Connection[Any], partitions: Sequence[int]) -> None:
        share = len(partitions) / PARTITIONS  # jobs are spread evenly
        size = ceil(self._settings.min_burst * share)
        bursts = lead.bursts(conn, partitions, size=size, earliest=MIN_LEAD, latest=self._settings.max_lead)
        self._passes = {burst.instant: self._passes.get(burst.instant) or _Pass() for burst in bursts}
        for burst in bursts:
            is_near = burst.seconds <= BASE_LEAD + LEAD_PER_RUN * burst.count / share + self._pause
            if not is_near or burst.count == self._passes[burst.instant].count:
                continue
            log.debug("burst_announced triggers=%d lead_s=%.1f", burst.count, burst.seconds)
            self._passes[burst.instant].count = burst.count
            step = ceil(len(partitions) * _RUNS_PER_STEP / burst.count)
            self._steps += [
                (burst.instant, partitions[n : n + step]) for n in range(0, len(partitions), step)
            ]

    def _announce(self, conn: psycopg.Connection[Any], instant: datetime, partitions: Sequence[int]) -> None:
        announced = self._passes[instant].announced
        if runs := lead.announce(
            conn, self._plans, partitions, instant, teams=self._teams, announced=announced
        ):
            messages = announcements(runs, instant, self._settings.queue_spread)
            self._publisher.publish(Batch(runs=messages, marks={}), lambda _: None)


def announcements(runs: Sequence[QueuedRun], instant: datetime, spread: int) -> list[QueuedRun]:
    """Return the messages for future runs: each is that of one run, and names further ones of its queue and team."""
    by_queue: dict[tuple[Any, ...], list[QueuedRun]] = defaultdict(list)
    for run in runs:
        by_queue[run.tier, run.pool, run.partition % spread, run.namespace].append(run)
    parts = [
        group[first : first + RUNS_PER_MESSAGE]
        for group in by_queue.values()
        for first in range(0, len(group), RUNS_PER_MESSAGE)
    ]
    return [
        replace(part[0], announcement=Announcement(instant.timestamp(), [run.run_id for run in part]))
        for part in parts
    ]
