"""Metrics that are read at each scrape: the state of this node, and cluster totals from the store."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass

from prometheus_client.core import GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from beatshard.firing.shard_loop import ShardLoop
from beatshard.publishing.publisher import Publisher
from beatshard.services.cluster_state import StateReader
from beatshard.services.periodic_service import PeriodicService
from tocsin.model.status import Tier
from tocsin.store.cluster.state import ClusterState, ShardState
from tocsin.store.concurrency.queue import WaitingRuns


@dataclass(frozen=True, kw_only=True, eq=False)
class NodeMetrics(Collector):
    """Collector of the values that a node knows at the time of the scrape."""

    loops: Sequence[ShardLoop]
    services: Sequence[PeriodicService]
    publisher: Publisher
    state: StateReader
    is_coordinated: Callable[[], bool]

    def collect(self) -> Iterable[Metric]:
        """Yield the node's current values."""
        yield _gauge("tocsin_broker_up", "1 while this node can publish.", float(self.publisher.connected))
        yield _gauge(
            "tocsin_broker_blocked",
            "1 while the broker accepts no messages of this node, for lack of memory or disk space.",
            float(self.publisher.blocked),
        )
        yield _gauge(
            "tocsin_publisher_backlog", "Runs not confirmed by the broker yet.", self.publisher.backlog
        )
        yield _gauge(
            "tocsin_coordinator_up",
            "1 while the coordinator answers this node.",
            float(self.is_coordinated()),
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
        for loop in (loop for loop in self.loops if not loop.is_empty_spare):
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
        for service in self.services:
            stalled.add_metric([service.thread.name], service.stall.seconds)
        yield stalled
        yield from self._cluster_totals()

    def _cluster_totals(self) -> Iterator[Metric]:
        states = self.state.shards
        cluster = self.state.cluster
        yield from _shards(states)
        yield from _teams(states)
        yield _waiting_runs(states)
        yield from _limited_runs(states)
        yield from _delayed_tasks(states)
        dead = GaugeMetricFamily(
            "tocsin_dead_letters",
            "Runs that failed permanently and unreadable messages, until they are resolved.",
            labels=["shard", "kind"],
        )
        for name, state in states.items():
            dead.add_metric([name, "run"], state.failures.total())
        if cluster is not None:
            dead.add_metric([self.loops[0].shard.name, "message"], cluster.dead_messages)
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
    snapshot = GaugeMetricFamily(
        "tocsin_snapshot_age_transactions",
        "Transactions since the oldest snapshot was taken.",
        labels=by_shard,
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
        snapshot.add_metric([name], state.snapshot_age)
        for tier in Tier:
            depth.add_metric([name, tier], state.runs.get((tier, "queued"), 0))
            age.add_metric([name, tier], state.oldest_queued.get(tier, 0.0))
            for status in ("running", "waiting"):
                active.add_metric([name, tier, status], state.runs.get((tier, status), 0))
    yield from (partitions, overdue, due, days, snapshot, depth, age, active)


def _teams(states: dict[str, ShardState]) -> Iterator[Metric]:
    labels = ["shard", "team"]
    stuck = GaugeMetricFamily(
        "tocsin_workflows_stuck", "Live workflows that are unlikely to continue without a fix.", labels=labels
    )
    failures = GaugeMetricFamily(
        "tocsin_failures_unresolved", "Failed runs that were neither retried nor dismissed.", labels=labels
    )
    for name, state in sorted(states.items()):
        for team in sorted({*state.teams, *state.stuck_workflows, *state.failures}):
            stuck.add_metric([name, team], state.stuck_workflows[team])
            failures.add_metric([name, team], state.failures[team])
    yield from (stuck, failures)


def _waiting_runs(states: dict[str, ShardState]) -> Metric:
    runs = GaugeMetricFamily(
        "tocsin_runs_waiting",
        "Runs that are due and have not begun their attempt, by the cause of their wait.",
        labels=["shard", "team", "tier", "cause"],
    )
    for name, state in sorted(states.items()):
        for labels, count in sorted(state.waiting.items()):
            runs.add_metric([name, *labels], count)
    return runs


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
