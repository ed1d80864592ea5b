"""Generator of docs/operation/capacity.md: the hardware needed for the target load, from the measured cost of a run.

`page.py` writes the page together with docs/operation/performance.md.

The costs come from docs/internals/figures.json. No benchmark here can measure a cluster with dozens of cores at the
top of an hour, so `simulation.py` simulates it. The simulation is validated against the measured bursts.
"""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import Any

from simulation import Station, lateness, percentile

from tocsin.config.queues import MAX_SPREAD
from tocsin.config.settings import SLOTS_PER_TARGET, Settings

# Fraction of PostgreSQL's work per run that is spent on firing. Measured: a run that is already queued costs 76 µs,
# compared with 186 µs from trigger to completion.
FIRING = 0.6
AVERAGE, PEAK, DAYS, JOBS = 2_000, 50_000, 30, 10_000_000
SMALL, MIDNIGHT = 500, 5_000  # load of a single company: runs per second, and runs due at midnight
LOW = 100  # runs per second
SLOTS = Settings.model_fields["worker_slots"].default
GOAL = 2.0  # seconds within which 99 % of the peak's runs should start
CALL_SECONDS = 0.5  # mean response time of the hosts in `witness.py`
BUSY = 0.5  # target for the average CPU utilisation
SHAPES = ("plain", "usual")
ROLES = ("node", "postgres", "rabbitmq", "worker")
SHARD_CORES = 8
REPLICAS = 3  # copies of each message in RabbitMQ; each is assumed to cost as much as the one measured


@dataclass(frozen=True, slots=True, kw_only=True)
class Cluster:
    """Size of a cluster. Each role has dedicated machines; each shard has `cores` cores."""

    nodes: int
    shards: int
    brokers: int
    workers: int
    cores: int = SHARD_CORES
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


def peak_costs(values: dict[str, float]) -> dict[str, float]:
    """Return the costs of the wide cluster, with its WAL and the further handshakes of a burst that starts within GOAL."""
    cost = costs(values, "wide")
    measured_share = values["wide, connections"] / values["wide, jobs called"]
    further_handshakes = max(CALL_SECONDS / GOAL - measured_share, 0.0)
    cost["worker"] += further_handshakes * values["CPU of a handshake"] / 1e6
    return cost | {"wal": values["serial, WAL"] / 1e6}


def benchmark_stations(
    cost: dict[str, float], nodes: int = 1, workers: int = 1
) -> tuple[list[Station], dict[str, float]]:
    """Return the stations and the cores of the benchmark machine, on which everything shares two cores."""
    pipeline = [
        Station(name="node", cost=cost["node"], processes=nodes, host="one"),
        Station(name="firing", cost=cost["postgres"] * FIRING, processes=nodes, host="one"),
        Station(name="broker", cost=cost["rabbitmq"], processes=2, host="one"),
        Station(name="claims", cost=cost["postgres"] * (1 - FIRING), processes=2, host="one"),
        Station(name="hosts", cost=cost["target"], processes=1, host="one"),
        Station(name="worker", cost=cost["worker"], processes=workers, host="one"),
    ]
    return pipeline, {"one": 2.0}


def stations(cost: dict[str, float], cluster: Cluster) -> tuple[list[Station], dict[str, float]]:
    """Return the stations of a cluster, and the cores per host."""
    database, broker = cluster.shards * cluster.cores, cluster.brokers * cluster.broker_cores
    pipeline = [
        Station(name="node", cost=cost["node"], processes=cluster.nodes, host="nodes"),
        Station(
            name="firing",
            cost=cost["postgres"] * FIRING,
            processes=cluster.nodes * cluster.shards,
            host="database",
        ),
        Station(name="WAL", cost=cost["wal"], processes=cluster.shards, host="disks"),
        Station(name="broker", cost=cost["rabbitmq"] * REPLICAS, processes=broker, host="broker"),
        Station(name="claims", cost=cost["postgres"] * (1 - FIRING), processes=database, host="database"),
        Station(name="worker", cost=cost["worker"], processes=cluster.workers, host="workers"),
    ]
    cores = {"nodes": cluster.nodes, "database": database, "broker": broker, "workers": cluster.workers}
    cores["disks"] = cluster.shards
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


