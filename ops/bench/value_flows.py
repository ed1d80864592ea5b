"""Workflows of `values.py`: the same code for tocsin and, with BENCH_FLOWS=dbos, for DBOS."""

from __future__ import annotations

import asyncio
import os
import random
from datetime import UTC, datetime
from decimal import Decimal
from typing import TYPE_CHECKING, Any
from uuid import UUID

from pydantic import BaseModel

if not TYPE_CHECKING and os.environ.get("BENCH_FLOWS") == "dbos":
    from dbos import DBOS

    activity, workflow = DBOS.step(), DBOS.workflow()
    unrecorded = activity
else:
    from tocsin import activity, workflow

    unrecorded = activity(record_args=False)  # as the guide on agents says


class Line(BaseModel):
    """Line of an order."""

    id: UUID
    title: str
    price: Decimal
    quantity: int
    added_at: datetime


class Order(BaseModel):
    """Order of about 4 kB."""

    stage: int
    lines: list[Line]


class Message(BaseModel):
    """Message of a conversation."""

    role: str
    content: str


@activity
async def advance(order: Order) -> Order:
    """Return the order in its next stage."""
    return order.model_copy(update={"stage": order.stage + 1})


@workflow
async def order(steps: int) -> int:
    """Pass an order through several steps."""
    day = datetime(2027, 1, 1, tzinfo=UTC)
    current = Order(
        stage=0,
        lines=[
            Line(id=UUID(int=n), title=f"article {n}", price=Decimal("9.90"), quantity=n, added_at=day)
            for n in range(30)
        ],
    )
    for _ in range(steps):
        current = await advance(current)
    return current.stage


@activity
async def extract(count: int) -> list[dict[str, Any]]:
    """Return records."""
    return make_records(count)


def make_records(count: int) -> list[dict[str, Any]]:
    """Return records of about 100 bytes each."""
    return [
        {"id": n, "mail": f"user{n}@example.com", "score": n / 7, "tags": ["a", "b"], "active": True}
        for n in range(count)
    ]


@activity
async def transform(rows: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """Change each record."""
    return [row | {"active": False} for row in rows]


@activity
async def load(rows: list[dict[str, Any]]) -> int:
    """Count the records."""
    return len(rows)


@workflow
async def records(count: int) -> int:
    """Pass records through three steps."""
    return await load(await transform(await extract(count)))


@unrecorded
async def reply(messages: list[Message]) -> Message:
    """Return a message of 2 kB."""
    return Message(role="assistant", content=random.randbytes(1000).hex())


@workflow
async def agent(turns: int) -> int:
    """Pass the whole conversation in each turn."""
    messages: list[Message] = []
    for _ in range(turns):
        messages.append(await reply(messages))
    return len(messages)


@activity
async def call(seconds: float) -> int:
    """Wait, as for a language model."""
    await asyncio.sleep(seconds)
    return 1


@workflow
async def fan(count: int) -> int:
    """Gather short activities."""
    return sum(await asyncio.gather(*(call(0.05) for _ in range(count))))


@workflow
async def child() -> int:
    """Call one short activity."""
    return await call(0.05)


@workflow
async def family(count: int) -> int:
    """Gather children."""
    start = getattr(child, "child", child)  # in DBOS, a call starts a child
    return sum(await asyncio.gather(*(start() for _ in range(count))))


@workflow
async def waiting(seconds: int) -> int:
    """Call one activity that waits."""
    return seconds * await call(float(seconds))


@workflow
async def large(rows: list[dict[str, Any]]) -> int:
    """Pass the records of the start to an activity, and receive as many."""
    return len(await transform(rows))
