"""Application of `clients.py`: calls one system through its own client, first alone, then with CALLERS callers.

    python ops/bench/callers.py SYSTEM ADDRESS SECONDS SERVERS

SERVERS is a JSON object with the process ID of each role whose CPU time is measured. Prints one JSON object, with the
median seconds of a call alone, the calls a second, and the CPU seconds of a call by role for each load.
"""

from __future__ import annotations

import asyncio
import inspect
import json
import statistics
import sys
import time
from collections.abc import AsyncIterator, Callable
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from functools import partial
from itertools import count
from typing import Any
from uuid import uuid4

from usage import Meter

CALLERS = 32
STEPS = (1, 10)
WARM_UP = 5  # calls that are not measured
# Name of a load, its function, and the result that the function must return.
Loads = AsyncIterator[tuple[str, Callable[[], Any], object]]


async def measure(call: Callable[[], Any], expected: object, seconds: float, meter: Meter) -> dict[str, Any]:
    """Measure a function: an async one with tasks, any other with threads."""
    loop, is_async = asyncio.get_running_loop(), inspect.iscoroutinefunction(call)

    def repeat_in_thread(until: float) -> list[float]:
        durations: list[float] = []
        while (called_at := time.monotonic()) < until or not durations:
            assert call() == expected
            durations.append(time.monotonic() - called_at)
        return durations

    async def repeat(until: float) -> list[float]:
        if not is_async:
            return await loop.run_in_executor(threads, repeat_in_thread, until)
        durations: list[float] = []
        while (called_at := time.monotonic()) < until or not durations:
            assert await call() == expected
            durations.append(time.monotonic() - called_at)
        return durations

    with ThreadPoolExecutor(CALLERS) as threads:
        for _ in range(WARM_UP):
            await repeat(0.0)
        alone = statistics.median(await repeat(time.monotonic() + seconds / 3))
        meter.start()
        began, own_cpu = time.monotonic(), time.process_time()
        calls = sum(map(len, await asyncio.gather(*(repeat(began + seconds) for _ in range(CALLERS)))))
    rate, own_cpu = calls / (time.monotonic() - began), time.process_time() - own_cpu
    cpu = meter.seconds() | {"client": own_cpu}
    return {"alone": alone, "rate": rate, "cpu": {role: used / calls for role, used in cpu.items()}}


async def tocsin(address: str) -> Loads:
    """Yield workflows and a query through `AsyncClient`, and workflows through `Client`."""
    from tocsin import AsyncClient, Client

    async with AsyncClient(address) as client:
        for steps in STEPS:
            yield f"tocsin, {steps}-step", partial(client.execute_workflow, "bench_flows.steps", steps), steps
        waiting = await client.start_workflow("bench_flows.waits")
        yield "tocsin, query", partial(waiting.query, "status"), "open"
    with Client(address) as blocking:
        for steps in STEPS:
            call = partial(blocking.execute_workflow, "bench_flows.steps", steps)
            yield f"tocsin with threads, {steps}-step", call, steps


async def writes(address: str) -> Loads:
    """Yield the creation of a one-off job, and the start of a workflow without its execution."""
    from tocsin import AsyncClient

    numbers, tomorrow = count(), datetime.now(UTC) + timedelta(days=1)
    async with AsyncClient(address) as client:

        async def create() -> None:
            number = next(numbers)
            schedule = {"at": (tomorrow + timedelta(seconds=number)).isoformat()}
            await client.create_job(
                {"name": f"mail-{number}", "schedule": schedule, "task": {"celery": {"name": "shop.mail"}}}
            )

        async def start() -> None:
            await client.start_workflow("bench_flows.steps", 1)

        yield "one-off job", create, None
        yield "workflow start", start, None


async def dbos(address: str) -> Loads:
    """Yield workflows that DBOS executes in this process, async ones and ordinary ones."""
    from dbos import DBOS

    DBOS(config={"name": "peer", "system_database_url": address, "log_level": "ERROR"})

    @DBOS.step()
    def nothing(number: int) -> int:
        return number + 1

    @DBOS.step()
    async def async_nothing(number: int) -> int:
        return number + 1

    @DBOS.workflow()
    def flow(steps: int) -> int:
        number = 0
        for _ in range(steps):
            number = nothing(number)
        return number

    @DBOS.workflow()
    async def async_flow(steps: int) -> int:
        number = 0
        for _ in range(steps):
            number = await async_nothing(number)
        return number

    DBOS.launch()
    for steps in STEPS:
        yield f"DBOS, {steps}-step", partial(async_flow, steps), steps
        yield f"DBOS with threads, {steps}-step", partial(flow, steps), steps
    DBOS.destroy()


async def temporal(address: str) -> Loads:
    """Yield workflows with local and with ordinary activities."""
    from temporalio.client import Client

    client = await Client.connect(address)

    async def execute(steps: int, local: bool) -> Any:
        return await client.execute_workflow("Steps", args=[steps, local], id=uuid4().hex, task_queue="bench")

    for steps in STEPS:
        yield f"Temporal with local activities, {steps}-step", partial(execute, steps, True), steps
        yield f"Temporal, {steps}-step", partial(execute, steps, False), steps


async def main(system: str, address: str, seconds: str, servers: str) -> None:
    """Measure the loads of a system."""
    loads = {"tocsin": tocsin, "writes": writes, "dbos": dbos, "temporal": temporal}[system](address)
    meter = Meter(json.loads(servers))
    print(
        json.dumps(
            {
                name: await measure(call, expected, float(seconds), meter)
                async for name, call, expected in loads
            }
        )
    )


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