def smallest_cluster(cost: dict[str, float]) -> Cluster:
    """Return the smallest cluster that starts the peak within GOAL, and can lose a node, a worker or a broker."""

    def sized_for(seconds: float) -> Cluster:
        cores = {role: cost[role] * PEAK / seconds for role in ROLES}
        return Cluster(
            nodes=max(math.ceil(cores["node"]), 2),
            shards=math.ceil(max(cores["postgres"] / SHARD_CORES, cost["wal"] * PEAK / seconds)),
            brokers=REPLICAS,
            broker_cores=math.ceil(cores["rabbitmq"]),
            workers=max(math.ceil(cores["worker"]), 2),
        )

    candidates = (sized_for(GOAL * percent / 100) for percent in range(100, 0, -1))
    return next(cluster for cluster in candidates if simulated(cost, cluster, PEAK)[1] <= GOAL)


def serial_limits(values: dict[str, float], cluster: Cluster) -> list[tuple[str, float, str, int]]:
    """Return each serial resource with its seconds per run, what it exists for, and its number in the cluster."""
    resources = (
        ("firing", "firing thread", "node", cluster.nodes),
        ("WAL", "WAL", "shard", cluster.shards),
        ("NOTIFY", "lock of `NOTIFY`", "shard", cluster.shards),
        ("queue", "leader of a queue", "queue", MAX_SPREAD),
        ("coordinator", "ZooKeeper", "cluster", 1),
        ("permits", "granting of permits", "team", 1),
    )
    return [(name, values[f"serial, {figure}"] / 1e6, unit, count) for figure, name, unit, count in resources]


def text(results: dict[str, Any]) -> str:
    """Render the page."""
    values = _medians(results)
    head = _HEAD.format(jobs=values["plain, large burst, jobs"])
    return (
        head
        + _cores(values)
        + _store(values)
        + _burst(values)
        + _serial(values)
        + _validation(results)
        + _OWN_MACHINES
    )


def steady_rates(values: dict[str, float]) -> list[int]:
    """Return the runs per second that `spread.py` has measured, in ascending order."""
    return sorted(int(figure.split()[0]) for figure in values if figure.endswith(" a second, lateness p99"))


def _cores(values: dict[str, float]) -> str:
    """Render the table of cores for average loads."""

    def cores(role: str, rate: int) -> float:
        # A run costs less at a higher rate, so the nearest lower rate gives an upper bound.
        measured = max(measured for measured in steady_rates(values) if measured <= rate)
        used = rate * values[f"{measured} a second, CPU of {role}"] / 1e6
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
    lines = [
        _STORE.format(
            busy=BUSY,
            replicas=REPLICAS,
            highest=steady_rates(values)[-1],
            days=DAYS,
            average=AVERAGE,
            gigabytes=values["jobs and triggers with indexes"],
        )
    ]
    for shape in SHAPES:
        history, job, wal = (
            values[f"{shape}, large burst, {name}"]
            for name in ("a run in the history", "a job", "WAL of a run")
        )
        terabytes = AVERAGE * 86_400 * DAYS * history / 1e12
        lines.append(
            f"| {shape} | {history:,.0f} bytes | {terabytes:.1f} TB | {math.ceil(terabytes)} | {job:,.0f} bytes |"
            f" {wal:,.0f} bytes | {AVERAGE * 86_400 * wal / 1e9:,.0f} GB |\n"
        )
    return "".join(lines)


def _burst(values: dict[str, float]) -> str:
    """Render the section on bursts, for clusters of several sizes."""
    cost = peak_costs(values)
    smallest = smallest_cluster(cost)
    lines = [
        _PEAK.format(
            peak=PEAK, goal=GOAL, smallest=smallest, midnight=MIDNIGHT, modest=MODEST,
            modest_p99=simulated(cost, MODEST, MIDNIGHT)[1], slots=SLOTS, host_slots=SLOTS_PER_TARGET,
            jobs=values["jobs held"], burst=values["wide, jobs called"], shards=values["shards"], nodes=values["nodes"],
            workers=values["workers"], cpu=values["wide, CPU of a run"], handshake=values["CPU of a handshake"] / 1000,
            calls=GOAL / CALL_SECONDS,
        )
    ]  # fmt: skip
    for cluster in sorted({*CLUSTERS, smallest}, key=lambda cluster: cluster.all_cores):
        percentiles = [
            simulated(cost, cluster, PEAK),
            *(simulated(cost, cluster, PEAK, 10, jitter) for jitter in (0, 60)),
        ]
        cells = " | ".join(f"{p50:.1f} s, {p99:.1f} s" for p50, p99 in percentiles)
        lines.append(
            f"| {cluster.nodes} | {cluster.shards} × {cluster.cores} | {cluster.brokers} × {cluster.broker_cores} |"
            f" {cluster.workers} | {cluster.all_cores} | {cells} |\n"
        )
    return "".join(lines)


