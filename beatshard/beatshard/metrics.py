"""Prometheus metrics of a node: its own firing, and cluster totals that are read from the store.

Counters and histograms are recorded by this process; `NodeMetrics` reads the rest at each scrape, so that nothing is
counted twice and the firing path updates only two metrics. docs/monitoring.md explains each of them.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING

from prometheus_client import Counter, Gauge, Histogram
from prometheus_client.core import GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from tocsin.clock import to_micros
from tocsin.model.status import Tier
from tocsin.store.concurrency.queue import WaitingRuns
from tocsin.store.runs.reaping import Reaped
from tocsin.store.state import ClusterState, ShardState
from tocsin.store.triggers.firing import Fired
from tocsin.telemetry.metrics import run_ended

if TYPE_CHECKING:
    from beatshard.node import Node

_LAG_BUCKETS = (0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2, 5, 10, 30, 60, 300)
_OUTCOMES = ("dispatched", "waiting", "skipped_overlap", "missed_window", "excluded")
_FIRES = Counter("tocsin_schedule_fires", "Triggers that fired, by outcome.", ["outcome"])
for _each in _OUTCOMES:
    _FIRES.labels(outcome=_each)  # starts at 0: otherwise increase() would miss the first event
_LAG = Histogram(
    "tocsin_schedule_lag_seconds",
    "Time from the scheduled time to the commit that fired the run.",
    buckets=_LAG_BUCKETS,
)
TAKEOVER = Histogram(
    "tocsin_partition_handover_seconds",
    "Time from the assignment of partitions to a node until it fires them.",
    buckets=(0.05, 0.1, 0.25, 0.5, 1, 2, 5, 10, 30, 60),
)
_BREACHES = Counter("tocsin_breaches", "Scheduled times that missed a service level.", ["level"])
for _each in ("start", "succeed"):
    _BREACHES.labels(level=_each)
ROWS_REFUSED = Gauge(
    "tocsin_beat_rows_refused", "Enabled tasks of django-celery-beat that are not valid and do not run."
)
DELAYED_RECEIVED = Counter("tocsin_delayed_received", "Delayed Celery tasks that were stored.")
DELAYED_QUEUE_DEPTH = Gauge("tocsin_delayed_queue_depth", "Parked tasks that are still in the broker.")
DELAYED_LATENESS = Histogram(
    "tocsin_delayed_lateness_seconds",
    "Time from the due time of a delayed task to the claim that sent it.",
    buckets=_LAG_BUCKETS,
)


def count_fired(done: Fired) -> None:
    """Count one firing transaction."""
    counts = (len(done.runs), done.waiting, done.skipped, done.gaps, done.excluded)
    for outcome, count in zip(_OUTCOMES, counts, strict=True):
        if count:
            _FIRES.labels(outcome=outcome).inc(count)
    if done.fired_at is not None:
        now = to_micros(done.fired_at)
        for run in done.runs:
            if run.attempt == 1 and not run.late_on_purpose:
                _LAG.observe((now - run.scheduled_us) / 1e6)


def count_breaches(breached: dict[str, int]) -> None:
    """Count new breaches by level."""
    for level, count in breached.items():
        _BREACHES.labels(level=level).inc(count)


def count_reaped(done: Reaped) -> None:
    """Count the runs that the reaper ended."""
    for run in done.ended:
        run_ended(*run)


class NodeMetrics(Collector):
    """Collector of the values that a node knows at the time of the scrape."""

    def __init__(self, node: Node) -> None:
        self._node = node

    def collect(self) -> Iterable[Metric]:
        """Yield the node's current values."""
        node = self._node
        yield _gauge("tocsin_broker_up", "1 while this node can publish.", float(node.publisher.connected))
        yield _gauge(
            "tocsin_publisher_backlog", "Runs not confirmed by the broker yet.", node.publisher.backlog
        )
        yield _gauge(
            "tocsin_coordinator_up", "1 while the coordinator answers this node.", float(node.coordinated)
        )
        up = GaugeMetricFamily("tocsin_shard_up", "1 while the database answers this node.", labels=["shard"])
        owned = GaugeMetricFamily(
            "tocsin_partitions_owned", "Partitions that this node fires.", labels=["shard"]
        )
        halted = GaugeMetricFamily(
            "tocsin_maintenance", "1 while firing is paused for maintenance.", labels=["shard"]
        )
        ahead = GaugeMetricFamily(
            "tocsin_clock_ahead_seconds",
            "How far the database's clock is ahead of this node's; negative when it is behind.",
            labels=["shard"],
        )
        for loop in node.loops:
            ahead.add_metric([loop.shard.name], loop.clock_watch.ahead)
            halted.add_metric([loop.shard.name], float(loop.halted))
            up.add_metric([loop.shard.name], float(not loop.down and not loop.stuck))
            owned.add_metric([loop.shard.name], loop.owned)
        yield from (up, owned, halted, ahead)
        stalled = GaugeMetricFamily(
            "tocsin_service_stalled_seconds",
            "How long an item of a background service has been failing or hanging.",
            labels=["service"],
        )
        for service in node.services:
            stalled.add_metric([service.thread.name], service.stall.seconds)
        yield stalled
        states, cluster = node.state.shards, node.state.cluster
        yield from _shards(states)
        yield from (*_limited_runs(states), *_delayed_tasks(states))
        dead = GaugeMetricFamily(
            "tocsin_dead_letters",
            "Runs that failed permanently and unreadable messages, until they are resolved.",
            labels=["shard", "kind"],
        )
        for name, state in states.items():
            dead.add_metric([name, "run"], state.dead_runs)
        if cluster is not None:
            dead.add_metric([node.loops[0].shard.name, "message"], cluster.dead_messages)
            yield _workers(cluster)
        yield dead


