"""Queue between a shard's firing thread and the publisher: batches go out, confirms come back as watermarks.

A batch is registered before it is published, in the order of its transaction; `write_marks` then stores up to which
point everything is confirmed. If the node dies in between, the next owner of the partition finds the runs beyond its
watermark.
"""

from __future__ import annotations

import logging
from collections.abc import Iterator, Mapping
from datetime import datetime

from psycopg import Connection

from beatshard.publishing.publisher import Batch, Publisher, Tracker, marks_of
from tocsin.clock import now, wall
from tocsin.model.status import Tier
from tocsin.runtime import crash_points
from tocsin.store.triggers import partitions
from tocsin.store.triggers.partitions import QueuedRun
from tocsin.telemetry import traces
from tocsin.telemetry.spans import Span, fired_span

log = logging.getLogger(__name__)
_LIMIT = 20_000  # unconfirmed runs of all shards of the node; firing pauses above it
_URGENCY = {str(tier): rank for rank, tier in enumerate((Tier.CRITICAL, Tier.DEFAULT, Tier.BATCH))}


class PublishQueue:
    """Unconfirmed batches of one shard."""

    def __init__(self, shard_name: str, publisher: Publisher) -> None:
        self._shard_name = shard_name
        self._publisher = publisher
        self._tracker = Tracker()

    @property
    def full(self) -> bool:
        """Return whether the publisher holds as many runs as it may."""
        return self._publisher.backlog >= _LIMIT

    def send(self, batch: Batch) -> None:
        """Pass a committed batch to the publisher; it will be confirmed, or found by the next owner."""
        crash_points.point("after-commit-before-publish")
        self._tracker.register(batch)
        self._publisher.publish(batch, self._confirmed)

    def _confirmed(self, batch: Batch) -> None:
        """Record that the broker has every run of the batch; called in the publisher's thread."""
        self._tracker.confirm(batch)
        traces.record(firing_spans, batch)

    def send_runs(self, runs: list[QueuedRun], fired_at: datetime | None, owned: Mapping[int, int]) -> None:
        """Send the runs of one transaction that was made under these epochs."""
        if not runs or fired_at is None:
            return
        if stored := [run for run in runs if run.is_stored]:
            traces.record(firing_spans, Batch(runs=stored, marks=marks_of(stored, fired_at, owned)))
        if unsent := [run for run in runs if not run.is_stored]:
            # Urgent tiers go first, because thousands of runs may be due at one instant.
            unsent.sort(key=lambda run: _URGENCY[run.tier])
            self.send(Batch(runs=unsent, marks=marks_of(unsent, fired_at, owned)))

    def write_marks(self, conn: Connection, owned: Mapping[int, int]) -> set[int]:
        """Store what has been confirmed since the last call; return partitions that this node lost.

        Marks of an epoch that this node has replaced by a newer one are left out: they cannot be written, and do not
        identify the partition's present owner.
        """
        marks = {p: mark for p, mark in self._tracker.take().items() if owned.get(p) == mark[0]}
        if not marks:
            return set()
        crash_points.point("after-confirm-before-watermark")
        return partitions.set_watermarks(conn, marks)

    def drain(self, conn: Connection, owned: Mapping[int, int], timeout: float) -> None:
        """Wait up to `timeout` seconds for the confirms of this shard's batches, then write the watermarks.

        The shard fires nothing meanwhile, so the wait lasts until the publisher has worked off its queue. Other
        shards continue and keep the publisher busy.
        """
        if not self._tracker.wait_closed(timeout):
            log.warning("drain_incomplete shard=%s batches=%d", self._shard_name, self._tracker.open)
        self.write_marks(conn, owned)


def firing_spans(batch: Batch) -> Iterator[Span]:
    """Yield the spans of the sampled runs in a batch that was just confirmed: fired, and published."""
    sent = wall(batch.made_at)
    confirmed = now()
    for run in batch.runs:
        trace = traces.trace_id(run, run.attempt)
        if not traces.is_sampled(trace):
            continue
        fired = fired_span(trace)
        yield Span(
            name="fire",
            trace=trace,
            id=fired,
            parent=None,
            begin=batch.marks[run.partition][1],
            end=sent,
            attributes=traces.about_run(run.key, run.attempt, run.job_name),
            follows=traces.trace_id(run, run.attempt - 1) if run.attempt > 1 else None,
        )
        yield Span(
            name="publish",
            trace=trace,
            id=traces.published_span(trace),
            parent=fired,
            begin=sent,
            end=confirmed,
            kind="producer",
        )
