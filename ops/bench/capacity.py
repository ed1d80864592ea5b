"""Generator of docs/capacity.md: the hardware needed for the target load, from the measured cost of a run.

`page.py` writes the page together with docs/performance.md.

The costs come from docs/performance/figures.json. No benchmark here can measure a cluster with dozens of cores at the
top of an hour, so `simulation.py` simulates it. The simulation is validated against the two measured loads.
"""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import Any

from simulation import Station, lateness, percentile

from tocsin.config.settings import Settings

# Fraction of PostgreSQL's work per run that is spent on firing. Measured: a run that is already queued costs 76 µs,
# compared with 186 µs from trigger to completion.
FIRING = 0.6
AVERAGE, PEAK, DAYS, JOBS = 2_000, 50_000, 30, 10_000_000
SMALL, MIDNIGHT = 300, 5_000  # load of a single company: runs per second, and runs due at midnight
SLOTS = Settings.model_fields["worker_slots"].default
BUSY = 0.5  # target for the average CPU utilisation
NEEDS = {"steady", "peak", "failures"}  # benchmarks that the page requires
ROLES = ("node", "postgres", "rabbitmq", "worker")
REPLICAS = 3  # copies of each message in RabbitMQ; each is assumed to cost as much as the one measured


@dataclass(frozen=True, slots=True, kw_only=True)
class Cluster:
    """Size of a cluster. Each role has dedicated machines; each shard and broker has `cores` cores."""

    nodes: int
    shards: int
    brokers: int
    workers: int
    cores: int = 8

    @property
    def all_cores(self) -> int:
        return self.nodes + self.workers + self.cores * (self.shards + self.brokers)


CLUSTERS = (
    Cluster(nodes=3, shards=2, brokers=3, workers=12),
    Cluster(nodes=6, shards=2, brokers=3, workers=24),
    Cluster(nodes=8, shards=4, brokers=6, workers=48),
)

MODEST = Cluster(nodes=2, shards=1, brokers=3, workers=2, cores=2)


def costs(results: dict[str, Any], bench: str = "peak") -> dict[str, float]:
    """Return the CPU seconds per run for each role, summed over the role's processes."""
    by_role: dict[str, float] = {}
    for row in results[bench]["figures"]:
        if row["figure"].startswith("CPU of "):
            role = row["figure"].removeprefix("CPU of ").rstrip(" 0123456789")
            by_role[role] = by_role.get(role, 0.0) + row["median"] / 1e6
    return by_role


def stations(
    cost: dict[str, float], cluster: Cluster | None, workers: int = 1
) -> tuple[list[Station], dict[str, float]]:
    """Return the stations and the cores per host of a cluster, or of the two-core benchmark machine for `None`."""
    if cluster is None:
        same_host = {"host": "one"}
        pipeline = [
            Station(name="node", cost=cost["node"], processes=1, **same_host),
            Station(name="firing", cost=cost["postgres"] * FIRING, processes=1, **same_host),
            Station(name="broker", cost=cost["rabbitmq"], processes=2, **same_host),
            Station(name="claims", cost=cost["postgres"] * (1 - FIRING), processes=2 * workers, **same_host),
            Station(name="worker", cost=cost["worker"] + cost["target"], processes=workers, **same_host),
        ]
        return pipeline, {"one": 2.0}
    database, broker = cluster.shards * cluster.cores, cluster.brokers * cluster.cores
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


def measured(results: dict[str, Any]) -> list[tuple[str, int, tuple[float, float], tuple[float, float]]]:
    """Return the name, rate, measured lateness and simulated lateness (p50 and p99) of both measured loads."""
    comparisons = []
    for bench, rate, workers in (("steady", 1000, 1), ("peak", 2000, 2)):
        rows = {row["figure"]: row["median"] for row in results[bench]["figures"]}
        observed = (rows["end to end, start lateness p50"], rows["end to end, start lateness p99"])
        pipeline, cores = stations(costs(results, bench), None, workers)
        distribution = lateness([(float(second), float(rate)) for second in range(30)], pipeline, cores)
        comparisons.append(
            (bench, rate, observed, (percentile(distribution, 0.5), percentile(distribution, 0.99)))
        )
    return comparisons


def text(results: dict[str, Any]) -> str:
    """Render the page."""
    cost = costs(results)
    return "".join(
        [_HEAD, _cores(cost), _store(results, cost), _burst(cost), _VALIDATION, *_validation_rows(results)]
    )


def _cores(cost: dict[str, float]) -> str:
    """Render the table of CPU time per run and cores needed for two loads."""
    busy = {role: cost[role] * (REPLICAS if role == "rabbitmq" else 1) / BUSY for role in ROLES}
    rows = [(role, cost[role], busy[role]) for role in ROLES]
    rows.append(("total", sum(cost[role] for role in ROLES), sum(busy.values())))
    head = f"| | CPU per run | cores for {SMALL:,}/s | cores for {AVERAGE:,}/s |\n|---|---:|---:|---:|\n"
    return head + "".join(
        f"| {role} | {run * 1e6:,.0f} µs | {cores * SMALL:.1f} | {cores * AVERAGE:.1f} |\n"
        for role, run, cores in rows
    )


