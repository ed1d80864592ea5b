"""Workflow of an order, with a Celery task, a canvas and a delayed task."""

from decimal import Decimal

from celery import chord

from full_shop.tasks import invoice, note
from tocsin import activity, durable, workflow


@activity
def follow_up(order: str) -> None:
    note.apply_async([f"reminder of {order}"], countdown=1)
    durable(chord([invoice.s(f"copy of {order}"), note.s("")], note.s())).start(f"{order}-copies")


@workflow
async def pay(order: str) -> Decimal:
    confirmations = []

    @workflow.signal
    def confirm() -> None:
        confirmations.append(True)

    price = await workflow.task(celery=invoice.s(Decimal("9.90")))
    await workflow.until(lambda: confirmations)
    await follow_up(order)
    return 2 * price
