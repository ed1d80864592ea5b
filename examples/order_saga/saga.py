"""Order saga: reserve, charge and ship. After a failure it undoes the finished steps in reverse order."""

from django.db import connection
from django.db.models import F

from order_saga.models import Order, Payment, Product
from tocsin import ActivityError, PermanentError, activity, workflow


@activity
def reserve(order: int) -> None:
    with activity.once(connection) as step:
        if not step.done:
            in_stock = Product.objects.filter(name=Order.objects.get(id=order).product_id, stock__gt=0)
            if not in_stock.update(stock=F("stock") - 1):
                raise PermanentError("out of stock")
            Order.objects.filter(id=order).update(status="reserved")


@activity(max_attempts=20)
def release(order: int) -> None:
    with activity.once(connection) as step:
        if not step.done:
            Product.objects.filter(order=order, order__status="reserved").update(stock=F("stock") + 1)


@activity
def charge(order: int) -> int:
    with activity.once(connection, int) as step:
        if not step.done:
            cents = Product.objects.get(order=order).cents
            step.result = Payment.objects.create(order_id=order, cents=cents).id
    return step.result


@activity(max_attempts=20)
def refund(order: int) -> None:
    with activity.once(connection) as step:
        if not step.done:
            for payment in Payment.objects.filter(order_id=order):
                Payment.objects.create(order_id=order, cents=-payment.cents)


@activity
def ship(order: int) -> None:
    # A call of the carrier would go here, with activity.info().run_id as its idempotency key.
    if not Order.objects.get(id=order).address:
        raise PermanentError("the order has no address")


@activity(max_attempts=20)
def set_status(order: int, status: str) -> None:
    Order.objects.filter(id=order).update(status=status)  # a repetition is harmless, so it needs no step


@workflow
async def fulfil(order: int) -> str:
    try:
        await reserve(order)
        await charge(order)
        await ship(order)
        status = "shipped"
    except ActivityError:
        # A step can commit and still fail, by a timeout for example, so each compensation looks at the data.
        await refund(order)
        await release(order)
        status = "cancelled"
    await set_status(order, status)
    return status