def _serial(values: dict[str, float]) -> str:
    """Render the section on resources that do one thing at a time."""
    rows = "".join(
        f"| {name} | {unit} | {seconds * 1e6:,.1f} µs | {_rate(1 / seconds)} | {count} | {_rate(count / seconds)} |\n"
        for name, seconds, unit, count in serial_limits(values, CLUSTERS[-1])
        if seconds  # a small burst may send no notification
    )
    return _SERIAL.format(rows=rows, cores=CLUSTERS[-1].all_cores, spread=MAX_SPREAD)


def _rate(runs_per_second: float) -> str:
    return f"{float(f'{runs_per_second:.2g}'):,.0f}/s"


def measured(results: dict[str, Any]) -> list[tuple[str, int, tuple[float, float], tuple[float, float]]]:
    """Return the name, size, measured lateness and simulated lateness (p50 and p99) of each burst of `peak.py`."""
    values, comparisons = _medians(results), []
    wide = (int(values["nodes"]), int(values["workers"]))
    for burst, processes in (("empty", (1, 1)), ("narrow", (1, 1)), ("wide", wide)):
        count, p50, p99 = (
            values[f"{burst}, {name}"] for name in ("jobs called", "lateness p50", "lateness p99")
        )
        distribution = lateness([(0.0, count)], *benchmark_stations(costs(values, burst), *processes))
        comparisons.append(
            (burst, int(count), (p50, p99), (percentile(distribution, 0.5), percentile(distribution, 0.99)))
        )
    return comparisons


def _medians(results: dict[str, Any]) -> dict[str, float]:
    benches = ("size", "spread", "shapes", "peak")
    return {row["figure"]: row["median"] for bench in benches for row in results[bench]["figures"]}


def bound(seconds: float) -> str:
    """Format an upper bound, which is rounded up."""
    return f"{math.ceil(seconds * 10) / 10:.1f} s"


def _validation(results: dict[str, Any]) -> str:
    return _VALIDATION + "".join(
        f"| {burst} | {count:,} | {', '.join(map(bound, observed))} | {', '.join(map(bound, predicted))} |\n"
        for burst, count, observed, predicted in measured(results)
    )


