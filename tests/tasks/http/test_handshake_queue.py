"""A burst opens only as many connections as the worker can afford, and strands no call."""

from __future__ import annotations

import asyncio
from collections import Counter
from math import inf
from types import SimpleNamespace

import pytest

from tests.support.patience import PATIENCE
from tocsin_tasks.http import handshake_queue, handshake_rate
from tocsin_tasks.http.handshake_queue import LONG_CALL_SECONDS, HandshakeQueue
from tocsin_tasks.http.handshake_rate import HandshakeRate
from tocsin_tasks.http.target import Origin

ORIGIN, OTHER_ORIGIN = Origin("https", "example.com", 443), Origin("https", "example.org", 443)


class Burst:
    """Calls in a queue whose clocks and ticks the test drives."""

    def __init__(self, monkeypatch):
        self.now = self.cpu = 0.0
        monkeypatch.setattr(handshake_queue, "clock", SimpleNamespace(monotonic=lambda: self.now))
        monkeypatch.setattr(handshake_rate, "time", SimpleNamespace(process_time=lambda: self.cpu))
        monkeypatch.setattr(handshake_queue, "TICK_SECONDS", 2 * PATIENCE)
        self.queue, self.rate = HandshakeQueue(), HandshakeRate(self.now)
        self.tasks, self.begun = [], Counter()

    async def add(self, count, origin=ORIGIN, deadline=inf):
        self.tasks += [asyncio.create_task(self._call(origin, deadline)) for _ in range(count)]
        await asyncio.sleep(0)  # noqa: TID251  # continues after the tasks

    async def tick(self, seconds, *, delay=0.0, cpu=0.0, times=1):
        """Let ticks follow each other after `seconds`, and return the number of calls that they admit."""
        before = self.begun.total()
        for _ in range(times):
            self.now += seconds
            self.cpu += cpu
            self.queue._tick(self.rate, delay)
        await asyncio.sleep(0)  # noqa: TID251  # continues after the tasks
        return self.begun.total() - before

    async def starve(self):
        """Let the worker wait for a core until its rate is the lowest."""
        await self.tick(0.125, delay=0.05, times=4)

    async def _call(self, origin, deadline):
        await self.queue.enter(origin, has_idle_connection=False, deadline=deadline)
        self.begun[origin] += 1


@pytest.fixture
def burst(monkeypatch):
    return Burst(monkeypatch)


def test_idle_worker_opens_hundreds_of_connections_in_a_second(burst):
    async def main():
        await burst.add(450)
        await burst.tick(0.005, times=200)
        assert burst.begun[ORIGIN] == 450

    asyncio.run(main())


@pytest.mark.parametrize(("own_cpu", "admitted"), [(0.0, range(4, 7)), (0.01, [100])])
def test_worker_that_waits_for_a_core_opens_few_connections(burst, own_cpu, admitted):
    async def main():
        await burst.add(450)
        await burst.tick(0.01, delay=0.005, cpu=own_cpu, times=50)
        assert await burst.tick(0.01, delay=0.005, cpu=own_cpu, times=100) in admitted

    asyncio.run(main())


@pytest.mark.parametrize(("seconds", "deadline"), [(LONG_CALL_SECONDS, inf), (0.5, 4.0)])
def test_rate_is_lifted_for_long_calls_and_near_deadlines(burst, seconds, deadline):
    async def main():
        await burst.add(450, deadline=deadline)
        await burst.starve()
        assert await burst.tick(0.01, delay=0.005, times=10) <= 1
        await burst.tick(seconds, delay=seconds)
        assert await burst.tick(0.01, delay=0.005, times=10) == 10

    asyncio.run(main())


def test_origin_with_many_connections_does_not_delay_another(burst):
    async def main():
        await burst.add(100)
        await burst.starve()
        await burst.add(60, OTHER_ORIGIN)
        assert burst.begun[OTHER_ORIGIN] == 1
        assert await burst.tick(0.25, delay=0.1) == 1
        assert burst.begun[OTHER_ORIGIN] == 2

    asyncio.run(main())


@pytest.mark.parametrize(
    ("delay", "seconds_without_end", "admitted"), [(0, 1, 16), (0, 0, 1), (1, 1, 1), (1, 0, 0)]
)
def test_many_connections_are_opened_only_by_an_idle_worker_whose_calls_do_not_end(
    burst, delay, seconds_without_end, admitted
):
    async def main():
        await burst.add(450)
        await burst.tick(0.125, times=5)
        burst.queue._origins[ORIGIN].advanced_at = burst.now + 0.125 - seconds_without_end
        assert await burst.tick(0.125, delay=delay, cpu=delay) == admitted

    asyncio.run(main())


@pytest.mark.parametrize("is_admitted", [False, True])
def test_cancelled_call_passes_its_admission_on(burst, is_admitted):
    async def main():
        await burst.add(3)
        _, cancelled, last = burst.tasks
        if is_admitted:
            burst.queue.leave(ORIGIN)
        cancelled.cancel()
        if not is_admitted:
            burst.queue.leave(ORIGIN)
        await asyncio.wait_for(last, PATIENCE)
        burst.queue.leave(ORIGIN)
        assert burst.queue._origins == {}

    asyncio.run(main())
