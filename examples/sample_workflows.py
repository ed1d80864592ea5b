"""Example durable workflows, which the worker of `tocsin dev` can run.

    tocsin workflow start sample_workflows.order tea 250 --id my-tea --wait
    tocsin workflow start sample_workflows.trip Lisbon --wait
    tocsin workflow start sample_workflows.approval invoice-7 --id invoice-7
    tocsin workflow signal invoice-7 decide Ada yes
    tocsin workflow start sample_workflows.fan_out 1000 --wait
    tocsin workflow start sample_workflows.watch --id watch
    tocsin workflow history watch

A durable Celery canvas is in sample_canvas.py.
"""

import asyncio
import random

from tocsin import activity, workflow


@activity(timeout="10s", retryPolicy={"maxAttempts": 5, "initial": "1s"})
def charge(item: str, cents: int) -> str:
    """Simulate a payment. An exception would be retried."""
    return f"receipt for {item}: {cents / 100:.2f}"


@activity
async def tell(whom: str, what: str) -> None:
    """Pretend to send an email: the example has no mail server."""


@workflow
async def order(item: str, cents: int) -> str:
    """Charge the customer, wait up to 20 seconds for the shipping signal, then send a notification."""
    shipped: list[str] = []

    @workflow.signal
    def shipped_by(carrier: str) -> None:
        shipped.append(carrier)

    receipt = str(await charge(item, cents))
    try:
        async with asyncio.timeout(20):
            await workflow.until(lambda: shipped)
    except TimeoutError:
        shipped.append("somebody")
    await tell("customer", f"{item} is on its way with {shipped[0]}")
    return receipt


@activity(retryPolicy={"maxAttempts": 1})
def book(what: str, where: str) -> str:
    """Simulate a booking; cars are often unavailable."""
    if what == "car" and random.random() < 0.5:
        raise LookupError(f"no {what} in {where}")
    return f"{what} in {where}"


@activity
def cancel_booking(booking: str) -> None:
    """Pretend to cancel a booking."""


@workflow
async def trip(where: str) -> list[str]:
    """Book a trip as a saga: if a booking fails, cancel the earlier ones in reverse order."""
    booked: list[str] = []
    try:
        for item in ("flight", "hotel", "car"):
            booked.append(str(await book(item, where)))  # noqa: PERF401
    except Exception:
        for booking in reversed(booked):
            await cancel_booking(booking)
        raise
    return booked


@workflow
async def approval(document: str) -> str:
    """Wait indefinitely for a person's decision, and send a reminder every day."""
    decisions: list[tuple[str, bool]] = []

    @workflow.signal
    def decide(who: str, yes: str) -> None:
        decisions.append((who, yes == "yes"))

    @workflow.query
    def status() -> str:
        return "decided" if decisions else "open"

    while not decisions:
        try:
            async with asyncio.timeout(86_400):
                await workflow.until(lambda: decisions)
        except TimeoutError:
            await tell("boss", f"{document} still waits for you")
    approver, approved = decisions[0]
    return f"{document}: {'approved' if approved else 'refused'} by {approver}"


@activity
async def square(number: int) -> int:
    """Square a number, as one activity of the fan-out."""
    return number * number


@workflow
async def fan_out(many: int, at_once: int = 50) -> int:
    """Run `many` activities, at most `at_once` of them concurrently."""
    semaphore = asyncio.Semaphore(at_once)

    async def limited_square(number: int) -> int:
        async with semaphore:
            return int(await square(number))

    return sum(await asyncio.gather(*(limited_square(number) for number in range(many))))


@activity
def look() -> int:
    """Simulate a reading from an external system."""
    return random.randint(0, 100)


@workflow
async def watch(rounds: int = 0, highest: int = 0) -> str:
    """Poll every ten seconds until a reading is 100; continue as new every 100 rounds to keep the history short."""
    for _ in range(100):
        highest = max(highest, int(await look()))
        if highest == 100:
            return f"seen after {rounds} rounds"
        rounds += 1
        await asyncio.sleep(10)
    workflow.continue_as_new(rounds, highest)
