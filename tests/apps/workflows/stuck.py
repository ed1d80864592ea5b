"""Workflows that wait or are stuck, for lists and pages."""

from __future__ import annotations

import asyncio
from contextlib import suppress

from tocsin import ActivityError, PermanentError, activity, workflow


@activity(retry_policy={"maxAttempts": 100, "initial": "0.01s", "factor": 10, "jitter": "none"})
def verify(account: str) -> None:
    """Fail three times within a second, and then with long pauses."""
    raise ConnectionError("provider is down")


@activity
def import_row(number: int) -> int:
    if number == 450:
        raise PermanentError("row 450 has no price")
    return number


@workflow
async def onboard(account: str) -> None:
    await verify(account)


@workflow
async def approve(invoice: str) -> str:
    answers: list[bool] = []

    @workflow.signal
    def decide(is_approved: bool) -> None:
        answers.append(is_approved)

    @workflow.query
    def status() -> str:
        return f"{invoice} is open"

    @workflow.update
    def comment(text: str) -> int:
        return len(text)

    async with asyncio.timeout(86_400):
        await workflow.until(lambda: answers)
    await workflow.until(lambda: answers[-1])
    return f"{invoice} is approved"


@workflow
async def purchase(invoice: str) -> str:
    await import_row(1)
    return await approve.with_options(id="approval").child(invoice)


@workflow
async def import_rows(count: int) -> None:
    for number in range(count):
        with suppress(ActivityError):
            await import_row(number)


@workflow
async def import_last_row() -> None:
    await import_row(450)


@workflow
async def import_file() -> None:
    await asyncio.gather(*map(import_row, range(20)))
    await import_last_row.child()


@workflow
async def send_parcel() -> None:
    await import_row(1)
    await verify.with_options(max_attempts=1)("carrier")


@workflow
async def deliver() -> None:
    await import_row(2)
    await send_parcel.child()


@workflow
async def onboard_patiently() -> None:
    await verify.with_options(
        retry_policy={"maxAttempts": 4, "initial": "1h", "max": "1h", "jitter": "none"}
    )("acme")


@activity
def quote(customer: str) -> list[str]:
    return [*(f"line {number}" for number in range(60)), f"total of {customer}"]


@workflow
async def offer(customer: str, is_draft: bool = False) -> None:
    workflow.set_labels(customer="c-42")
    await quote(customer)
    await approve.child(customer)
