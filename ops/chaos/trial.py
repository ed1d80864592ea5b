"""Execution of one seed: run the workload and faults, wait until the cluster is idle, and collect the history."""

from __future__ import annotations

import json
import random
import threading
import time
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import psycopg

from chaos import faults
from chaos.cluster import Cluster, Shape, count_in_logs, found_in_logs
from chaos.history import Arrival, Ended, Fault, Gap, History, Run, micros
from chaos.judge import Finding, judge
from chaos.scene import Scene
from chaos.times import lateness, recovery, settled_at
from chaos.workload import Workload
from tests.support.databases import truncate
from tocsin.ids import parse_run_id

QUIET = 90.0  # seconds after the last fault within which all runs must have ended
_TABLES = "jobs, triggers, runs, attempts, run_outputs, gaps, idempotency_keys, chaos_usurped, upstream_uses, upstream_waits"


@dataclass(slots=True, kw_only=True)
class Options:
    """Options of one seed; `names` lists the faults in order, and is drawn from the seed if empty."""

    seed: int
    seconds: float = 80.0
    names: list[str] = field(default_factory=list)
    size: float = 1.0
    hold: float = 6.0
    calm: float = 4.0
    quiet: float = QUIET
    outage: float = 12.0  # seconds that a total outage lasts
    # Seconds that jobs still run after the reach of the last fault, so that the recovery is judged.
    settle: float = 5.0


def run(cluster: Cluster, options: Options) -> tuple[History, list[Finding], dict[str, Any]]:
    """Run one seed on a running cluster; return its history, violations and statistics."""
    for database in cluster.databases:
        truncate(database.url, _TABLES)
    began = time.time()
    history, figures = _live(cluster, options, began)
    findings = judge(history)
    calm, near = lateness(history)
    figures |= {"calm_p50": _at(calm, 0.5), "calm_p99": _at(calm, 0.99), "calm_max": _at(calm, 1.0)}
    figures |= {"near_p50": _at(near, 0.5), "near_p99": _at(near, 0.99), "near_max": _at(near, 1.0)}
    figures["recovered_s"] = recovery(history)
    return history, findings, figures


def _live(cluster: Cluster, options: Options, began: float) -> tuple[History, dict[str, Any]]:
    rng = random.Random(options.seed * 7919)
    fenced = _fenced(cluster)
    stop = threading.Event()
    workload = Workload(
        options.seed,
        options.seconds,
        target=cluster.witness.url,
        api=lambda: cluster.api_url,
        size=options.size,
    )
    caller = threading.Thread(target=workload.run, args=(stop,), daemon=True)
    caller.start()
    names = options.names or _draw(rng, cluster.shape)
    scene = Scene(cluster, rng, options.hold, options.outage, stop)
    injected: list[Fault] = []
    try:
        # Faults requested by name are all injected, however long they take on a busy machine.
        until = float("inf") if options.names else time.monotonic() + options.seconds
        injected = faults.run(scene, names, until, options.calm)
        faults.heal(cluster)
        caller.join(options.seconds + options.outage + 120)
        if caller.is_alive():
            raise RuntimeError("calls are still without an answer")
    finally:
        stop.set()
    if workload.failed:
        raise RuntimeError(f"calls were refused: {workload.failed[:5]}")
    time.sleep(max(0.0, settled_at(injected) - time.time()) + options.settle)
    workload.finish(upstream=False)
    _wait_released(cluster, options.quiet)
    workload.finish(upstream=True)
    paused_at = time.time()
    overdue = _wait_quiet(cluster, options.quiet)
    idle_at = time.time()
    history = _read(cluster, workload, [*injected, *cluster.crashes], overdue, began)
    figures = {
        "seed": options.seed,
        "faults": [fault.kind for fault in injected],
        "jobs": len(workload.jobs),
        "calls": workload.calls,
        "repeated_calls": workload.repeats,
        "runs": len(history.runs),
        "dependent_runs": _dependent_runs(history),
        "prepared_runs": sum(map(_prepared_runs, (database.url for database in cluster.databases))),
        "arrivals": len(history.arrivals),
        "gaps": len(history.gaps),
        "fenced": _fenced(cluster) - fenced,
        "live_s": round(paused_at - began, 1),
        "quiet_s": round(idle_at - paused_at, 1),
    }
    return history, figures


def _dependent_runs(history: History) -> int:
    dependent = {job.job_id for job in history.jobs if job.after}
    return sum(run.job_id in dependent for run in history.runs)


def _prepared_runs(url: str) -> int:
    with psycopg.connect(url) as conn:
        return conn.execute("SELECT FROM runs WHERE started_at = created_at").rowcount


def _fenced(cluster: Cluster) -> int:
    return sum(count_in_logs(member, "partitions_fenced") for member in cluster.of("beat"))


