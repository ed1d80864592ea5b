"""The design's peak: 50,000 of ten million jobs are due in one second, on two shards with ZooKeeper and RabbitMQ.

    python ops/bench/peak.py [--jobs 10000000] [--burst 50000] [--nodes 3] [--workers 8] [--rounds 3]

Each round has three bursts: one node and one worker without the other jobs, the same with them, and the wide cluster.
In a last burst of the wide cluster, a node and a worker are killed. The hosts of `witness.py` count the calls, and the
benchmark fails if a job is not called, is called early, or is repeated without a reason.

With `--postgres` and `--broker` it uses your servers, whose CPU it cannot measure. It creates two databases on each
PostgreSQL server, and drops them at the end. Give it a broker that no installation of tocsin uses.
"""

from __future__ import annotations

import argparse
import os
import signal
import socket
import ssl
import statistics
import time
from collections import Counter, defaultdict
from collections.abc import Sequence
from contextlib import ExitStack
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta
from pathlib import Path
from tempfile import TemporaryDirectory
from uuid import UUID

import httpx
import peak_jobs
import report
import serial_parts
import shapes
import stand
from peak_jobs import Shards
from report import Figure
from usage import Meter

from tests.support.rabbitmq import RabbitNode
from tests.support.zookeeper import ZooKeeperServer

