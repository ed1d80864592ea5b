"""Workflow whose module imports models without calling `django.setup()`."""

from __future__ import annotations

import asyncio

from django.db import transaction

from tocsin import activity, workflow
from workflows.django_shop.models import Order


@activity(max_attempts=1)
@transaction.atomic
def create() -> int:
    return Order.objects.create().id


@activity(max_attempts=1)
@transaction.atomic
def exists(order: int, expected: bool) -> bool:
    return Order.objects.filter(id=order).exists() == expected


@activity(max_attempts=1)
async def count() -> list[int]:
    return [await Order.objects.acount(), await asyncio.to_thread(Order.objects.count)]


@workflow
async def orders() -> list[int]:
    assert await exists(await create(), True)
    return await count()
