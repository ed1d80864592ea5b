"""Background tasks end at shutdown, also if a library loses their cancellation."""

from __future__ import annotations

import asyncio
import gc
from contextlib import suppress

import pytest

from tests.support.patience import PATIENCE
from tocsin.runtime import cancellation
from tocsin.store.shards import parse_shards
from tocsin.store.shards.listener import Listener


async def next_iteration() -> None:
    event = asyncio.Event()
    asyncio.get_running_loop().call_soon(event.set)
    await event.wait()


async def ends_when_cancelled(work, iterations: int) -> bool:
    task = asyncio.create_task(work)
    for _ in range(iterations):
        await next_iteration()
    await asyncio.wait([asyncio.create_task(cancellation.cancel_tasks([task]))], timeout=PATIENCE)
    return task.cancelled()


def test_lost_cancellation_is_repeated(monkeypatch) -> None:
    async def lose_cancellation() -> None:
        with suppress(asyncio.CancelledError):
            await asyncio.Future()
        await asyncio.Future()

    monkeypatch.setattr(cancellation, "REPEAT_INTERVAL", 0.01)
    assert asyncio.run(ends_when_cancelled(lose_cancellation(), 1))


@pytest.mark.slow
def test_listener_ends_at_each_step_of_connecting(database_url: str, monkeypatch) -> None:
    monkeypatch.setattr(cancellation, "REPEAT_INTERVAL", 0.01)
    listener = Listener(parse_shards(database_url).shards[0], {"channel": print})
    for iterations in range(30):
        assert asyncio.run(ends_when_cancelled(listener.run(), iterations)), iterations
    gc.collect()  # psycopg may leave half-open connections, for which DROP DATABASE would wait