ROLES = (*shapes.ROLES, "zookeeper")
_BEFORE = timedelta(seconds=4)  # in which the nodes plan the runs; their CPU time counts
_AFTER = 3  # seconds after the last call, in which hosts respond and the workers store the outcomes
_PATIENCE = timedelta(minutes=15)
_WAL_BYTES = "SELECT pg_wal_lsn_diff(pg_current_wal_lsn(), '0/0')::float8"
_LOST_ATTEMPTS = """
SELECT substr(j.name, length('job-') + 1)::int, a.lease_owner FROM attempts a JOIN jobs j USING (partition_id, job_id)
WHERE a.scheduled_at = %s AND a.reason = 'lease_expired'
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class Bed:
    """Servers and jobs that all bursts share."""

    servers: stand.Stand
    pids: dict[str, int]  # of the servers on this machine
    target: shapes.Target
    settings: dict[str, str]
    job_ids: Sequence[UUID]

    def start(
        self, stack: ExitStack, shards: Shards, nodes: int, workers: int, **settings: str
    ) -> dict[str, int]:
        """Start nodes and workers, and return their processes by names such as `node 0`."""
        roles = [*(f"beat {n}" for n in range(nodes)), *(f"worker {n}" for n in range(workers))]
        installation = replace(self.servers, database=shards.setting)
        _, pids = stand.tocsin(stack, installation, roles, **self.settings, **settings)
        return {role.replace("beat", "node"): pids[role] for role in roles}

    def make_due(self, shards: Shards, count: int) -> datetime:
        """Let this many jobs become due soon, and return the time when it is about to come."""
        due = (datetime.now(UTC) + _BEFORE + timedelta(seconds=4 + count / 5000)).replace(microsecond=0)
        peak_jobs.make_due(shards, self.job_ids[:: len(self.job_ids) // count][:count], due)
        spare = (due - _BEFORE - datetime.now(UTC)).total_seconds()
        if spare < -_BEFORE.total_seconds() / 2:
            raise SystemExit("PostgreSQL was too slow to prepare the burst in time")
        time.sleep(max(spare, 0))
        return due


@dataclass(frozen=True, slots=True, kw_only=True)
class Burst:
    """Measurements of a burst."""

    delays: list[float]  # of each job's first call, sorted
    cpu: dict[str, float]  # seconds per run, by role
    repeated: int  # calls after one that had succeeded
    connections: int
    wal_bytes: float  # per run
    notifications: float  # per run

    @property
    def total_cpu(self) -> float:
        return sum(self.cpu.get(role, 0.0) for role in ROLES)

    def lateness(self, share: float) -> float:
        return self.delays[int(len(self.delays) * share)]


def measure(bed: Bed, shards: Shards, nodes: int, workers: int, *, kills: bool = False) -> Burst:
    """Measure one burst with new nodes and workers."""
    count = len(bed.job_ids)
    with ExitStack() as stack:
        pids = bed.start(stack, shards, nodes, workers)
        witness = stack.enter_context(httpx.Client(base_url=bed.target.http[0], timeout=600, trust_env=False))
        listener = stack.enter_context(serial_parts.NotificationCounter(shards))
        witness.get("/calls")
        due = bed.make_due(shards, count)
        wal_before = sum(position for (position,) in shards.query(_WAL_BYTES))
        meter = Meter(bed.pids | pids | {"target": bed.target.pid})
        meter.start()
        victims = ["node 0", "worker 0"] if kills else []
        while (called := int(witness.get("/jobs").text)) < count:
            if datetime.now(UTC) > due + _PATIENCE:
                raise SystemExit(f"{count - called:,} jobs were not called within {_PATIENCE}")
            time.sleep(0.1 if victims else 1)
            # The node dies while it still has runs to fire, and the worker at the height of its calls.
            if victims and called >= (1 if len(victims) == 2 else count // 2):
                meter.sample()
                os.kill(pids[victims.pop(0)], signal.SIGKILL)
        time.sleep(_AFTER)
        cpu: dict[str, float] = defaultdict(float)
        for name, seconds in meter.seconds().items():
            cpu[name.split()[0]] += seconds / count
        wal_bytes = sum(position for (position,) in shards.query(_WAL_BYTES)) - wal_before
        notifications = listener.count()
        serial_parts.wait_for_end(shards, due)
        ledger = witness.get("/calls").json()
    killed = f"-{pids['worker 0']}-" if kills else None
    lost = {job for job, worker in shards.query(_LOST_ATTEMPTS, (due,)) if killed and killed in worker}
    delays, repeated = judge(ledger["calls"], count, lost)
    return Burst(
        delays=delays, cpu=cpu, repeated=repeated, connections=ledger["connections"], wal_bytes=wal_bytes / count,
        notifications=notifications / count,
    )  # fmt: skip


def judge(calls: Sequence[tuple[int, float, int]], count: int, lost: set[int]) -> tuple[list[float], int]:
    """Return the sorted delays of the first calls, and the number of repeated calls. Exits if a promise is broken.

    A call is a job's number, its delay and the status of its response. `lost` has the jobs of the killed worker.
    """
    first_delays: dict[int, float] = {}
    for job, delay, _ in calls:
        first_delays.setdefault(job, delay)
    successes = Counter(job for job, _, status in calls if status == 200)
    violations = {
        "had no successful call": set(range(count)) - successes.keys(),
        "were called early": {job for job, delay in first_delays.items() if delay < 0},
        "were repeated without a reason": {job for job, n in successes.items() if n > 1 + (job in lost)},
    }
    for violation, jobs in violations.items():
        if jobs:
            raise SystemExit(f"{len(jobs):,} jobs {violation}, for example job-{min(jobs)}")
    return sorted(first_delays.values()), successes.total() - count


def figures_of(name: str, burst: Burst, reference: Burst | None, conditions: str) -> list[Figure]:
    """Return the figures of a burst."""
    details = [
        ("jobs called", len(burst.delays), ""),
        ("calls repeated", burst.repeated, ""),
        ("lateness p50", burst.lateness(0.5), "s"),
        ("lateness p99", burst.lateness(0.99), "s"),
        ("connections", burst.connections, ""),
        ("WAL of a run", burst.wal_bytes, "bytes"),
        *((f"CPU of {role}", burst.cpu.get(role, 0.0) * 1e6, "µs") for role in (*ROLES, "target")),
    ]
    reference_cpu = reference.total_cpu * 1e6 if reference else None
    return [
        Figure(figure=f"{name}, CPU of a run", value=burst.total_cpu * 1e6, unit="µs", reference=reference_cpu, conditions=conditions),
        *(Figure(figure=f"{name}, {detail}", value=value, unit=unit) for detail, value, unit in details),
    ]  # fmt: skip


def handshake_figure(target: shapes.Target, connections: int = 200) -> Figure:
    """Return the CPU time that a client needs to open a connection to the hosts."""
    context = ssl.create_default_context(cafile=target.directory / "certificate.pem")
    host, port = target.https[0].removeprefix("https://").split(":")
    began = time.thread_time()
    for _ in range(connections):
        context.wrap_socket(socket.create_connection((host, int(port))), server_hostname=host).close()
    return Figure(
        figure="CPU of a handshake", value=(time.thread_time() - began) / connections * 1e6, unit="µs"
    )


def prepare(stack: ExitStack, options: argparse.Namespace) -> tuple[Bed, Shards, Shards]:
    """Start the servers; return them with the shards that have only the burst's jobs, and those that have all."""
    directory = Path(stack.enter_context(TemporaryDirectory(prefix="tocsin-bench-")))
    zookeeper = stack.enter_context(ZooKeeperServer(directory / "zookeeper"))
    pids, urls, broker = {"zookeeper": zookeeper.process.pid}, list(options.postgres), options.broker
    for number in range(0 if urls else options.shards):
        postgres = stack.enter_context(stand.StockPostgres())
        urls.append(postgres.url)
        pids[f"postgres {number}"] = postgres.pid
    if broker is None:
        rabbitmq = stack.enter_context(RabbitNode(directory / "rabbitmq"))
        broker, pids["rabbitmq"] = rabbitmq.url, rabbitmq.process.pid
    servers = stand.Stand(database=urls[0], broker=broker, postgres_pid=0, rabbitmq_pid=0)
    target = shapes.start_target(stack)
    alone, full = (peak_jobs.create_shards(stack, urls, f"tocsin_bench_{name}") for name in ("alone", "full"))
    peak_jobs.create_burst(servers, alone, target, options.shape, options.burst)
    peak_jobs.fill(alone, full, options.jobs)
    settings = shapes.settings_of(options.shape, target) | {
        "TOCSIN_COORDINATOR": f"zookeeper://{zookeeper.address}"
    }
    bed = Bed(
        servers=servers, pids=pids, target=target, settings=settings, job_ids=peak_jobs.burst_keys(alone)
    )
    return bed, alone, full


