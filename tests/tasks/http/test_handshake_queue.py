"""A burst opens only as many connections as the worker can afford, and strands no call."""

from __future__ import annotations

import asyncio
from collections import Counter
from contextlib import ExitStack
from types import SimpleNamespace

import pytest

from tests.support.patience import PATIENCE
from tocsin_tasks.http import handshake_queue, handshake_rate
from tocsin_tasks.http.handshake_queue import LONG_CALL_SECONDS, MAX_HANDSHAKES, MIN_CALL_RATE, HandshakeQueue
from tocsin_tasks.http.target import Origin

ORIGIN, OTHER_ORIGIN = Origin("https", "example.com", 443), Origin("https", "example.org", 443)


class Burst:
    """Calls in a queue whose clocks and ticks the test drives."""

    def __init__(self, monkeypatch):
        self.now = self.cpu = 0.0
        monkeypatch.setattr(handshake_queue, "clock", SimpleNamespace(monotonic=lambda: self.now))
        monkeypatch.setattr(handshake_rate, "time", SimpleNamespace(process_time=lambda: self.cpu))
        for name in ("TICK_SECONDS", "REST_SECONDS"):
            monkeypatch.setattr(handshake_queue, name, 2 * PATIENCE)
        self.tasks, self.begun, self.reports = [], Counter(), []
        self.hanging_origins, self.hanging = set(), ExitStack()
        self.has_peers = True
        self.queue = HandshakeQueue(self.reports.append, lambda: self.has_peers)

    async def add(self, count, origin=ORIGIN, **options):
        self.tasks += [asyncio.create_task(self._call(origin, options)) for _ in range(count)]
        await asyncio.sleep(0)  # noqa: TID251  # continues after the tasks

    async def tick(self, seconds, *, delay=0.0, cpu=0.0, times=1, ends=0):
        """Let ticks follow each other after `seconds`, and return the number of new connections."""
        before, ended = self.begun.total(), 0
        for _ in range(times):
            if (rate := self.queue._rate) is None:
                break
            rate.note_timer(self.now)
            self.now += seconds
            self.cpu += cpu
            for _ in range(ends):
                self.queue.leave(ORIGIN)
                ended += 1
            self.queue._tick(rate, delay)
            await asyncio.sleep(0)  # noqa: TID251  # continues after the tasks
        return self.begun.total() - before - ended

    async def starve(self, seconds, **options):
        """Let the worker wait for a core half of the time."""
        return await self.tick(0.01, delay=0.005, times=round(seconds * 100), **options)

    async def _call(self, origin, options):
        await self.queue.enter(origin, has_idle_connection=False, **options)
        self.begun[origin] += 1
        handshake = self.queue.handshake(origin)
        if origin in self.hanging_origins:
            self.hanging.enter_context(handshake)
        else:
            with handshake:
                pass


@pytest.fixture
def burst(monkeypatch):
    return Burst(monkeypatch)


@pytest.fixture
def with_short_calls(monkeypatch):
    """Behave as if calls to further origins kept ending."""
    monkeypatch.setattr(handshake_queue, "LONG_CALL_SECONDS", PATIENCE)


def test_idle_worker_opens_hundreds_of_connections_in_a_second(burst):
    async def main():
        await burst.add(450)
        await burst.tick(0.005, times=200)
        assert burst.begun[ORIGIN] == 450

    asyncio.run(main())


def test_worker_that_is_busy_with_its_own_work_does_not_lower_its_rate(burst):
    async def main():
        await burst.add(450)
        await burst.starve(0.5, cpu=0.01)
        assert await burst.starve(1, cpu=0.01) == 100

    asyncio.run(main())


def test_starved_worker_opens_hardly_any_connections_while_its_calls_end(burst):
    async def main():
        await burst.add(450)
        await burst.starve(0.5, ends=1)
        assert await burst.starve(2, ends=1) <= 3

    asyncio.run(main())


def test_only_worker_ignores_the_rate_and_reports_no_congestion(burst):
    async def main():
        burst.has_peers = False
        await burst.add(450)
        await burst.starve(0.5)
        assert (await burst.starve(0.5), burst.reports) == (50, [])

    asyncio.run(main())


def test_starved_worker_raises_its_rate_if_no_call_ends(burst):
    async def main():
        await burst.add(450)
        await burst.starve(LONG_CALL_SECONDS + 1.5)
        assert await burst.starve(1) >= 99

    asyncio.run(main())


@pytest.mark.usefixtures("with_short_calls")
@pytest.mark.parametrize(("timeout", "wait"), [(10, 0.25), (40, 4.25)])
def test_call_near_its_deadline_passes_others_and_ignores_the_rate(burst, monkeypatch, timeout, wait):
    monkeypatch.setattr(handshake_queue, "MIN_CALL_RATE", 0.1)

    async def main():
        await burst.add(450)
        await burst.starve(0.5)
        await burst.add(20, deadline=burst.now + timeout)
        await burst.starve(wait)
        assert all(task.done() for task in burst.tasks[450:])

    asyncio.run(main())


def test_higher_tier_takes_the_next_connection(burst):
    async def main():
        await burst.add(10, rank=1, deadline=100)
        await burst.add(1, rank=0)
        burst.queue.leave(ORIGIN)
        await asyncio.wait_for(burst.tasks[-1], PATIENCE)
        assert burst.begun[ORIGIN] == 2

    asyncio.run(main())


@pytest.mark.usefixtures("with_short_calls")
def test_starved_worker_begins_long_calls_at_the_minimum_rate(burst):
    async def main():
        await burst.add(450)
        await burst.starve(1)
        assert await burst.starve(4) == pytest.approx(4 * MIN_CALL_RATE, abs=5)

    asyncio.run(main())


@pytest.mark.usefixtures("with_short_calls")
def test_unfinished_handshakes_hold_back_further_ones_until_they_seem_to_hang(burst):
    async def main():
        await burst.add(450)
        await burst.starve(1)
        with ExitStack() as stack:
            for _ in range(MAX_HANDSHAKES):
                stack.enter_context(burst.queue.handshake(ORIGIN))
            assert await burst.starve(0.9 * handshake_queue.HANDSHAKE_SECONDS) <= 2
            assert await burst.starve(1) >= MIN_CALL_RATE

    asyncio.run(main())


@pytest.mark.usefixtures("with_short_calls")
def test_origin_whose_handshakes_hang_does_not_delay_another(burst):
    async def main():
        await burst.add(450)
        await burst.add(450, OTHER_ORIGIN)
        await burst.starve(1)
        burst.hanging_origins.add(ORIGIN)
        before = burst.begun.copy()
        await burst.starve(4)
        assert (burst.begun - before)[OTHER_ORIGIN] == pytest.approx(4 * MIN_CALL_RATE / 2, abs=5)

    asyncio.run(main())


def test_congestion_begins_with_a_long_wait_and_ends_after_the_queue_has_emptied(burst):
    async def main():
        await burst.add(100)
        await burst.starve(0.4)
        assert burst.reports == []
        await burst.starve(2)
        assert (burst.reports, burst.begun[ORIGIN]) == ([True], 100)
        await burst.starve(2)
        assert (burst.reports, burst.queue._rate) == ([True, False], None)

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