_HEAD = """# Capacity planning

This page estimates the cores and the storage that a load needs. The figures for average load come from a benchmark of
[runs that are due one by one](../internals/benchmarks.md#runs-one-by-one). The figures for storage come from a benchmark
in which {jobs:,.0f} jobs are due together.

[Performance](performance.md) describes the machine and the method. It also defines the two kinds of measured jobs, *plain* and *usual*.

## Average load

The table shows how many cores each component needs:

"""
_STORE = """
- The counts keep the cores {busy:.0%} busy.
- They assume that RabbitMQ keeps {replicas} copies of each message, and that each copy costs as much as the one that was measured.
- The benchmark measures up to {highest:,} runs a second. Its jobs send GET requests and have the overlap policy `skip`. At a higher rate, a run is assumed to cost the same.
- Each additional node adds some load, because every node creates its runs in eight batches a second.
- A retry costs PostgreSQL several times as much as a first attempt, because retries become due between these batches and are handled separately.

## Storage

The table assumes {average:,} runs a second and {days} days of history. Sizes include indexes, and dead rows that vacuum has not yet removed
after a burst. The stored responses of your targets need additional space. [Ten million jobs](../internals/benchmarks.md#ten-million-jobs) took {gigabytes:.0f} GB.

A [shard](scaling.md) is one PostgreSQL database. The table gives enough shards to keep each below a terabyte, so that you can back it up and
restore it in time. Lowering `TOCSIN_RETENTION_DAYS` is cheaper than adding hardware.

| jobs | a run | history | shards | a job | WAL of a run | WAL a day |
|---|---:|---:|---:|---:|---:|---:|
"""
_PEAK = """
The WAL (PostgreSQL's write-ahead log) grows faster after each checkpoint, because PostgreSQL then writes every changed page in full once.

## Bursts

To start 99% of {peak:,} usual jobs within {goal:.0f} s, you need about {smallest.all_cores} cores:

- {smallest.nodes} nodes and {smallest.workers} workers with one core each
- {smallest.shards} shards with {smallest.cores} cores each
- {smallest.brokers} brokers with {smallest.broker_cores} cores each, and several [queues](#serial-resources) for each tier

A cluster of {modest.all_cores} cores tolerates the loss of any one node, worker or broker. It has {modest.nodes} nodes, {modest.workers} workers, and {modest.brokers} brokers and one
database with {modest.cores} cores each. If {midnight:,} usual jobs are due at midnight, this cluster starts 99% of them within {modest_p99:.1f} s.

**Slow calls** need worker slots rather than cores. A worker process has {slots:,} slots (`TOCSIN_WORKER_SLOTS`), of which one host gets
[up to {host_slots}](../reference/task-kinds.md#slots). For a steady load on one host, you need at least *runs per second × seconds per call ÷ {host_slots}* worker processes.
The figures below are for the hosts of the benchmark, for which a worker runs out of CPU before it runs out of slots.

**The costs are measured, and the lateness is simulated.** No cluster of these sizes has been run: the simulation was [compared with measurements](#simulation-accuracy) only on two cores.
In [the benchmark](../internals/benchmarks.md#the-peak), {burst:,.0f} of {jobs:,.0f} jobs were due together. It had {shards:.0f} shards, {nodes:.0f} nodes and {workers:.0f} workers on two cores,
and a run cost {cpu:,.0f} µs of CPU. A quicker burst needs more connections, so the simulation assumes one [TLS handshake](scaling.md#bursts)
of {handshake:.1f} ms for every {calls:.0f} runs. It includes the time to write the WAL, and leaves out networks.

The table shows how late runs start, as median and 99th percentile, for three loads:

- **One burst** has {peak:,} runs.
- **Ten bursts** of that size follow each other, one each second.
- **Ten bursts, jitter** is the same load with `jitter: 60s`, which spreads each burst over a minute.

| nodes | shards | brokers | workers | cores | one burst | ten bursts | ten bursts, jitter |
|---:|---:|---:|---:|---:|---|---|---|
"""
_SERIAL = """
Each node and each worker is one process with one core. The columns for shards and brokers show machines × cores.

Workers are the first bottleneck. They keep no state, so you can add workers before the top of the hour and remove them afterwards.

## Serial resources

Some resources do one thing at a time, however many cores you have. The table shows the time that a run takes of each, and the rate at which
the resource saturates. The last two columns are for the cluster of {cores} cores. Each time includes work that other cores could do, so the
real limits are higher.

| resource | one for each | time of a run | limit of one | number | limit of all |
|---|---|---:|---:|---:|---:|
{rows}
- The WAL is measured just after a checkpoint, when a run writes three whole pages. `wal_compression = lz4` in PostgreSQL reduces it to 40%, and a faster disk also raises the limit.
- A tier has one queue by default. Set `TOCSIN_QUEUE_SPREAD`, up to {spread}, if your bursts exceed the limit of one.
- Runs do not use ZooKeeper. Its time is its idle work during the burst.
- Only runs with a [shared limit or a team's quota](../reference/limit-rules.md) need a permit. Each team has this limit, which more machines do not raise. The simulation assumes that the runs of a burst need none.
- Runs of different jobs change no common row or counter.
"""
_VALIDATION = """
## Simulation accuracy

The table compares measured and simulated lateness in the benchmark, as median and 99th percentile. All components share two cores.

| burst | due together | measured | simulated |
|---|---:|---|---|
"""
_OWN_MACHINES = """
## Your own machines

The benchmark runs from a checkout of tocsin. It needs about 30 GB of disk space and half an hour:

```console
$ make install services
$ .venv/bin/python ops/bench/peak.py --nodes 6 --workers 24
```

It starts the nodes, the workers and the hosts on the machine where you run it, so choose a machine with enough cores. To use your own
servers, add `--broker URL`, and `--postgres URL URL` with a superuser's URL for each shard. `--help` lists the other options.
"""
