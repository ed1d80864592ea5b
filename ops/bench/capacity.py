"""Generator of docs/operation/capacity.md: the hardware needed for the target load, from the measured cost of a run.

`page.py` writes the page together with docs/operation/performance.md.

The costs come from docs/internals/figures.json. No benchmark here can measure a cluster with dozens of cores at the
top of an hour, so `simulation.py` simulates it. The simulation is validated against the measured bursts.
"""

from __future__ import annotations

import math
from dataclasses import dataclass
from itertools import product
from typing import Any

from simulation import Station, lateness, percentile

from tocsin.config.settings import SLOTS_PER_TARGET, Settings

# Fraction of PostgreSQL's work per run that is spent on firing. Measured: a run that is already queued costs 76 µs,
# compared with 186 µs from trigger to completion.
FIRING = 0.6
AVERAGE, PEAK, DAYS, JOBS = 2_000, 50_000, 30, 10_000_000
SMALL, MIDNIGHT = 300, 5_000  # load of a single company: runs per second, and runs due at midnight
LOW, HIGH = 100, 500  # runs per second that `spread.py` measures
SLOTS = Settings.model_fields["worker_slots"].default
BUSY = 0.5  # target for the average CPU utilisation
SHAPES = ("plain", "usual")
ROLES = ("node", "postgres", "rabbitmq", "worker")
REPLICAS = 3  # copies of each message in RabbitMQ; each is assumed to cost as much as the one measured


@dataclass(frozen=True, slots=True, kw_only=True)
class Cluster:
    """Size of a cluster. Each role has dedicated machines; each shard has `cores` cores."""

    nodes: int
    shards: int
    brokers: int
    workers: int
    cores: int = 8
    broker_cores: int = 8

    @property
    def all_cores(self) -> int:
        return self.nodes + self.workers + self.cores * self.shards + self.broker_cores * self.brokers


CLUSTERS = (
    Cluster(nodes=2, shards=1, brokers=3, workers=12, broker_cores=1),
    Cluster(nodes=3, shards=2, brokers=3, workers=12),
    Cluster(nodes=6, shards=2, brokers=3, workers=24),
    Cluster(nodes=12, shards=4, brokers=6, workers=48),
    Cluster(nodes=24, shards=8, brokers=6, workers=96),
)

MODEST = Cluster(nodes=2, shards=1, brokers=3, workers=2, cores=2, broker_cores=2)


def costs(values: dict[str, float], burst: str) -> dict[str, float]:
    """Return the CPU seconds per run of each role in a burst."""
    return {role: max(values[f"{burst}, CPU of {role}"], 1.0) / 1e6 for role in (*ROLES, "target")}


def stations(cost: dict[str, float], cluster: Cluster | None) -> tuple[list[Station], dict[str, float]]:
    """Return the stations and the cores per host of a cluster, or of the two-core benchmark machine for `None`."""
    if cluster is None:
        same_host = {"host": "one"}
        pipeline = [
            Station(name="node", cost=cost["node"], processes=1, **same_host),
            Station(name="firing", cost=cost["postgres"] * FIRING, processes=1, **same_host),
            Station(name="broker", cost=cost["rabbitmq"], processes=2, **same_host),
            Station(name="claims", cost=cost["postgres"] * (1 - FIRING), processes=2, **same_host),
            Station(name="hosts", cost=cost["target"], processes=1, **same_host),
            Station(name="worker", cost=cost["worker"], processes=1, **same_host),
        ]
        return pipeline, {"one": 2.0}
    database, broker = cluster.shards * cluster.cores, cluster.brokers * cluster.broker_cores
    pipeline = [
        Station(name="node", cost=cost["node"], processes=cluster.nodes, host="nodes"),
        Station(
            name="firing",
            cost=cost["postgres"] * FIRING,
            processes=cluster.nodes * cluster.shards,
            host="database",
        ),
        Station(name="broker", cost=cost["rabbitmq"] * REPLICAS, processes=broker, host="broker"),
        Station(name="claims", cost=cost["postgres"] * (1 - FIRING), processes=database, host="database"),
        Station(name="worker", cost=cost["worker"], processes=cluster.workers, host="workers"),
    ]
    cores = {"nodes": cluster.nodes, "database": database, "broker": broker, "workers": cluster.workers}
    return pipeline, {name: float(count) for name, count in cores.items()}