def _gauge(name: str, about: str, value: float) -> Metric:
    return GaugeMetricFamily(name, about, value=value)


def _shards(states: dict[str, ShardState]) -> Iterator[Metric]:
    by_shard = ["shard"]
    partitions = GaugeMetricFamily("tocsin_partitions", "Partitions in the shard.", labels=by_shard)
    overdue = GaugeMetricFamily(
        "tocsin_schedule_overdue", "Triggers not fired 10 s after they were due.", labels=by_shard
    )
    due = GaugeMetricFamily(
        "tocsin_schedule_oldest_due_age_seconds", "Age of the oldest trigger that is due.", labels=by_shard
    )
    days = GaugeMetricFamily(
        "tocsin_days_missing", "Days ahead that have no partition for their runs yet.", labels=by_shard
    )
    depth = GaugeMetricFamily("tocsin_queue_depth", "Runs that wait for a worker.", labels=["shard", "tier"])
    age = GaugeMetricFamily(
        "tocsin_queue_oldest_age_seconds", "Waiting time of the oldest queued run.", labels=["shard", "tier"]
    )
    active = GaugeMetricFamily(
        "tocsin_runs_active",
        "Runs in progress at a worker or target (running), or held back by an overlap policy (waiting).",
        labels=["shard", "tier", "state"],
    )
    for name, state in sorted(states.items()):
        partitions.add_metric([name], state.partitions)
        overdue.add_metric([name], state.overdue)
        due.add_metric([name], state.oldest_due)
        days.add_metric([name], state.days_missing)
        for tier in Tier:
            depth.add_metric([name, tier], state.runs.get((tier, "queued"), 0))
            age.add_metric([name, tier], state.oldest_queued.get(tier, 0.0))
            for status in ("running", "waiting"):
                active.add_metric([name, tier, status], state.runs.get((tier, status), 0))
    yield from (partitions, overdue, due, days, depth, age, active)


def _limited_runs(states: dict[str, ShardState]) -> Iterator[Metric]:
    labels = ["shard", "team", "limit"]
    runs = GaugeMetricFamily(
        "tocsin_runs_held",
        "Runs that wait for a quota of their team or for a concurrency limit.",
        labels=labels,
    )
    age = GaugeMetricFamily(
        "tocsin_runs_held_oldest_age_seconds", "Delay of the oldest of these runs.", labels=labels
    )
    for name, state in sorted(states.items()):
        groups: defaultdict[tuple[str, str], list[WaitingRuns]] = defaultdict(list)
        for waiting in state.awaiting_permit:
            groups[waiting.team, "key" if waiting.key else "team"].append(waiting)
        for (team, limit), group in groups.items():
            runs.add_metric([name, team, limit], sum(waiting.runs for waiting in group))
            age.add_metric([name, team, limit], max(waiting.age for waiting in group))
    yield from (runs, age)


def _delayed_tasks(states: dict[str, ShardState]) -> Iterator[Metric]:
    tasks = GaugeMetricFamily(
        "tocsin_delayed_tasks", "Delayed Celery tasks that are not sent yet.", labels=["shard", "status"]
    )
    age = GaugeMetricFamily(
        "tocsin_delayed_oldest_due_age_seconds",
        "Age of the oldest delayed task that is due.",
        labels=["shard"],
    )
    for name, state in sorted(states.items()):
        age.add_metric([name], state.oldest_delayed)
        for status in ("waiting", "sending", "failed"):
            tasks.add_metric([name, status], state.delayed.get(status, 0))
    yield from (tasks, age)


def _workers(state: ClusterState) -> Metric:
    workers = GaugeMetricFamily(
        "tocsin_workers",
        "Live workers, and those lost without a shutdown in the last ten minutes.",
        labels=["state"],
    )
    workers.add_metric(["live"], state.workers)
    workers.add_metric(["lost"], state.lost_workers)
    return workers
