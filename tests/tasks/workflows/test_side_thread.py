"""Interruption of blocked calls in the thread of the team's code."""

from __future__ import annotations

import asyncio
import math
import threading

import pytest

from tocsin_tasks.workflows.side_thread import BlockedError, SideThread


def test_busy_call_is_interrupted_without_cpu_clocks_of_threads(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr("time.pthread_getcpuclockid")  # as on macOS
    thread, started, ended = SideThread("test"), threading.Event(), threading.Event()

    def spin() -> None:
        started.set()
        while not ended.is_set():
            pass

    async def interrupt() -> None:
        call = asyncio.create_task(thread.run(spin))
        await asyncio.to_thread(started.wait)
        while not thread.interrupt_after(busy=0.01, waiting=math.inf):
            pass
        await call

    try:
        with pytest.raises(BlockedError):
            asyncio.run(interrupt())
    finally:
        ended.set()
        thread.close()
