"""Latency of following a container's log, and the effect of a container that prints continuously on other runs.

    python ops/bench/logs.py [--lines 300] [--runs 20000] [--megabytes 50]

Latency: a container prints a line every 50 ms, and `tocsin run logs --follow` shows the lines. The figure is the time
from the engine's timestamp of a line to its arrival in the command's output. All processes share one machine's clock.

Cost: a worker's HTTP runs per second with no container, while an unrelated container on the same engine prints
`--megabytes`, and while a job's container does; also the resulting growth of the database. Requires root to start a
dedicated Docker engine.
"""

from __future__ import annotations

import argparse
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack
from datetime import datetime
from pathlib import Path
from statistics import quantiles
from typing import Any

import execution
import httpx
import report
import stand
from report import Figure

from tests.support.docker import IMAGE, DockerEngine

_STORED_BYTES = """
SELECT sum(pg_total_relation_size(inhrelid))::float8 FROM pg_inherits
WHERE inhparent IN ('run_logs'::regclass, 'run_outputs'::regclass)
"""
_LINE = "a line of some fifty characters, as programs print"


def main() -> int:
    """Measure and report."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--lines", type=int, default=300)
    parser.add_argument("--runs", type=int, default=20_000)
    parser.add_argument("--megabytes", type=int, default=50)
    options = parser.parse_args()
    with stand.servers() as servers, ExitStack() as stack:
        engine = stack.enter_context(DockerEngine(Path(tempfile.mkdtemp(prefix="dk-"))))
        env = servers.env(TOCSIN_DOCKER_URL=engine.url)
        api = stack.enter_context(httpx.Client(base_url=stand.api(stack, env), timeout=60))
        stand.child(stack, ["-m", "beatshard"], env)
        stand.child(stack, ["-m", "tocsin_tasks"], env)
        report.write(_latency(api, options) + _cost(servers, stack, api, engine, options))
    return 0


def _run(api: httpx.Client, name: str, script: str) -> str:
    task = {"docker": {"image": IMAGE, "command": ["/bin/sh", "-c", script]}}
    api.post("/jobs", json={"name": name, "task": task, "timeout": "10m"}).raise_for_status()
    return str(api.post(f"/jobs/name:{name}/runs").raise_for_status().json()["runId"])


def _latency(api: httpx.Client, options: argparse.Namespace) -> list[Figure]:
    run = _run(api, "talks", f"for n in $(seq {options.lines}); do echo line $n; sleep 0.05; done")
    command = [
        "-m",
        "tocsin_cli",
        "run",
        "logs",
        run,
        "--follow",
        "--timestamps",
        "--server",
        str(api.base_url),
    ]
    samples = []
    with subprocess.Popen([sys.executable, *command], stdout=subprocess.PIPE, text=True) as follower:
        assert follower.stdout is not None
        for line in follower.stdout:
            received_at = time.time()
            timestamp, _, text = line.partition(" ")
            printed_at = datetime.fromisoformat(timestamp[:26] + "+00:00").timestamp()
            samples.append((received_at - printed_at, text))
    # The first lines are skipped because they were printed before the command started following.
    delays = sorted(seconds for seconds, _ in samples[20:])
    percentiles = quantiles(delays, n=100)
    conditions = f"{len(samples)} of {options.lines} lines, one every 50 ms"
    return [
        Figure(figure="line to terminal p50", value=percentiles[49], unit="s", conditions=conditions),
        Figure(figure="line to terminal p99", value=percentiles[98], unit="s", conditions=conditions),
    ]


def _cost(
    servers: stand.Stand,
    stack: ExitStack,
    api: httpx.Client,
    engine: DockerEngine,
    options: argparse.Namespace,
) -> list[Figure]:
    _, url = stand.target(stack)
    conn = stack.enter_context(stand.connect(servers.database))
    lines = options.megabytes * 1_000_000 // (len(_LINE) + 1)
    script = f"i=0; while [ $i -lt {lines} ]; do echo {_LINE}; i=$((i+1)); done"
    rates: dict[str, float] = {}
    bytes_before = conn.execute(_STORED_BYTES).fetchone()[0]  # type: ignore[index]
    for name in ("alone", "nobody", "job"):
        run = _run(api, "prints", script) if name == "job" else ""
        with engine.client() as client:
            if name == "nobody":
                host = client.create_host_config(
                    network_mode="none",
                    log_config={"type": "json-file", "config": {"max-size": "8m", "max-file": "2"}},
                )
                container_id = client.create_container(IMAGE, ["/bin/sh", "-c", script], host_config=host)[
                    "Id"
                ]
                client.start(container_id)
            keys = execution.queue_runs(conn, "http", url, options.runs, name)
            execution.publish(servers.broker, keys)
            rates[name] = _rate(conn, name, options.runs)
            if name == "nobody":
                client.wait(container_id)
        while run and api.get(f"/runs/{run}", params={"waitSec": 20}).json()["status"] != "succeeded":
            pass
    stored_mb = (conn.execute(_STORED_BYTES).fetchone()[0] - bytes_before) / 1e6  # type: ignore[index]
    conditions = f"{options.runs} HTTP runs; {options.megabytes} MB printed"
    return [
        Figure(figure="HTTP runs beside a job's container that prints", value=rates["job"], unit="/s",
               reference=rates["nobody"], conditions=f"{conditions}; reference: beside one that is no job's"),
        Figure(figure="HTTP runs alone", value=rates["alone"], unit="/s", conditions=conditions),
        Figure(figure="logs and output in the database", value=stored_mb, unit="MB", conditions=conditions),
    ]  # fmt: skip


def _rate(conn: Any, name: str, count: int) -> float:
    statement = (
        "SELECT count(finished_at), extract(epoch FROM max(finished_at) - min(started_at))::float8"
        " FROM runs r JOIN jobs j USING (partition_id, job_id) WHERE j.name LIKE %s"
    )
    while (row := conn.execute(statement, (f"{name}-%",)).fetchone())[0] < count:
        time.sleep(0.2)
    return float(count / row[1])


if __name__ == "__main__":
    sys.exit(main())