def run(bed: Bed, alone: Shards, full: Shards, options: argparse.Namespace) -> None:
    """Measure all bursts, and report each."""
    wide_cluster = f"{options.nodes} nodes and {options.workers} workers"
    report.write([
        Figure(figure=name, value=value, unit="")
        for name, value in (("jobs held", options.jobs), ("shards", len(full.urls)), ("nodes", options.nodes), ("workers", options.workers))
    ])  # fmt: skip
    report.write([handshake_figure(bed.target)])
    wide_bursts = []
    for _ in range(options.rounds):
        empty = measure(bed, alone, 1, 1)
        report.write(
            figures_of("empty", empty, None, f"{options.shape} jobs, one node and one worker, no other jobs")
        )
        narrow = measure(bed, full, 1, 1)
        report.write(figures_of("narrow", narrow, empty, "with all jobs; reference: empty"))
        wide_bursts.append(wide := measure(bed, full, options.nodes, options.workers))
        report.write(figures_of("wide", wide, narrow, f"{wide_cluster}; reference: narrow"))
    crash = measure(bed, full, options.nodes, options.workers, kills=True)
    report.write(
        figures_of("crash", crash, wide_bursts[-1], "a node and a worker are killed; reference: wide")
    )
    report.write(
        serial_parts.figures(
            bed,
            full,
            cpu={
                role: statistics.median(burst.cpu.get(role, 0.0) for burst in wide_bursts) for role in ROLES
            },
            wal_bytes=statistics.median(burst.wal_bytes for burst in wide_bursts),
            notifications=statistics.median(burst.notifications for burst in wide_bursts),
        )
    )


def parser() -> argparse.ArgumentParser:
    """Return the parser of the command line."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--jobs", type=int, default=10_000_000)
    parser.add_argument("--burst", type=int, default=50_000, help="jobs that are due together")
    parser.add_argument("--shape", choices=list(shapes.SHAPES), default="usual")
    parser.add_argument("--shards", type=int, default=2)
    parser.add_argument("--nodes", type=int, default=3)
    parser.add_argument("--workers", type=int, default=8)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument(
        "--postgres", nargs="+", default=[], metavar="URL", help="a superuser's URL for each shard"
    )
    parser.add_argument("--broker", metavar="URL")
    return parser


def main() -> None:
    """Measure and report."""
    options = parser().parse_args()
    if min(options.nodes, options.workers) < 2:
        raise SystemExit("--nodes and --workers must be at least 2, because one of each is killed")
    with ExitStack() as stack:
        run(*prepare(stack, options), options)


if __name__ == "__main__":
    main()