def _draw(rng: random.Random, shape: Shape) -> list[str]:
    names = [name for name in sorted(faults.FULL) if faults.is_possible(name, shape)]
    rng.shuffle(names)
    return names


def _wait_released(cluster: Cluster, seconds: float) -> None:
    """Wait until no run waits for upstream jobs. The judge reports those that still do after `seconds`."""
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        if not any(_waits(database.url) for database in cluster.databases):
            return
        time.sleep(0.5)


def _waits(url: str) -> bool:
    with psycopg.connect(url) as conn:
        return conn.execute("SELECT FROM upstream_waits LIMIT 1").fetchone() is not None


def _wait_quiet(cluster: Cluster, seconds: float) -> int:
    """Wait until no trigger is due and no run is active; return the number of triggers still overdue.

    The wait ends after `seconds` without progress: a job with an overlap policy catches up one run at a time.
    """
    deadline = time.monotonic() + seconds
    overdue, fewest_runs = 0, float("inf")
    while time.monotonic() < deadline:
        counts = [pending(database.url) for database in cluster.databases]
        overdue = sum(triggers for triggers, _ in counts)
        if not any(runs or triggers for triggers, runs in counts):
            return 0
        if (live_runs := sum(runs for _, runs in counts)) < fewest_runs:
            fewest_runs, deadline = live_runs, time.monotonic() + seconds
        time.sleep(0.5)
    return overdue


def pending(url: str) -> tuple[int, int]:
    """Count the triggers due within a minute and the unfinished runs."""
    with psycopg.connect(url) as conn:
        row = conn.execute(
            "SELECT (SELECT count(*) FROM triggers WHERE fire_at < clock_timestamp() + interval '60 s'),"
            " (SELECT count(*) FROM runs WHERE status IN ('scheduled', 'waiting', 'queued', 'running'))"
        ).fetchone()
    assert row is not None
    return row[0], row[1]


def _read(cluster: Cluster, workload: Workload, injected: list[Fault], overdue: int, began: float) -> History:
    runs: list[Run] = []
    gaps: list[Gap] = []
    attempts: dict[tuple[str, int, int], Ended] = {}
    workers = _workers(cluster)
    usurped: list[str] = []
    for database in cluster.databases:
        with psycopg.connect(database.url) as conn:
            for job, timestamp, status, reason, origin, attempt, created in conn.execute(
                "SELECT job_id, scheduled_at, status, reason, origin, attempt, extract(epoch FROM created_at)::float8 FROM runs"
            ):
                runs.append(
                    Run(job_id=job.hex, scheduled_us=micros(timestamp), status=status, reason=reason, origin=origin, attempt=attempt,
                        created_at=created)
                )  # fmt: skip
            rows = conn.execute(
                "SELECT partition_id, node, owner, at FROM chaos_usurped ORDER BY at"
            ).fetchall()
            usurped += [
                f"partition {number} by {node}, owned by {owner}, at {timestamp}"
                for number, node, owner, timestamp in rows
            ]
            for job, first, last, timestamp in conn.execute(
                "SELECT job_id, first_at, last_at, extract(epoch FROM created_at)::float8 FROM gaps"
            ):
                gaps.append(Gap(job_id=job.hex, first=micros(first), last=micros(last), recorded=timestamp))
            for job, timestamp, attempt, reason, owner in conn.execute(
                "SELECT job_id, scheduled_at, attempt, reason, lease_owner FROM attempts"
            ):
                attempts[job.hex, micros(timestamp), attempt] = Ended(
                    reason=reason, worker=workers.get(owner, "")
                )
    return History(
        jobs=[job for job in workload.jobs if job.changes], arrivals=arrivals(cluster.witness.log_path, began), runs=runs,
        gaps=gaps, faults=injected, attempts=attempts, shards=len(cluster.databases), overdue=overdue, usurped=usurped, ended=time.time(),
    )  # fmt: skip


def _workers(cluster: Cluster) -> dict[str, str]:
    """Map worker IDs, as stored in leases, to member names."""
    return {
        worker_id: member.name
        for member in cluster.of("worker")
        for worker_id in found_in_logs(member, r"worker_ready worker=(\S+)")
    }


def arrivals(log: Path, since: float) -> list[Arrival]:
    """Return the requests that the witness logged from `since` onwards."""
    records = []
    for line in log.read_bytes().split(b"\n")[:-1]:
        request = json.loads(line)
        if request["received_at"] / 1e9 < since:
            continue
        key = parse_run_id(request["headers"]["tocsin-run-id"])
        assert key is not None
        attempt = int(request["headers"]["tocsin-attempt"])
        received_at = request["received_at"] / 1e9
        records.append(
            Arrival(at=received_at, job_id=key.job_id.hex, scheduled_us=key.scheduled_us, attempt=attempt)
        )
    return records


def _at(values: list[float], quantile: float) -> float | None:
    return round(values[min(len(values) - 1, int(len(values) * quantile))], 3) if values else None
