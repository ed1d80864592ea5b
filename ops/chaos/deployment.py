"""Rolling deployment: workflows of a new release start while workers of the previous one are replaced one by one.

Workers of the previous release load `workflows.shop`; new workers also load `workflows.shop_next`. Half of the
workflows are new: each has more concurrent activities than a worker executes locally, and every third activity
fails once. Workers stop gracefully here, so each activity is executed exactly as often as its retries require.
"""

from __future__ import annotations

import json
import os
from collections.abc import Iterator
from typing import Any

import psycopg

from chaos.cluster import Cluster, Member
from chaos.flow_load import start, wait_quiet
from tests.support.paths import APPS

PREVIOUS, NEXT = "workflows.shop", "workflows.shop,workflows.shop_next"
ACTIVITIES = 12  # per workflow
AUDITED = [2 if order % 3 == 0 else 1 for order in range(ACTIVITIES)]  # attempts per activity


def environment(witness: str) -> dict[str, str]:
    """Return the environment variables of the previous release."""
    path = os.pathsep.join(filter(None, [str(APPS), os.environ.get("PYTHONPATH")]))
    # Leases keep their defaults: no worker crashes here, and a busy machine must not look like a crash.
    leases = {"TOCSIN_RUN_LEASE": "30", "TOCSIN_HEARTBEAT_INTERVAL": "10"}
    return {"TOCSIN_WORKFLOWS": PREVIOUS, "SHOP_URL": witness, "PYTHONPATH": path, **leases}


def run(cluster: Cluster, count: int, patience: float) -> list[str]:
    """Start the workflows while each worker is replaced, and return the violations."""
    workers = cluster.of("worker")
    names = [f"release-{number}" for number in range(count)]
    batch_size = -(-count // (len(workers) + 1))
    for number in range(len(workers) + 1):
        start(
            cluster,
            {name: _workflow(name) for name in names[number * batch_size : (number + 1) * batch_size]},
        )
        if number < len(workers):
            _replace(cluster, workers[number])
    wait_quiet(cluster, patience)
    return [*_wrong(cluster, names)]


def _is_new(name: str) -> bool:
    return int(name.partition("-")[2]) % 2 == 0


def _workflow(name: str) -> dict[str, Any]:
    function = f"{NEXT.partition(',')[2]}.audited" if _is_new(name) else f"{PREVIOUS}.count"
    return {"name": function, "args": [ACTIVITIES]}


def _replace(cluster: Cluster, worker: Member) -> None:
    """Stop a worker gracefully and restart it with the new release."""
    worker.alive.terminate()
    worker.env["TOCSIN_WORKFLOWS"] = NEXT
    cluster.start(worker)


def _wrong(cluster: Cluster, names: list[str]) -> Iterator[str]:
    outcomes = {}
    for database in cluster.databases:
        with psycopg.connect(database.url) as conn:
            for name, status, output, error in conn.execute(
                "SELECT j.name, r.status, r.output, r.error FROM runs r JOIN jobs j USING (partition_id, job_id)"
                " WHERE r.own IS NULL AND starts_with(j.name, 'release-')"
            ):
                outcomes[name] = (status, json.loads(output) if output else error)
    for name in names:
        expected = ("succeeded", AUDITED if _is_new(name) else ACTIVITIES)
        if outcomes.get(name) != expected:
            yield f"{name}: it ended as {outcomes.get(name)}"
    expected_calls = sum(sum(AUDITED) if _is_new(name) else ACTIVITIES for name in names)
    calls = cluster.witness.log_path.read_text().count("\n")
    if calls != expected_calls:
        yield f"{calls} executions of activities instead of {expected_calls}"
