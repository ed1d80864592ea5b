"""Following a container's log, and what one that prints without end costs the others.

    python ops/bench/logs.py [--lines 300] [--runs 20000] [--megabytes 50]

Latency: a container prints a line every 50 ms, `tocsin run logs --follow` shows them; from the engine's instant of a line to
its arrival at the command's output, by the clock of the one machine that all share.

Cost: HTTP runs a second of a worker, alone, beside a container of nobody's that prints `--megabytes` to the same engine,
and beside one of a job that does; and what that leaves in the database. Needs root, for a Docker engine of its own.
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

from support.docker import IMAGE, DockerEngine

_KEPT = """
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
    with stand.servers() as place, ExitStack() as stack:
        engine = stack.enter_context(DockerEngine(Path(tempfile.mkdtemp(prefix="dk-"))))
        env = place.env(TOCSIN_DOCKER_URL=engine.url)
        api = stack.enter_context(httpx.Client(base_url=stand.api(stack, env), timeout=60))
        stand.child(stack, ["-m", "beatshard"], env)
        stand.child(stack, ["-m", "tocsin_tasks"], env)
        report.write(_latency(api, options) + _cost(place, stack, api, engine, options))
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
    seen = []
    with subprocess.Popen([sys.executable, *command], stdout=subprocess.PIPE, text=True) as following:
        assert following.stdout is not None
        for line in following.stdout:
            came = time.time()
            at, _, text = line.partition(" ")
            printed = datetime.fromisoformat(at[:26] + "+00:00").timestamp()
            seen.append((came - printed, text))
    # The first lines were there before somebody followed.
    late = sorted(seconds for seconds, _ in seen[20:])
    cuts = quantiles(late, n=100)
    words = f"{len(seen)} of {options.lines} lines, one every 50 ms"
    return [
        Figure(figure="line to terminal p50", value=cuts[49], unit="s", conditions=words),
        Figure(figure="line to terminal p99", value=cuts[98], unit="s", conditions=words),
    ]


def _cost(
    place: stand.Stand, stack: ExitStack, api: httpx.Client, engine: DockerEngine, options: argparse.Namespace
) -> list[Figure]:
    _, url = stand.target(stack)
    conn = stack.enter_context(stand.connect(place.database))
    lines = options.megabytes * 1_000_000 // (len(_LINE) + 1)
    script = f"i=0; while [ $i -lt {lines} ]; do echo {_LINE}; i=$((i+1)); done"
    rates: dict[str, float] = {}
    before = conn.execute(_KEPT).fetchone()[0]  # type: ignore[index]
    for name in ("alone", "nobody", "job"):
        run = _run(api, "prints", script) if name == "job" else ""
        with engine.client() as client:
            if name == "nobody":
                host = client.create_host_config(
                    network_mode="none",
                    log_config={"type": "json-file", "config": {"max-size": "8m", "max-file": "2"}},
                )
                made = client.create_container(IMAGE, ["/bin/sh", "-c", script], host_config=host)["Id"]
                client.start(made)
            keys = execution.queue_runs(conn, "http", url, options.runs, name)
            execution.publish(place.broker, keys)
            rates[name] = _rate(conn, name, options.runs)
            if name == "nobody":
                client.wait(made)
        while run and api.get(f"/runs/{run}", params={"waitSec": 20}).json()["status"] != "succeeded":
            pass
    kept = (conn.execute(_KEPT).fetchone()[0] - before) / 1e6  # type: ignore[index]
    words = f"{options.runs} HTTP runs; {options.megabytes} MB printed"
    return [
        Figure(figure="HTTP runs beside a job's container that prints", value=rates["job"], unit="/s",
               reference=rates["nobody"], conditions=f"{words}; reference: beside one that is no job's"),
        Figure(figure="HTTP runs alone", value=rates["alone"], unit="/s", conditions=words),
        Figure(figure="logs and output in the database", value=kept, unit="MB", conditions=words),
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
