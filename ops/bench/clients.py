"""Speed as an application sees it: tocsin, DBOS and Temporal, each through its own client.

    python ops/bench/clients.py [--seconds 3] [--rounds 1] [--jobs 10000]

Workflows of one and of ten empty activities are timed from start to result. DBOS executes them in the caller's process,
on the same PostgreSQL. Temporal is its development server with a SQLite file; it is left out unless `temporal` is on
the PATH (conda-forge's `temporalio-cli`). Then one API process receives one-off jobs, starts and `tocsin apply`.
"""

from __future__ import annotations

import argparse
import json
import shutil
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import apply
import report
import stand
from callers import CALLERS
from report import Figure

from tests.support.patience import eventually
from tests.support.ports import reserve_port

_HERE = Path(__file__).parent
# The development server's rate limits, which would otherwise decide the result.
_TEMPORAL_LIMITS = ("frontend.rps", "frontend.namespaceRPS", "history.rps", "matching.rps")
Results = dict[str, dict[str, Any]]


def call(system: str, address: str, seconds: float, pids: dict[str, int]) -> Results:
    """Run `callers.py` in a process of its own, so that no system pays for the imports and threads of another."""
    command = [sys.executable, str(_HERE / "callers.py"), system, address, str(seconds), json.dumps(pids)]
    output = subprocess.run(command, stdout=subprocess.PIPE, text=True, timeout=600, check=True).stdout
    results: Results = json.loads(output.splitlines()[-1])
    return results


def tocsin(servers: stand.Stand, seconds: float) -> Results:
    """Measure workflows with one API process, one node and one worker."""
    with ExitStack() as stack:
        servers = stand.new_database(stack, servers)
        url, pids = stand.tocsin(stack, servers, TOCSIN_WORKFLOWS="bench_flows", PYTHONPATH=str(_HERE))
        return call("tocsin", url, seconds, pids)


def dbos(servers: stand.Stand, seconds: float) -> Results:
    """Measure workflows with DBOS."""
    with ExitStack() as stack:
        address = stand.new_database(stack, servers).database
        return call("dbos", address, seconds, {"postgres": servers.postgres_pid})


def temporal(seconds: float) -> Results:
    """Measure workflows with Temporal; no results if it is not installed."""
    if not shutil.which("temporal"):
        print("Temporal is left out: `temporal` is not on the PATH", file=sys.stderr)
        return {}
    with ExitStack() as stack:
        directory, port = Path(stack.enter_context(TemporaryDirectory())), reserve_port()
        command = [
            "temporal", "server", "start-dev", "--headless", "--ip=127.0.0.1", f"--port={port}", "--log-level=never",
            f"--db-filename={directory / 'db'}", *(f"--dynamic-config-value={key}=100000" for key in _TEMPORAL_LIMITS),
        ]  # fmt: skip
        log = directory / "log"
        server = stack.enter_context(subprocess.Popen(command, stdout=stack.enter_context(log.open("w"))))
        stack.callback(server.kill)
        eventually(lambda: "Server:" in log.read_text())
        address = f"127.0.0.1:{port}"
        worker = stand.child(
            stack, [str(_HERE / "temporal_flows.py"), address], {}, stdout=subprocess.DEVNULL
        )
        return call("temporal", address, seconds, {"server": server.pid, "worker": worker.pid})


def workflow_figures(results: Results) -> list[Figure]:
    """Return the figures of all systems; those of tocsin have a peer as their reference."""
    figures = []
    for name, result in results.items():
        system, _, load = name.rpartition(", ")
        is_tocsin = system.startswith("tocsin")
        rate_peer = results.get(name.replace("tocsin", "DBOS")) if is_tocsin else None
        alone_peer = results.get(f"Temporal with local activities, {load}") if is_tocsin else None
        by_role = ", ".join(f"{role} {seconds * 1e3:.2f}" for role, seconds in result["cpu"].items())
        figures += [
            Figure(figure=f"{name}, alone", value=result["alone"] * 1e3, unit="ms",
                   reference=alone_peer["alone"] * 1e3 if alone_peer else None,
                   conditions="median of one caller" + ("; reference: Temporal with local activities" if alone_peer else "")),
            Figure(figure=f"{name}, rate", value=result["rate"], unit="/s",
                   reference=rate_peer["rate"] if rate_peer else None,
                   conditions=f"{CALLERS} callers" + (f"; reference: {system.replace('tocsin', 'DBOS')}" if rate_peer else "")),
            Figure(figure=f"{name}, CPU", value=sum(result["cpu"].values()) * 1e3, unit="ms", conditions=f"last round: {by_role}"),
        ]  # fmt: skip
    return figures


def write_figures(servers: stand.Stand, seconds: float, jobs: int) -> list[Figure]:
    """Measure what one API process accepts while no node or worker runs."""
    with ExitStack() as stack:
        url, pids = stand.tocsin(stack, stand.new_database(stack, servers), roles=())
        file = Path(stack.enter_context(TemporaryDirectory())) / "jobs.tocsin.yaml"
        rate = jobs / apply.measure(url, file, apply.text(jobs, "20m"), [])
        figures = [
            Figure(
                figure="apply, rate",
                value=rate,
                unit="jobs/s",
                conditions=f"{jobs:,} new jobs; the whole command",
            )
        ]
        conditions = f"{CALLERS} callers; no node or worker"
        for name, result in call("writes", url, seconds, pids).items():
            cpu = result["cpu"]
            figures += [
                Figure(figure=f"{name}, rate", value=result["rate"], unit="/s", conditions=conditions),
                Figure(figure=f"{name}, CPU of API and PostgreSQL", value=(cpu["api"] + cpu["postgres"]) * 1e3, unit="ms", conditions=conditions),
                Figure(figure=f"{name}, CPU of the client", value=cpu["client"] * 1e3, unit="ms", conditions=conditions),
            ]  # fmt: skip
        return figures


def main() -> None:
    """Measure and report."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--seconds", type=float, default=3, help="of each load with concurrent callers")
    parser.add_argument("--rounds", type=int, default=1)
    parser.add_argument("--jobs", type=int, default=10_000, help="for `tocsin apply`")
    options = parser.parse_args()
    with stand.servers() as servers:
        for _ in range(options.rounds):
            results = (
                tocsin(servers, options.seconds) | dbos(servers, options.seconds) | temporal(options.seconds)
            )
            report.write(workflow_figures(results) + write_figures(servers, options.seconds, options.jobs))


if __name__ == "__main__":
    main()
