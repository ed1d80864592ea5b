"""Fail-over in figures: a node killed, stopped in order, joining, frozen past its session; and the cluster at rest.

    make failover [ARGS="--jobs 60"]

The cluster has 3 ZooKeeper servers, 1 RabbitMQ, 2 PostgreSQL servers, 3 nodes and 2 workers; jobs run every second.
Lateness is measured from the scheduled time to the arrival at the witness, so it includes queueing, claim and
request. Prints one line per measurement. The witness's log is read after the jobs are paused and all runs have
ended, so that no request is in flight.
"""

from __future__ import annotations

import argparse
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

import httpx
import psycopg

from chaos.cluster import Cluster, Member, Shape, count_in_logs
from chaos.history import Arrival, instant
from chaos.trial import arrivals, pending
from tests.support.process_table import cpu_seconds

_SHAPE = Shape(nodes=3, workers=2, databases=2, rabbits=1, zookeepers=3)
Report = Callable[[], None]


def owners(cluster: Cluster) -> dict[int, str]:
    """Return the owner of each partition according to the databases."""
    owner_by_partition: dict[int, str] = {}
    size = 1024 // len(cluster.databases)
    for number, database in enumerate(cluster.databases):
        with psycopg.connect(database.url) as conn:
            for partition, owner in conn.execute("SELECT partition_id, owner FROM partitions"):
                if partition // size == number:
                    owner_by_partition[partition] = owner or ""
    return owner_by_partition


def node_of(member: Member) -> str:
    """Return the node ID that the member logged last."""
    lines = [line for line in member.alive.text().splitlines() if "beat_ready node=" in line]
    return lines[-1].partition("node=")[2].split()[0]


def jobs(cluster: Cluster, count: int) -> None:
    """Create jobs that run every second."""
    for number in range(count):
        document = {
            "name": f"tick-{number}",
            "task": {"http": {"url": f"{cluster.witness.url}/ok"}},
            "schedule": {"every": "1s", "anchor": instant(int(time.time())).isoformat()},
            "catchUp": "all",
        }
        httpx.post(f"{cluster.api_url}/jobs", json=document, timeout=30).raise_for_status()


def lateness(cluster: Cluster, since: float, until: float, partitions: set[int] | None = None) -> list[float]:
    """Return the sorted delays in seconds of first arrivals, for runs of `partitions` scheduled in the window."""
    first: dict[tuple[str, int], Arrival] = {}
    for arrival in arrivals(cluster.witness.log_path, since):
        first.setdefault(arrival.run, arrival)
    in_window = [a for a in first.values() if since <= a.scheduled_us / 1e6 < until]
    if partitions is not None:
        in_window = [a for a in in_window if int(a.job_id[-3:], 16) & 1023 in partitions]
    return sorted(a.at - a.scheduled_us / 1e6 for a in in_window)


