"""Workflows of `tocsin dev --demo`: one for each state that the console can show."""

import asyncio

from tocsin import activity, workflow

RATES = {"EUR": 1.0, "USD": 0.92}


@activity(max_attempts=1)
async def charge(order: str, cents: int) -> str:
    """Pretend to charge a card, which must not happen twice."""
    return f"receipt-{order}-{cents}"


@activity
async def ship(order: str) -> str:
    """Pretend to ship an order."""
    return f"parcel-{order}"


@workflow
async def checkout(order: str, cents: int, currency: str = "EUR") -> dict[str, object]:
    """Charge and ship. An unknown currency fails after the charge."""
    receipt = await charge(order, cents)
    euros = cents * RATES[currency] / 100
    return {"receipt": receipt, "euros": euros, "parcel": await ship(order)}


@activity(retry_policy={"maxAttempts": 100, "initial": "0.01s", "factor": 10, "jitter": "none"})
async def verify_identity(customer: str) -> None:
    """Fail at every attempt."""
    raise ConnectionError("the identity provider is down")


@workflow
async def onboarding(customer: str) -> None:
    """Stay stuck in an activity."""
    await verify_identity(customer)


@workflow
async def approval(invoice: str) -> str:
    """Wait up to a week for a decision."""
    decisions: list[str] = []

    @workflow.signal
    def decide(decision: str) -> None:
        decisions.append(decision)

    @workflow.query
    def status() -> str:
        return decisions[0] if decisions else "open"

    workflow.emit(f"Accounting has been asked to approve {invoice}.")
    async with asyncio.timeout(7 * 86_400):
        await workflow.until(lambda: decisions)
    return f"{invoice}: {decisions[0]}"


@activity(max_attempts=1)
async def import_row(number: int) -> int:
    """Import a row; one of them is invalid."""
    if number == 417:
        raise ValueError(f"row {number} has no price")
    return number


@workflow
async def catalog_import(rows: int) -> int:
    """Import many rows, and return the number of failures."""
    results = await asyncio.gather(*(import_row(number) for number in range(rows)), return_exceptions=True)
    return sum(isinstance(result, Exception) for result in results)


@workflow
async def subscription(customer: str, months: int) -> None:
    """Start a child for each month, and sleep in between."""
    for month in range(months):
        await checkout(f"{customer}-{month + 1}", 990)
        await asyncio.sleep(30 * 86_400)
