"""Time and peak memory of the API and of a worker for workflows with large values.

    python ops/bench/large_values.py [--records 160000] [--workflows 50]

A client starts each workflow with a list of records, which an activity receives and returns changed. Each case has new
processes with default settings.
"""

from __future__ import annotations

import argparse
import json
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import httpx
import report
import stand
from report import Figure
from usage import Meter, resident
from value_flows import make_records
from values import SETTINGS

PATIENCE = 900  # seconds


def measure(stack: ExitStack, servers: stand.Stand, records: int, workflows: int) -> list[Figure]:
    """Start the workflows concurrently, and wait for their results."""
    url, pids = stand.tocsin(stack, servers, ("beat", "worker"), **SETTINGS)
    api = stack.enter_context(
        httpx.Client(base_url=url, timeout=PATIENCE, headers={"content-type": "application/json"})
    )
    body = json.dumps(
        {"workflow": "value_flows.large", "args": [make_records(records)]}, separators=(",", ":")
    ).encode()

    def execute(_: int) -> None:
        run = api.post("/workflows", content=body).raise_for_status().json()
        while not run["finishedAt"]:
            run = api.get(f"/workflows/{run['runId']}", params={"waitSec": 20}).raise_for_status().json()
        if run["status"] != "succeeded" or run["output"]["text"] != str(records):
            raise SystemExit(f"a workflow has not succeeded: {run['error']}")

    meter, began = Meter(pids), time.monotonic()
    meter.start()
    with ThreadPoolExecutor(workflows) as callers:
        list(callers.map(execute, range(workflows)))
    seconds, name = time.monotonic() - began, f"{workflows} with {len(body) / 1e6:.1f} MB"
    logs = "".join(Path(f"/proc/{pids[role]}/fd/2").read_text() for role in ("node", "worker"))
    lost_leases = logs.count("lease_lost") or logs.count("runs_reaped")
    cpu = ", ".join(
        f"{role} {used:.1f} s"
        for role, used in meter.seconds().items()
        if role in ("api", "worker", "postgres")
    )
    return [
        Figure(
            figure=f"{name}, time",
            value=seconds,
            unit="s",
            conditions=f"CPU: {cpu}; {lost_leases} lost leases",
        ),
        Figure(figure=f"{name}, memory of the API", value=resident(pids["api"], "VmHWM"), unit="MiB"),
        Figure(figure=f"{name}, memory of the worker", value=resident(pids["worker"], "VmHWM"), unit="MiB"),
    ]


def main() -> None:
    """Measure and report."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--records", type=int, default=160_000)
    parser.add_argument("--workflows", type=int, default=50)
    options = parser.parse_args()
    with stand.servers() as servers:
        for records, workflows in (
            (options.records // 10, 1),
            (options.records, 1),
            (options.records, options.workflows),
        ):
            with ExitStack() as stack:
                report.write(measure(stack, stand.new_database(stack, servers), records, workflows))


if __name__ == "__main__":
    main()