def tell(label: str, values: list[float]) -> None:
    p50, p99 = values[len(values) // 2], values[min(len(values) - 1, int(len(values) * 0.99))]
    print(
        f"{label:<44} p50 {p50:.3f} s  p99 {p99:.3f} s  max {values[-1]:.3f} s  of {len(values)} runs",
        flush=True,
    )


def repeated(cluster: Cluster, since: float, until: float) -> int:
    """Count the duplicate arrivals of attempts whose scheduled time is in the window."""
    all_arrivals = arrivals(cluster.witness.log_path, since)
    attempts = [(a.run, a.attempt) for a in all_arrivals if since <= a.scheduled_us / 1e6 < until]
    return len(attempts) - len(set(attempts))


def missing(cluster: Cluster, since: float, until: float, count: int) -> int:
    """Count the scheduled times in the window without an arrival, for `count` jobs that run every second."""
    arrived_runs = {(a.job_id, a.scheduled_us) for a in arrivals(cluster.witness.log_path, since)}
    first, last = int(since) + 1, int(until)
    return count * (last - first) - sum(
        first <= scheduled_us / 1e6 < last for _, scheduled_us in arrived_runs
    )


def killed(cluster: Cluster, count: int) -> Report:
    """Kill one of three nodes with SIGKILL."""
    member = cluster.members["beat1"]
    partitions = {partition for partition, owner in owners(cluster).items() if owner == node_of(member)}
    begun = time.time()
    member.alive.kill()
    time.sleep(15)
    until = time.time()
    cluster.start(member)

    def report() -> None:
        tell(
            f"kill -9: its {len(partitions)} partitions", lateness(cluster, begun - 1, begun + 6, partitions)
        )
        other_partitions = set(range(1024)) - partitions
        tell("kill -9: the others meanwhile", lateness(cluster, begun - 1, begun + 6, other_partitions))
        lost, duplicates = missing(cluster, begun, until, count), repeated(cluster, begun, until)
        print(f"kill -9: missing {lost}, repeated {duplicates}")

    return report


def stopped(cluster: Cluster, count: int) -> Report:
    """Stop a node under load with SIGTERM."""
    time.sleep(8)
    baseline_start = time.time()
    time.sleep(8)
    begun = time.time()
    member = cluster.members["beat2"]
    member.alive.terminate()
    time.sleep(8)
    cluster.start(member)
    time.sleep(6)

    def report() -> None:
        tell("before a SIGTERM", lateness(cluster, baseline_start, baseline_start + 7))
        tell("SIGTERM: all runs", lateness(cluster, begun, begun + 6))
        lost, duplicates = missing(cluster, begun, begun + 6, count), repeated(cluster, begun, begun + 8)
        print(f"SIGTERM: missing {lost}, repeated {duplicates}")

    return report


def joined(cluster: Cluster) -> Report:
    """Add a fourth node."""
    before = owners(cluster)
    member = cluster.add("beat", "fourth")
    begun = time.time()
    cluster.start(member)
    time.sleep(12)
    after = owners(cluster)
    moved = sum(before[p] != after[p] for p in before)
    gained = sum(owner == node_of(member) for owner in after.values())
    print(f"join: {moved} partitions moved, the new node has {gained}, the least possible is {1024 // 4}")
    member.alive.terminate()
    time.sleep(6)
    return lambda: tell("join: all runs", lateness(cluster, begun, begun + 10))


def frozen(cluster: Cluster) -> Report:
    """Freeze a node just before a firing transaction, and resume it after its session has expired."""
    member = cluster.members["beat0"]
    member.alive.terminate()
    begun = time.time()
    member.env["TOCSIN_CRASH_AT"] = "before-firing:6:STOP"
    cluster.start(member, wait=False)
    time.sleep(18)  # the node stops itself within about a second, so its 3 s session has long expired
    member.alive.resume()
    time.sleep(8)
    fenced = count_in_logs(member, r"partitions_fenced")
    rejected = sum(
        int(line.rpartition("count=")[2])
        for line in member.alive.text().splitlines()
        if "partitions_fenced" in line
    )
    print(
        f"SIGSTOP past the session: {fenced} transactions met another epoch, {rejected} partitions refused to them"
    )
    until = time.time()
    return lambda: print(f"SIGSTOP past the session: repeated {repeated(cluster, begun, until)}")


def quiet(cluster: Cluster, timeout: float = 120.0) -> None:
    """Remove every schedule and wait until every run has ended. Raises RuntimeError on timeout."""
    for job in httpx.get(f"{cluster.api_url}/jobs", params={"limit": 1000}, timeout=30).json()["items"]:
        httpx.patch(
            f"{cluster.api_url}/jobs/{job['jobId']}", json={"schedule": None}, timeout=30
        ).raise_for_status()
    deadline = time.monotonic() + timeout
    while any(pending(database.url)[1] for database in cluster.databases):
        if time.monotonic() > deadline:
            raise RuntimeError(f"runs have not ended {timeout:.0f} s after the last schedule was removed")
        time.sleep(0.5)


def at_rest(cluster: Cluster, seconds: float = 20.0) -> None:
    """Print the CPU usage and transaction rate of the idle cluster."""
    for job in httpx.get(f"{cluster.api_url}/jobs", params={"limit": 1000}, timeout=30).json()["items"]:
        httpx.delete(f"{cluster.api_url}/jobs/{job['jobId']}", timeout=30)
    time.sleep(10)
    members = [m for m in cluster.members.values() if m.process is not None and m.process.running]
    cpu, transactions, begun = _cpu(members), _transactions(cluster), time.monotonic()
    time.sleep(seconds)
    elapsed = time.monotonic() - begun
    for member, before in zip(members, cpu, strict=True):
        print(f"at rest: {member.name:<10} {100 * (_cpu([member])[0] - before) / elapsed:.1f} % of a core")
    for number, (before, after) in enumerate(zip(transactions, _transactions(cluster), strict=True)):
        print(f"at rest: shard {number}    {(after - before) / elapsed:.1f} transactions a second")


def _cpu(members: list[Member]) -> list[float]:
    return [cpu_seconds(member.alive.pid) for member in members]


def _transactions(cluster: Cluster) -> list[int]:
    counts = []
    for database in cluster.databases:
        with psycopg.connect(database.url) as conn:
            row = conn.execute(
                "SELECT xact_commit + xact_rollback FROM pg_stat_database WHERE datname = current_database()"
            ).fetchone()
        assert row is not None
        counts.append(row[0])
    return counts


def main() -> int:
    """Run each measurement once."""
    parser = argparse.ArgumentParser(prog="make failover", description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--jobs", type=int, default=60)
    count = parser.parse_args().jobs
    with (
        tempfile.TemporaryDirectory(prefix="tocsin-failover-") as directory,
        Cluster(Path(directory), _SHAPE) as cluster,
    ):
        jobs(cluster, count)
        time.sleep(10)
        reports = [killed(cluster, count), stopped(cluster, count), joined(cluster), frozen(cluster)]
        quiet(cluster)
        for report in reports:
            report()
        at_rest(cluster)
    return 0


if __name__ == "__main__":
    sys.exit(main())
