"""Workflows whose steps depend on CODE, so that no history fits the code of another release."""

from __future__ import annotations

import asyncio
import os

from tocsin import activity, workflow
from workflows.effects import Ledger
from workflows.incidents import checked, signalled

CODE = os.environ.get("CODE", "")


@activity
def record(tag: str, step: str) -> str:
    """Write the step, and the code of the worker that executes it."""
    Ledger(tag).add(f"{step} on {CODE}")
    return CODE


queued = record.with_options(concurrency={"max": 1000})


@workflow
async def shipment(tag: str, code: str) -> None:
    await record(tag, f"ship {code} {CODE}")


@workflow
async def order(tag: str) -> str:
    proceed = signalled()

    @workflow.query
    def code() -> str:
        return CODE

    await record(tag, f"reserve {CODE}")
    await proceed()
    await queued(tag, f"charge {CODE}")
    await shipment.child(tag, CODE)
    await asyncio.sleep(0.05)
    return CODE


@workflow
async def subscription(tag: str, payments: list[tuple[int, str]]) -> list[tuple[int, str]]:
    """Continue as new after each payment, until the last one."""
    received: list[tuple[int, str]] = []

    @workflow.signal
    def pay(number: int) -> None:
        received.append((number, CODE))

    await record(tag, f"invoice {len(payments)} {CODE}")
    await workflow.until(lambda: received)
    if received[-1][0] >= 0:
        workflow.continue_as_new(tag, payments + received)
    return payments + received


@workflow
async def unchanged(tag: str, steps: int = 1) -> str:
    proceed = signalled()
    for step in range(steps):
        await record(tag, str(step))
    await proceed()
    return await queued(tag, "last")


@workflow
async def patient(tag: str) -> str:
    await unavailable(tag)
    return CODE


@activity(retry_policy={"initial": "1h", "max": "1h", "jitter": "none"})
def unavailable(tag: str) -> None:
    if CODE == "1":
        raise ConnectionError("the bank is down")


@workflow
async def failing(tag: str, is_changed: bool) -> str:
    await record(tag, CODE if is_changed else "")
    await checked(tag, "booked")
    return CODE
