"""Cancelled calls leave the queue for connections without blocking later calls."""

from __future__ import annotations

import asyncio

import pytest

from tests.support.patience import PATIENCE
from tests.tasks.http.wire import until
from tocsin_tasks.http import handshake_queue
from tocsin_tasks.http.handshake_queue import HandshakeQueue
from tocsin_tasks.http.target import Origin

ORIGIN = Origin("https", "example.com", 443)


@pytest.mark.parametrize("is_admitted", [False, True])
def test_cancelled_call_passes_its_admission_on(monkeypatch: pytest.MonkeyPatch, is_admitted: bool) -> None:
    monkeypatch.setattr(handshake_queue, "FREE_CALLS", 1)
    monkeypatch.setattr(handshake_queue, "TICK_SECONDS", 2 * PATIENCE)

    async def main() -> None:
        queue = HandshakeQueue()
        await queue.enter(ORIGIN, has_idle_connection=False)
        cancelled, last = (
            asyncio.create_task(queue.enter(ORIGIN, has_idle_connection=False)) for _ in range(2)
        )
        await until(lambda: len(queue._origins[ORIGIN].waiting) == 2)
        if is_admitted:
            queue.leave(ORIGIN)
        cancelled.cancel()
        if not is_admitted:
            queue.leave(ORIGIN)
        await asyncio.wait_for(last, PATIENCE)
        queue.leave(ORIGIN)
        assert queue._origins == {}

    asyncio.run(main())
