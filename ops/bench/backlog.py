"""Throughput of workflows with a backlog: tocsin, DBOS and Absurd, each through its own client.

    python ops/bench/backlog.py [--count 4000] [--rounds 1]

Workflows of one and of ten empty steps are started without waiting for a result. The time runs from the first start
until the system's database shows that all have succeeded. All systems use the same PostgreSQL. tocsin and Absurd have
WORKERS worker processes; DBOS executes workflows in THREADS threads of the application's process.
"""

from __future__ import annotations

import argparse
import os
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import LiteralString

import report
import stand
from absurd_sdk import Absurd
from callers import STEPS
from report import Figure
from usage import Meter

from tocsin import Client

_HERE = Path(__file__).parent
WORKERS, THREADS = 2, 8
WARM_UP = 50  # workflows that are not measured
POLL_SECONDS, TIMEOUT_SECONDS = 0.1, 600


@dataclass(frozen=True, slots=True, kw_only=True)
class System:
    """Running system under test."""

    start: Callable[[int, int], object]  # receives the steps of each workflow, and the number of workflows
    database: str
    count_succeeded: LiteralString  # query
    pids: dict[str, int]  # by role; a number after the role distinguishes its processes


@dataclass(frozen=True, slots=True, kw_only=True)
class Result:
    """Measurement of one backlog."""

    count: int
    rate: float  # workflows a second
    cpu: dict[str, float]  # seconds of a workflow, by role


def tocsin(stack: ExitStack, servers: stand.Stand) -> System:
    """Start one API process, one node and the workers. Workflows are started in batches."""
    settings = {"TOCSIN_WORKFLOWS": "bench_flows", "PYTHONPATH": str(_HERE)}
    roles = ("beat", *(f"worker {number}" for number in range(WORKERS)))
    url, pids = stand.tocsin(stack, servers, roles, **settings)
    client = stack.enter_context(Client(url))

    def start(steps: int, count: int) -> None:
        client.start_workflows([{"workflow": "bench_flows.steps", "args": [steps]}] * count)

    query: LiteralString = (
        "SELECT count(*) FROM runs"
        " WHERE task_kind = 'workflow' AND status = 'succeeded' AND scheduled_at > now() - interval '1 hour'"
    )
    return System(start=start, database=servers.database, count_succeeded=query, pids=pids)


def dbos(stack: ExitStack, servers: stand.Stand) -> System:
    """Start the application in which DBOS executes workflows."""
    command = [str(_HERE / "dbos_flows.py"), servers.database, str(THREADS)]
    application = stand.child(stack, command, servers.env(), stdin=subprocess.PIPE, stdout=subprocess.PIPE)
    assert application.stdout is not None
    if "ready\n" not in application.stdout:
        raise SystemExit("DBOS did not become ready")
    return System(
        start=lambda steps, count: print(steps, count, file=application.stdin, flush=True),
        database=servers.database,
        count_succeeded="SELECT count(*) FROM dbos.workflow_status WHERE status = 'SUCCESS'",
        pids={"postgres": servers.postgres_pid, "application": application.pid},
    )


def absurd(stack: ExitStack, servers: stand.Stand) -> System:
    """Create Absurd's schema and start its workers. Its client starts one workflow with each call."""
    # Absurd does not know SQLAlchemy's scheme, and would take such a URL for the name of a local database.
    address = servers.database.replace("postgresql+psycopg://", "postgresql://", 1)
    env = servers.env(PATH=f"{stand.StockPostgres.binaries()}:{os.environ['PATH']}")  # absurdctl calls psql
    for arguments in (["init"], ["create-queue", "default"]):
        command = [str(Path(sys.executable).with_name("absurdctl")), *arguments, "-d", address]
        subprocess.run(command, env=env, stdout=subprocess.DEVNULL, check=True)
    pids = {"postgres": servers.postgres_pid}
    for number in range(WORKERS):
        command = [str(_HERE / "absurd_flows.py"), address]
        worker = stand.child(stack, command, servers.env(), stdout=subprocess.PIPE)
        assert worker.stdout is not None
        if "ready\n" not in worker.stdout:
            raise SystemExit("a worker of Absurd did not become ready")
        pids[f"worker {number}"] = worker.pid
    client = Absurd(address)
    stack.callback(client.close)

    def start(steps: int, count: int) -> None:
        for _ in range(count):
            client.spawn("steps", steps, queue="default")

    query: LiteralString = "SELECT count(*) FROM absurd.t_default WHERE state = 'completed'"
    return System(start=start, database=servers.database, count_succeeded=query, pids=pids)


SYSTEMS = {"tocsin": tocsin, "DBOS": dbos, "Absurd": absurd}


def measure(system: System, steps: int, count: int) -> Result:
    """Start `count` workflows, and wait until all have succeeded."""
    with stand.connect(system.database) as conn:

        def succeeded() -> int:
            return int(conn.execute(system.count_succeeded).fetchall()[0][0])

        goal, meter = succeeded() + count, Meter(system.pids)
        meter.start()
        began, own_cpu = time.monotonic(), time.process_time()
        system.start(steps, count)
        while (remaining := goal - succeeded()) > 0:
            if time.monotonic() > began + TIMEOUT_SECONDS:
                raise SystemExit(
                    f"{remaining} of {count} workflows did not succeed within {TIMEOUT_SECONDS} s"
                )
            time.sleep(POLL_SECONDS)
        rate, own_cpu = count / (time.monotonic() - began), time.process_time() - own_cpu
    cpu = {"client": own_cpu / count}
    for name, seconds in meter.seconds().items():
        role = name.partition(" ")[0]
        cpu[role] = cpu.get(role, 0.0) + seconds / count
    return Result(count=count, rate=rate, cpu=cpu)


def figures(results: dict[tuple[str, int], Result]) -> list[Figure]:
    """Return the figures by system and steps; the rates of tocsin have Absurd as their reference."""
    rows = []
    for (system, steps), result in results.items():
        name, peer = (
            f"{system}, {steps}-step backlog",
            results["Absurd", steps] if system == "tocsin" else None,
        )
        by_role = ", ".join(f"{role} {seconds * 1e3:.2f}" for role, seconds in result.cpu.items())
        rows += [
            Figure(figure=f"{name}, rate", value=result.rate, unit="/s", reference=peer.rate if peer else None,
                   conditions=f"{result.count:,} workflows" + ("; reference: Absurd" if peer else "")),
            Figure(figure=f"{name}, CPU", value=sum(result.cpu.values()) * 1e3, unit="ms", conditions=f"last round: {by_role}"),
        ]  # fmt: skip
    return rows


def main() -> None:
    """Measure and report."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument(
        "--count", type=int, default=4000, help="workflows of one step; a quarter of it have ten"
    )
    parser.add_argument("--rounds", type=int, default=1)
    options = parser.parse_args()
    with stand.servers() as servers:
        for _ in range(options.rounds):
            results = {}
            for name, start_system in SYSTEMS.items():
                with ExitStack() as stack:
                    system = start_system(stack, stand.new_database(stack, servers))
                    measure(system, 1, min(WARM_UP, options.count))
                    for steps in STEPS:
                        count = options.count if steps == 1 else options.count // 4
                        results[name, steps] = measure(system, steps, count)
            report.write(figures(results))


if __name__ == "__main__":
    main()
