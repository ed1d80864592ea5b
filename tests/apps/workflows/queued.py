"""Workflows for tests of queues. Each records its start and its end in the ledger of its queue."""

from __future__ import annotations

from tocsin import activity, workflow
from workflows.effects import Ledger


@activity
async def record(queue: str, line: str) -> None:
    Ledger(queue).add(line)


@workflow
async def quick(queue: str, name: int) -> None:
    await record(queue, f"begin {name}")
    await record(queue, f"end {name}")


@workflow
async def visit(queue: str, name: str) -> list[str]:
    """Stay until the signal `leave`, and return the updates. `leave(True)` fails until the ledger is fixed."""
    items: list[str] = []
    departures: list[bool] = []

    @workflow.update
    def add(item: str) -> int:
        items.append(item)
        return len(items)

    @workflow.signal
    def leave(fails: bool = False) -> None:
        departures.append(fails)

    await record(queue, f"begin {name}")
    await workflow.until(lambda: departures)
    await depart(queue, name, departures[0])
    return items


@activity(retry_policy={"maxAttempts": 2, "initial": "0s"})
async def depart(queue: str, name: str, fails: bool) -> None:
    if fails and not Ledger(queue).is_fixed:
        raise ConnectionError("the door is closed")
    Ledger(queue).add(f"end {name}")
