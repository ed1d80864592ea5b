"""Chaos for workflows: many chains of activities at once, while workers, nodes, brokers and databases die.

    make chaos WORKFLOWS=1000
    make chaos WORKFLOWS=1000 SEEDS=0  # a rolling deployment alone, see `deployment`

Each execution of an activity has a unique result and reports its predecessor's result to the witness. The log
therefore shows whether an activity was skipped, a result was accepted twice, or an activity started with a result
that is not in the history. The judge reads all data at the end, when the cluster is idle.
"""

from __future__ import annotations

import argparse
import json
import random
import sys
import threading
import time
from collections import defaultdict
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any
from urllib.parse import parse_qs, urlsplit

import psycopg

from chaos import deployment, faults
from chaos.__main__ import cleaning_up
from chaos.cluster import Cluster, Shape
from chaos.flow_load import start, wait_quiet
from chaos.scene import Scene

LINKS = 10
KINDS = ("kill-worker", "kill-beat", "kill-rabbitmq-leader", "kill-worker", "restart-postgres", "lost-commit")
OPS = Path(__file__).parents[1]


def environment(witness: str) -> dict[str, str]:
    """Return the environment variables with which cluster members load the workflow."""
    return {"TOCSIN_WORKFLOWS": "chaos.flows", "CHAOS_WITNESS": witness, "PYTHONPATH": str(OPS)}


def break_things(cluster: Cluster, seed: int, names: list[str]) -> None:
    """Inject the faults in order, each for a few seconds."""
    scene = Scene(cluster=cluster, dice=random.Random(seed), seconds=5.0, outage=8.0, stop=threading.Event())
    faults.run(scene, names, time.monotonic() + 600, 2.0)


def judge(cluster: Cluster, count: int) -> list[str]:
    """Return a description of each violation."""
    # For each activity: token → result received from the predecessor.
    calls: dict[tuple[str, int], dict[str, str]] = defaultdict(dict)
    for line in cluster.witness.log_path.read_text().splitlines():
        query = {
            name: values[0] for name, values in parse_qs(urlsplit(json.loads(line)["path"]).query).items()
        }
        calls[query["flow"], int(query["number"])][query["token"]] = query.get("after", "")
    violations: list[str] = []
    flows = {name: (status, tokens, events) for name, status, tokens, events in _flows(cluster)}
    if len(flows) != count:
        violations.append(f"{count - len(flows)} workflows are gone")
    for name, (status, tokens, events) in flows.items():
        violations += [f"{name}: {detail}" for detail in wrong(name, status, tokens, events, calls)]
    return violations


def wrong(
    name: str,
    status: str,
    tokens: list[str],
    events: list[tuple[int, str, dict[str, Any]]],
    calls: dict[tuple[str, int], dict[str, str]],
) -> Iterator[str]:
    """Yield the violations of one workflow."""
    if status != "succeeded" or len(tokens) != LINKS:
        yield f"it ended as {status} with {len(tokens)} results"
        return
    if [number for number, _, _ in events] != list(range(1, len(events) + 1)):
        yield "its history has a gap"
    results = [data["result"] for _, kind, data in events if kind == "activity_ended"]
    if results != tokens:
        yield "its history has other results than it returned"
    if sum(kind in ("succeeded", "failed", "cancelled") for _, kind, _ in events) != 1:
        yield "it has not ended once"
    for number, token in enumerate(tokens):
        executions = calls[name, number]
        if token not in executions:
            yield f"activity {number} was never executed with the result that was taken"
        if unknown_inputs := set(executions.values()) - {tokens[number - 1] if number else ""}:
            yield f"activity {number} began with a result that is not in the history: {unknown_inputs}"


def _flows(cluster: Cluster) -> Iterator[tuple[str, str, list[str], list[tuple[int, str, dict[str, Any]]]]]:
    for database in cluster.databases:
        with psycopg.connect(database.url) as conn:
            events = defaultdict(list)
            for job, number, kind, data in conn.execute(
                "SELECT job_id, number, kind, data FROM workflow_events ORDER BY job_id, number"
            ):
                events[job].append((number, kind, data))
            for job, name, status, output in conn.execute(
                "SELECT r.job_id, j.name, r.status, coalesce(r.output, o.content) FROM runs r"
                " JOIN jobs j USING (partition_id, job_id)"
                " LEFT JOIN run_outputs o USING (partition_id, job_id, scheduled_at) WHERE r.own IS NULL"
            ):
                yield name, status, json.loads(output) if output else [], events[job]


def run(
    cluster: Cluster, seed: int, count: int, names: list[str], patience: float, pause: float = 5.0
) -> list[str]:
    """Start the workflows while injecting faults, and return the violations."""
    workflows = {
        name: {"name": "chaos.flows.chain", "args": [name, LINKS, pause]}
        for name in (f"flow-{number}" for number in range(count))
    }
    with ThreadPoolExecutor(1) as pool:
        starting = pool.submit(start, cluster, workflows)
        break_things(cluster, seed, names)
        starting.result()
    faults.heal(cluster)
    wait_quiet(cluster, patience)
    return judge(cluster, count)


def _deploy(flows: int, rabbits: int) -> int:
    """Judge a rolling deployment, and return the number of violations."""
    shape = Shape(nodes=2, workers=3, databases=2, rabbits=rabbits, zookeepers=1)
    began = time.monotonic()
    with (
        TemporaryDirectory() as directory,
        Cluster(Path(directory), shape, more=deployment.environment) as cluster,
    ):
        violations = deployment.run(cluster, flows, 600.0)
        calls = cluster.witness.log_path.read_text().count("\n")
    print(f"rolling deployment: {flows} workflows of {deployment.ACTIVITIES} activities, {calls} executions,"
          f" {shape.workers} workers replaced: {len(violations)} violations, {time.monotonic() - began:.0f} s", flush=True)  # fmt: skip
    print(*violations[:20], sep="\n", end="\n" if violations else "")
    return len(violations)


def main() -> int:
    """Run the seeds selected on the command line, each on its own cluster."""
    parser = argparse.ArgumentParser(prog="make chaos", description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--flows", type=int, default=1000)
    parser.add_argument("--seeds", type=int, default=1)
    parser.add_argument("--broker", choices=["rabbitmq", "database"], default="rabbitmq")
    options = parser.parse_args()
    shape = Shape(
        nodes=2, workers=2, databases=2, rabbits=3 if options.broker == "rabbitmq" else 0, zookeepers=1
    )
    with cleaning_up():
        count = _deploy(options.flows, min(shape.rabbits, 1))
        for seed in range(1, options.seeds + 1):
            names = [kind for kind in KINDS if faults.is_possible(kind, shape)]
            random.Random(seed).shuffle(names)
            with TemporaryDirectory() as directory:
                began = time.monotonic()
                with Cluster(Path(directory), shape, more=environment) as cluster:
                    violations = run(cluster, seed, options.flows, names, 600.0)
                    calls = cluster.witness.log_path.read_text().count("\n")
            count += len(violations)
            print(f"seed {seed}: {options.flows} workflows of {LINKS} activities, {calls} executions,"
                  f" {', '.join(names)}: {len(violations)} violations, {time.monotonic() - began:.0f} s", flush=True)  # fmt: skip
            print(*violations[:20], sep="\n", end="\n" if violations else "")
    return 1 if count else 0


if __name__ == "__main__":
    sys.exit(main())
