"""A developer's code, which joins the Compose cluster by a mount: a workflow, and a Celery app with an entry."""

from __future__ import annotations

from celery import Celery

from tocsin import activity, workflow

app = Celery("shop", broker="amqp://localhost")  # the cluster replaces the broker
app.conf.beat_schedule = {"count": {"task": "shop.count", "schedule": 5.0}}


@app.task(name="shop.count")  # type: ignore[untyped-decorator]
def count() -> int:
    """Return the number of orders."""
    return 7


@activity
def price(item: str) -> int:
    """Return the price in cents."""
    return {"tea": 250}[item]


@workflow
async def order(item: str) -> int:
    """Return the price of an order."""
    return await price(item)
