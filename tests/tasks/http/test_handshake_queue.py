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


@pytest.mark.parametrize(
    ("is_idle", "has_ended_call", "admitted"), [(True, False, 16), (True, True, 1), (False, False, 1)]
)
def test_many_connections_are_opened_only_by_an_idle_worker_whose_calls_do_not_end(
    monkeypatch: pytest.MonkeyPatch, is_idle: bool, has_ended_call: bool, admitted: int
) -> None:
    monkeypatch.setattr(handshake_queue, "BUSY_DELAY_SECONDS", PATIENCE if is_idle else -PATIENCE)
    monkeypatch.setattr(handshake_queue, "TICK_SECONDS", 0)
    monkeypatch.setattr(handshake_queue, "STALL_SECONDS", PATIENCE)

    async def main() -> None:
        queue = HandshakeQueue()
        tasks = [asyncio.create_task(queue.enter(ORIGIN, has_idle_connection=False)) for _ in range(60)]
        await asyncio.sleep(0)  # noqa: TID251  # continues after the tasks, and before the first tick
        monkeypatch.setattr(handshake_queue, "TICK_SECONDS", 2 * PATIENCE)
        queue._origins[ORIGIN].advanced_at -= 2 * PATIENCE
        if has_ended_call:
            queue.leave(ORIGIN)
        waiting = queue._origins[ORIGIN].waiting
        before = len(waiting)
        await until(lambda: len(waiting) < before)
        assert before - len(waiting) == admitted
        for task in tasks:
            task.cancel()

    asyncio.run(main())
