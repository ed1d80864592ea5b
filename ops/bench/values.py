"""Workflows with the values and shapes of applications, in tocsin and in DBOS.

    python ops/bench/values.py [--rounds 1] [--scale 1]

Each system has its default settings and one executing process. `value_flows.py` has the workflows.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import time
from collections.abc import Awaitable, Callable
from concurrent.futures import ProcessPoolExecutor
from contextlib import ExitStack
from math import ceil
from multiprocessing import get_context
from pathlib import Path
from typing import Any, NamedTuple

import report
import stand
from report import Figure

from tocsin import AsyncClient

SETTINGS = {"TOCSIN_WORKFLOWS": "value_flows", "PYTHONPATH": str(Path(__file__).parent)}
Execute = Callable[[str, int], Awaitable[Any]]


class Case(NamedTuple):
    """Workflow with its argument, which is also its result."""

    workflow: str
    size: int
    workflows: int = 1
    callers: int = 1


CASES = {
    "200 workflows pass a model of 4 kB through 5 steps": Case("order", 5, 200, 16),
    "20 workflows pass 200 kB of records through 3 steps": Case("records", 2000, 20, 4),
    "an agent passes its conversation in each of 60 turns": Case("agent", 60),
    "an agent passes its conversation in each of 600 turns": Case("agent", 600),
    "500 workflows each await an activity of 2 s": Case("waiting", 2, 500, 500),
    "a workflow gathers 1,000 activities": Case("fan", 1000),
    "a workflow gathers 200 children": Case("family", 200),
}


async def measure(execute: Execute, case: Case, scale: float) -> float:
    """Return the seconds in which the callers get all results."""
    size, numbers = ceil(case.size * scale), iter(range(ceil(case.workflows * scale)))

    async def caller() -> None:
        for _ in numbers:
            if (result := await execute(case.workflow, size)) != size:
                raise SystemExit(f"{case.workflow} has returned {result} instead of {size}")

    await execute(case.workflow, 1)
    began = time.monotonic()
    await asyncio.gather(*(caller() for _ in range(case.callers)))
    return time.monotonic() - began


async def measure_all(execute: Execute, scale: float) -> dict[str, float]:
    """Return the seconds of each case."""
    return {name: await measure(execute, case, scale) for name, case in CASES.items()}


async def tocsin(url: str, scale: float) -> dict[str, float]:
    """Measure through tocsin's client."""
    async with AsyncClient(url) as client:
        return await measure_all(
            lambda name, size: client.execute_workflow(f"value_flows.{name}", size), scale
        )


def dbos(database: str, scale: float) -> dict[str, float]:
    """Measure DBOS, which executes the workflows in this process."""
    from dbos import DBOS

    DBOS(config={"name": "peer", "system_database_url": database, "log_level": "ERROR"})
    os.environ["BENCH_FLOWS"] = "dbos"
    import value_flows

    DBOS.launch()
    try:
        return asyncio.run(measure_all(lambda name, size: getattr(value_flows, name)(size), scale))
    finally:
        DBOS.destroy()


def main() -> None:
    """Measure and report."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--rounds", type=int, default=1)
    parser.add_argument("--scale", type=float, default=1)
    options = parser.parse_args()
    with stand.servers() as servers:
        for _ in range(options.rounds):
            with ExitStack() as stack:
                url, _ = stand.tocsin(
                    stack, stand.new_database(stack, servers), ("beat", "worker"), **SETTINGS
                )
                own = asyncio.run(tocsin(url, options.scale))
            with ExitStack() as stack, ProcessPoolExecutor(1, get_context("spawn")) as process:
                peer = process.submit(
                    dbos, stand.new_database(stack, servers).database, options.scale
                ).result()
            for name in CASES:
                report.write([
                    Figure(figure=f"tocsin, {name}", value=own[name], unit="s", reference=peer[name], conditions="reference: DBOS"),
                    Figure(figure=f"DBOS, {name}", value=peer[name], unit="s"),
                ])  # fmt: skip


if __name__ == "__main__":
    main()
