"""A developer's Django project in the Compose cluster: a workflow, and a Celery app with an entry."""

from __future__ import annotations

from celery import Celery
from django.db import connection

from tocsin import activity, workflow

app = Celery("shop")
app.config_from_object("django.conf:settings", namespace="CELERY")


@app.task(name="shop.count")  # type: ignore[untyped-decorator]
def count() -> int:
    """Return the number of orders."""
    return 7


@activity
def price(item: str) -> int:
    """Return the price in cents."""
    with connection.cursor() as cursor:
        cursor.execute(
            "SELECT cents FROM (VALUES ('tea', 250)) AS prices (item, cents) WHERE item = %s", [item]
        )
        return int(cursor.fetchone()[0])


@workflow
async def order(item: str) -> int:
    """Return the price of an order."""
    return await price(item)