def simulated(
    cost: dict[str, float], cluster: Cluster, due: int, seconds: int = 1, jitter: int = 0
) -> tuple[float, float]:
    """Return p50 and p99 lateness for one burst of `due` runs per second, each spread over `jitter` seconds."""
    arrivals = [(float(second), float(due)) for second in range(seconds)]
    if jitter:
        pieces = jitter * 10
        arrivals = [
            (scheduled_at + n / 10, count / pieces) for scheduled_at, count in arrivals for n in range(pieces)
        ]
    distribution = lateness(arrivals, *stations(cost, cluster))
    return percentile(distribution, 0.5), percentile(distribution, 0.99)


def text(results: dict[str, Any]) -> str:
    """Render the page."""
    values = _medians(results)
    head = _HEAD.format(jobs=values["plain, large burst, jobs"])
    return head + _cores(results) + _store(values) + _burst(values) + _validation(results)


def _cores(results: dict[str, Any]) -> str:
    """Render the table of cores for average loads: a line through the two highest measured rates."""
    values = {row["figure"]: row["median"] for row in results["spread"]["figures"]}

    def cores(role: str, rate: int) -> float:
        low, high = (
            measured * values[f"{measured} a second, CPU of {role}"] / 1e6 for measured in (LOW, HIGH)
        )
        used: float = low + max(high - low, 0.0) * (rate - LOW) / (HIGH - LOW)
        return used * (REPLICAS if role == "rabbitmq" else 1) / BUSY

    rates = (LOW, SMALL, AVERAGE)
    lines = [
        "| cores for | " + " | ".join(f"{rate:,} runs/s" for rate in rates) + " |",
        "|---" + "|---:" * 3 + "|",
    ]
    for name, roles in (*((role, [role]) for role in ROLES), ("total", list(ROLES))):
        cells = (f"{sum(cores(role, rate) for role in roles):.2f}" for rate in rates)
        lines.append(f"| {name} | {' | '.join(cells)} |")
    return "".join(f"{line}\n" for line in lines)


def _store(values: dict[str, float]) -> str:
    """Render the assumptions of the CPU table and the storage requirements."""
    lines = [_STORE.format(busy=BUSY, replicas=REPLICAS, days=DAYS, average=AVERAGE, jobs=JOBS / 1e6)]
    for shape in SHAPES:
        history, job, wal = (
            values[f"{shape}, large burst, {name}"]
            for name in ("a run in the history", "a job", "WAL of a run")
        )
        terabytes = AVERAGE * 86_400 * DAYS * history / 1e12
        lines.append(
            f"| {shape} | {history:,.0f} bytes | {terabytes:.1f} TB | {math.ceil(terabytes)} | {job:,.0f} bytes | {JOBS * job / 1e9:.0f} GB |"
            f" {wal:,.0f} bytes | {AVERAGE * 86_400 * wal / 1e9:,.0f} GB |\n"
        )
    return "".join(lines)


def _burst(values: dict[str, float]) -> str:
    """Render the section on bursts, for clusters of several sizes."""
    by_shape = {shape: costs(values, f"{shape}, large burst") for shape in SHAPES}
    plain, usual = (simulated(cost, MODEST, MIDNIGHT)[1] for cost in by_shape.values())
    seconds = [
        sum(cost[role] * (REPLICAS if role == "rabbitmq" else 1) for role in ROLES) * PEAK
        for cost in by_shape.values()
    ]
    lines = [
        _PEAK.format(
            peak=PEAK, midnight=MIDNIGHT, plain=plain, usual=usual, nodes=MODEST.nodes, workers=MODEST.workers,
            cores=MODEST.cores, brokers=MODEST.brokers, all=MODEST.all_cores, slots=SLOTS, seconds=seconds,
            host_slots=SLOTS_PER_TARGET,
        )
    ]  # fmt: skip
    for (shape, cost), cluster in product(by_shape.items(), CLUSTERS):
        percentiles = [
            simulated(cost, cluster, PEAK),
            *(simulated(cost, cluster, PEAK, 10, jitter) for jitter in (0, 60)),
        ]
        cells = " | ".join(f"{p50:.1f} s, {p99:.1f} s" for p50, p99 in percentiles)
        lines.append(
            f"| {shape} | {cluster.nodes} | {cluster.shards} × {cluster.cores} | {cluster.brokers} × {cluster.broker_cores} |"
            f" {cluster.workers} | {cluster.all_cores} | {cells} |\n"
        )
    return "".join(lines)


def measured(results: dict[str, Any]) -> list[tuple[str, int, tuple[float, float], tuple[float, float]]]:
    """Return the shape, size, measured lateness and simulated lateness (p50 and p99) of each measured burst."""
    values, comparisons = _medians(results), []
    for shape, size in product(SHAPES, ("burst", "large burst")):
        count, p50, p99 = (
            values[f"{shape}, {size}, {name}"] for name in ("jobs", "lateness p50", "lateness p99")
        )
        distribution = lateness([(0.0, count)], *stations(costs(values, f"{shape}, {size}"), None))
        comparisons.append(
            (shape, int(count), (p50, p99), (percentile(distribution, 0.5), percentile(distribution, 0.99)))
        )
    return comparisons


