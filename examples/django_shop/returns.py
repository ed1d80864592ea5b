"""Workflow of a return: the order is refunded if its parcel arrives within two weeks."""

import asyncio

from django_shop.models import Order
from tocsin import activity, workflow

RETURN_SECONDS = 14 * 86_400


@activity
def refund(order_id: int) -> None:
    Order.objects.filter(pk=order_id).update(is_refunded=True)


@workflow
async def return_order(order_id: int) -> str:
    parcel = asyncio.Event()

    @workflow.signal
    def parcel_arrived() -> None:
        parcel.set()

    try:
        async with asyncio.timeout(RETURN_SECONDS):
            await parcel.wait()
    except TimeoutError:
        return "expired"
    await refund(order_id)
    return "refunded"