def _store(results: dict[str, Any], cost: dict[str, float]) -> str:
    """Render the assumptions of the CPU table and the storage requirements."""
    history = _value(results, ("endurance", "steady"), "a run in the history")
    jobs = ""
    if "size" in results:
        job = _value(results, ("size",), "job and trigger with indexes")
        jobs = _JOBS.format(jobs=JOBS / 1e6, job=job, gigabytes=JOBS * job / 1e9)
    wal = _value(results, ("endurance", "steady"), "WAL")
    runs = AVERAGE * 86_400 * DAYS
    return _STORE.format(
        average=AVERAGE, days=DAYS, runs=runs / 1e9, history=history, terabytes=runs * history / 1e12,
        shards=math.ceil(runs * history / 1e12), jobs=jobs, wal=wal,
        daily=AVERAGE * 86_400 * wal / 1e9, second=AVERAGE * wal / 1e6, busy=BUSY, replicas=REPLICAS,
        together=cost["postgres"] * 1e6, scattered=costs(results, "failures")["postgres"] * 1e6,
    )  # fmt: skip


def _burst(cost: dict[str, float]) -> str:
    """Render the section on bursts, for clusters of several sizes."""
    p50, p99 = simulated(cost, MODEST, MIDNIGHT)
    lines = [
        _PEAK.format(
            peak=PEAK, midnight=MIDNIGHT, p50=p50, p99=p99, nodes=MODEST.nodes, workers=MODEST.workers,
            cores=MODEST.cores, brokers=MODEST.brokers, all=MODEST.all_cores, slots=SLOTS,
        )
    ]  # fmt: skip
    for cluster in CLUSTERS:
        percentiles = [simulated(cost, cluster, PEAK, *scenario) for scenario in ((1, 0), (10, 0), (10, 60))]
        cells = " | ".join(f"{p50:.1f} s, {p99:.1f} s" for p50, p99 in percentiles)
        lines.append(
            f"| {cluster.nodes} | {cluster.shards} × {cluster.cores} | {cluster.brokers} × {cluster.cores} |"
            f" {cluster.workers} | {cluster.all_cores} | {cells} |\n"
        )
    return "".join(lines)


def _validation_rows(results: dict[str, Any]) -> list[str]:
    return [
        f"| {bench} | {rate:,} | {observed[0]:.2f} s, {observed[1]:.2f} s | {predicted[0]:.2f} s, {predicted[1]:.2f} s |\n"
        for bench, rate, observed, predicted in measured(results)
    ]


def _value(results: dict[str, Any], benches: tuple[str, ...], figure: str) -> float:
    """Return a figure's median from the first of `benches` that has results."""
    rows = next(results[bench]["figures"] for bench in benches if bench in results)
    return float(next(row["median"] for row in rows if row["figure"] == figure))


_HEAD = """# Capacity planning

`make bench` generates this page from the [benchmark results](dev/benchmarks.md). Core counts refer to the machine named there.
For your hardware, run `make bench ARGS="--only peak"` and scale the figures.

## Average load

"""
_STORE = """
The core counts assume {busy:.0%} utilisation and {replicas} copies of each message in RabbitMQ. One copy was measured, and each
further copy is assumed to cost the same. Runs that are due together share SQL statements. Runs that arrive individually,
such as retries, cost PostgreSQL more: {scattered:,.0f} µs instead of {together:,.0f} µs when [a fifth of the calls fail](dev/benchmarks.md#retries).

**History.** {days} days at {average:,} runs per second produce {runs:.1f} billion runs of {history:,.0f} bytes each, including indexes:
{terabytes:.1f} TB, plus the responses of your targets. One PostgreSQL server can handle the CPU load. To keep each database below
a terabyte, so that it can be copied and restored in time, use {shards} [shards](scaling.md). Lowering
`TOCSIN_RETENTION_DAYS` is cheaper than adding hardware.

{jobs}**WAL.** A run writes at least {wal:,.0f} bytes: {second:.1f} MB per second, or {daily:,.0f} GB per day for each archive destination.
The first change to a page after a checkpoint also writes the whole page.

"""
_JOBS = """**Jobs.** {jobs:.0f} million jobs with their triggers take {gigabytes:.0f} GB ({job:,.0f} bytes each).

"""
_PEAK = """## Bursts

The figures in this section are simulated. If {midnight:,} runs are due at midnight, a small cluster starts half of them within
{p50:.1f} s and 99% within {p99:.1f} s. This cluster tolerates the loss of any one node, worker or broker. It has {all} cores in total:
{nodes} nodes and {workers} workers with one core each, and {brokers} brokers and a database with {cores} cores each.

**Slow calls** need worker slots rather than cores: a worker process runs {slots} calls concurrently (`TOCSIN_WORKER_SLOTS`).
You need at least *runs per second × seconds per call ÷ {slots}* worker processes, and *runs due ÷ {slots}* to start a whole
burst immediately. The figures below assume that targets respond immediately.

The table shows the p50 and p99 start lateness for bursts of {peak:,} runs with the same scheduled time: a single burst, one
burst per second for ten seconds, and the same ten bursts with `jitter: 60s`.

| nodes | shards | brokers | workers | cores | one burst | ten bursts | ten bursts, jitter |
|---:|---:|---:|---:|---:|---|---|---|
"""
_VALIDATION = """
Each node and worker is one process with one core. Shards and brokers are given as machines × cores. Workers are the first
bottleneck, and they are stateless: add workers before the top of the hour and remove them afterwards.

## Simulation accuracy

Measured and simulated p50 and p99 start lateness, with all components sharing two cores:

| | runs per second | measured | simulated |
|---|---:|---|---|
"""