def _medians(results: dict[str, Any]) -> dict[str, float]:
    return {row["figure"]: row["median"] for row in results["shapes"]["figures"]}


def bound(seconds: float) -> str:
    """Format an upper bound, which is rounded up."""
    return f"{math.ceil(seconds * 10) / 10:.1f} s"


def _validation(results: dict[str, Any]) -> str:
    return _VALIDATION + "".join(
        f"| {shape} | {count:,} | {', '.join(map(bound, observed))} | {', '.join(map(bound, predicted))} |\n"
        for shape, count, observed, predicted in measured(results)
    )


_HEAD = """# Capacity planning

This page estimates the cores and the storage that a load needs. The figures for average load come from a benchmark of
[runs that are due one by one](../internals/benchmarks.md#runs-one-by-one). The figures for storage and bursts come from a benchmark
in which {jobs:,.0f} jobs are due together.

[Performance](performance.md) describes the machine and the method. It also defines the two kinds of measured jobs, *plain* and *usual*.

## Average load

The table shows how many cores each component needs:

"""
_STORE = """
- The counts keep the cores {busy:.0%} busy.
- They assume that RabbitMQ keeps {replicas} copies of each message, and that each copy costs as much as the one that was measured.
- The benchmark measures 100 and 500 runs a second. Its jobs send GET requests and have the overlap policy `skip`. The counts for other rates
  are extrapolated linearly.
- Each additional node adds some load, because every node creates its runs in eight batches a second.
- A retry costs PostgreSQL several times as much as a first attempt, because retries become due between these batches and are handled separately.

## Storage

The table assumes {average:,} runs a second and {days} days of history. Sizes include indexes, and dead rows that vacuum has not yet removed
after a burst. The stored responses of your targets need additional space.

A [shard](scaling.md) is one PostgreSQL database. The table gives enough shards to keep each below a terabyte, so that you can back it up and
restore it in time. Lowering `TOCSIN_RETENTION_DAYS` is cheaper than adding hardware.

| jobs | a run | history | shards | a job | {jobs:.0f} million jobs | WAL of a run | WAL a day |
|---|---:|---:|---:|---:|---:|---:|---:|
"""
_PEAK = """
The WAL (PostgreSQL's write-ahead log) grows faster after each checkpoint, because PostgreSQL then writes every changed page in full once.

## Bursts

The figures in this section are simulated. Consider a small cluster with {all} cores, which tolerates the loss of any one node, worker or broker:

- {nodes} nodes and {workers} workers with one core each
- {brokers} brokers and one database with {cores} cores each

If {midnight:,} runs are due at midnight, this cluster starts 99% of them within {plain:.1f} s for plain jobs, or within {usual:.1f} s for usual jobs.

**Slow calls** need worker slots rather than cores. A worker process has {slots:,} slots (`TOCSIN_WORKER_SLOTS`), of which one host gets
[up to {host_slots}](../reference/task-kinds.md#slots). For a steady load on one host, you need at least *runs per second × seconds per call ÷ {host_slots}* worker processes.
The figures below are for the hosts of the benchmark, for which a worker runs out of CPU before it runs out of slots.

A burst of {peak:,} runs needs {seconds[0]:.0f} s of CPU for plain jobs and {seconds[1]:.0f} s for usual jobs.
To start the usual jobs within one second, you therefore need at least {seconds[1]:.0f} cores. Each worker also pays for its own [TLS handshakes](scaling.md#bursts), so
many workers with few runs each are slower than the table says.

The table shows how late runs start, as median and 99th percentile, for three loads:

- **One burst** has {peak:,} runs.
- **Ten bursts** of that size follow each other, one each second.
- **Ten bursts, jitter** is the same load with `jitter: 60s`, which spreads each burst over a minute.

| jobs | nodes | shards | brokers | workers | cores | one burst | ten bursts | ten bursts, jitter |
|---|---:|---:|---:|---:|---:|---|---|---|
"""
_VALIDATION = """
Each node and each worker is one process with one core. The columns for shards and brokers show machines × cores.

Workers are the first bottleneck. They keep no state, so you can add workers before the top of the hour and remove them afterwards.

## Simulation accuracy

The table compares measured and simulated lateness, as median and 99th percentile. All components share two cores.

| jobs | due together | measured | simulated |
|---|---:|---|---|
"""
