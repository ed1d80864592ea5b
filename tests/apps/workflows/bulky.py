"""Workflows with large values, and activities that are counted while they run."""

import asyncio
from typing import Any

from tocsin import PermanentError, activity, workflow
from workflows.effects import Ledger

Rows = list[dict[str, Any]]


def make_rows(size: int) -> Rows:
    """Return about this many bytes of records, whose keys and numbers jsonb would change."""
    return [{"text": f"{n:09}é" * 90, "b": 1e22, "a": None} for n in range(size // 1020)]


@activity(retry_policy={"initial": "10ms"})
def echo(rows: Rows, fails_once: bool = False) -> Rows:
    if fails_once and activity.info().details != "halfway":
        activity.heartbeat("halfway")
        raise ConnectionError("interrupted")
    return rows


@activity
def check(tag: str, rows: Rows) -> Rows:
    if not Ledger(tag).is_fixed:
        raise PermanentError("not deployed yet")
    return rows


@workflow
async def inner(rows: Rows) -> Rows:
    return await echo(rows)


@workflow
async def elsewhere(rows: Rows) -> Rows:
    return await echo.with_options(pool="far")(rows)


@workflow
async def relay(tag: str, rows: Rows) -> Rows:
    """Pass the records through each kind of call."""
    rows = await echo.with_options(record_args=False)(rows, fails_once=True)
    rows = await inner.child(rows)
    rows = await inner.with_options(workflow_id=f"{tag}-linked").child(rows)
    return await check(tag, rows)


@workflow
async def mailbox(rows: Rows) -> Rows:
    received: list[Rows] = []

    @workflow.signal
    def deliver(rows: Rows) -> None:
        received.append(rows)

    @workflow.update
    def compare(other: Rows) -> bool:
        return repr(other) == repr(rows)

    await workflow.until(lambda: received)
    return await echo.with_options(max_attempts=1)(received[0])


@activity
def produce(size: int) -> str:
    return "x" * size


@workflow
async def collect(count: int, size: int) -> int:
    return sum(
        map(len, await asyncio.gather(*(produce.with_options(pool="far")(size) for _ in range(count))))
    )


_barriers: dict[int, asyncio.Barrier] = {}


@activity
async def meet(count: int) -> int:
    return await _barriers.setdefault(count, asyncio.Barrier(count)).wait()


@workflow
async def crowd(count: int) -> int:
    return len(set(await asyncio.gather(*(meet(count) for _ in range(count)))))
