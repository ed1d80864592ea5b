"""The circuit breaker of an origin that accepts no connections; runs waiting for it hold no slots."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from tests.support.attempt import attempt, begun
from tests.support.ports import reserve_port
from tests.tasks.http.wire import until
from tocsin import clock
from tocsin.config.settings import Settings
from tocsin.model.status import Reason
from tocsin.security.egress import LOOPBACK
from tocsin_tasks.execution.attempts import LENT_PER_SLOT, Attempts
from tocsin_tasks.execution.outcome import (
    Failed,
    Outcome,
)
from tocsin_tasks.http.host_breaker import FIRST, TRIPS, HostBreaker, NotAnsweringError
from tocsin_tasks.http.runner import HttpRunner
from tocsin_tasks.http.target import Origin

DEAD, LIVE = Origin("http", "dead", 80), Origin("http", "live", 80)


async def fail(breaker: HostBreaker, times: int) -> None:
    for _ in range(times):
        with pytest.raises(ConnectionRefusedError):
            async with breaker.opening(DEAD):
                raise ConnectionRefusedError


def test_breaker_opens_allows_one_probe_and_closes() -> None:
    async def main() -> None:
        breaker = HostBreaker()
        await fail(breaker, TRIPS - 1)
        assert breaker.down() == []
        await fail(breaker, 1)
        assert breaker.down() == ["dead:80"]
        begun_at, inside, go = clock.monotonic(), 0, asyncio.Event()

        async def one() -> None:
            nonlocal inside
            async with breaker.opening(DEAD):
                inside += 1
                await go.wait()

        tasks = [asyncio.create_task(one()) for _ in range(5)]
        async with breaker.opening(LIVE):  # another origin is not held up
            assert inside == 0
        await until(lambda: inside > 0)
        assert (inside, clock.monotonic() - begun_at >= 1.0) == (1, True)
        go.set()
        await asyncio.gather(*tasks)
        assert (inside, breaker.down()) == (5, [])

    asyncio.run(main())


@pytest.mark.slow
def test_run_that_is_held_back_until_its_timeout_had_no_connection() -> None:
    """So that it comes again, as one that has tried."""
    port = reserve_port()

    async def main() -> list[Outcome]:
        runner = HttpRunner(Settings(http_allow=LOOPBACK))
        task = {"http": {"url": f"http://127.0.0.1:{port}/"}}
        try:
            for _ in range(2 * TRIPS):  # the last ones wait for the pause, which grows
                ended = await runner.run(begun(attempt(task, timeout=0.3)))
                outcomes.append(ended)
            return outcomes
        finally:
            await runner.close()

    outcomes: list[Outcome] = []
    asyncio.run(main())
    assert {ended.failure.reason for ended in outcomes if isinstance(ended, Failed)} == {Reason.CONNECTION}
    assert "the host does not respond" in str(outcomes[-1].error)


def test_connections_that_hang_hold_up_no_more_than_the_allowance(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("tocsin_tasks.http.host_breaker.WAIT_SECONDS", 0.05)

    async def main() -> None:
        breaker, inside, waiting = HostBreaker(), 0, 0

        @contextmanager
        def counted() -> Iterator[None]:
            nonlocal waiting
            waiting += 1
            try:
                yield
            finally:
                waiting -= 1

        async def hang() -> None:
            nonlocal inside
            async with breaker.opening(DEAD, counted):
                inside += 1
                await asyncio.Event().wait()

        tasks = [asyncio.create_task(hang()) for _ in range(FIRST + 10)]
        await until(lambda: waiting == 10)
        assert inside == FIRST
        done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_EXCEPTION)
        with pytest.raises(NotAnsweringError, match=f"{FIRST} other calls wait"):
            done.pop().result()
        await until(lambda: waiting == 0)
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        assert inside == FIRST

    asyncio.run(main())


def test_success_lets_ever_more_connect() -> None:
    async def main() -> None:
        breaker, most, now = HostBreaker(), 0, 0

        async def one() -> None:
            nonlocal most, now
            async with breaker.opening(LIVE):
                now += 1
                most = max(most, now)
                await asyncio.sleep(0)  # noqa: TID251  # yields to the loop
                now -= 1

        await asyncio.gather(*(one() for _ in range(20 * FIRST)))
        assert (now, most > 4 * FIRST) == (0, True)

    asyncio.run(main())


def test_slot_that_is_lent_serves_others_and_is_counted_once() -> None:
    async def main() -> None:
        attempts = Attempts(2)
        active_attempts = [begun(attempt({})) for _ in range(2)]
        await attempts.reserve(2)
        for active_attempt in active_attempts:
            attempts.add(active_attempt)
        assert attempts.free == 0
        with active_attempts[0].without_slot():
            assert attempts.free == 1
            assert await attempts.reserve(1) == 1
        assert attempts.free == 0  # three are in progress
        attempts.release(1)
        assert attempts.free == 0
        for active_attempt in active_attempts:
            attempts.remove(active_attempt)
        assert attempts.free == 2

    asyncio.run(main())


def test_number_of_runs_waiting_without_a_slot_is_bounded() -> None:
    async def main() -> None:
        attempts = Attempts(1)
        waiting = [begun(attempt({})) for _ in range(LENT_PER_SLOT + 1)]
        assert [attempts.lend(waiter) for waiter in waiting] == [True] * LENT_PER_SLOT + [False]

    asyncio.run(main())
