"""The circuit breaker of an origin that accepts no connections."""

from __future__ import annotations

import asyncio
from math import inf

import pytest

from tests.support.attempt import attempt, begun
from tests.support.ports import reserve_port
from tests.tasks.http.wire import until
from tocsin import clock
from tocsin.config.settings import Settings
from tocsin.security.egress import LOOPBACK
from tocsin.store.attempts.records import Ending
from tocsin_tasks.execution.outcome import conclude
from tocsin_tasks.http import host_breaker
from tocsin_tasks.http.host_breaker import FIRST, TRIPS, HostBreaker, HostUnavailableError
from tocsin_tasks.http.runner import HttpRunner
from tocsin_tasks.http.target import Origin

DEAD, LIVE = Origin("http", "dead", 80), Origin("http", "live", 80)


async def fail(breaker: HostBreaker, times: int) -> None:
    for _ in range(times):
        with pytest.raises(ConnectionRefusedError):
            async with breaker.opening(DEAD, "dead", inf):
                raise ConnectionRefusedError


def end_pause(breaker: HostBreaker) -> None:
    """Let the current pause end now."""
    host = breaker._hosts[DEAD]
    host.pause.cancel()
    breaker._end_pause(DEAD, host)


@pytest.fixture
def long_pauses(monkeypatch):
    monkeypatch.setattr(host_breaker, "PAUSES", (3600.0,) * 3)


@pytest.mark.parametrize("ending", ["connection", "response", "down"])
def test_breaker_admits_single_runs_until_the_host_is_back_or_down(long_pauses, ending: str) -> None:
    async def main() -> None:
        breaker = HostBreaker((limits := {}).__setitem__)
        began = clock.monotonic()
        await fail(breaker, TRIPS - 1)
        assert (breaker.down(), limits) == ([], {"dead": None})
        for _ in range(2):
            await fail(breaker, 1)
            assert (breaker.down(), limits) == (["dead:80"], {"dead": 0})
            end_pause(breaker)
            assert limits == {"dead": 1}
        if ending == "connection":
            async with breaker.opening(DEAD, "dead", inf):
                pass
        elif ending == "response":
            breaker.responded(DEAD, called_at=began)
            assert limits == {"dead": 1}
            breaker.responded(DEAD, called_at=clock.monotonic())
            assert limits == {"dead": None}
            await fail(breaker, 1)
            assert limits == {"dead": 0}
            breaker.responded(DEAD, called_at=inf)
        else:
            await fail(breaker, 1)
            end_pause(breaker)
            await fail(breaker, 2 * TRIPS)
        assert (breaker.down(), limits) == (["dead:80"] if ending == "down" else [], {"dead": None})

    asyncio.run(main())


def test_trial_call_that_hangs_holds_back_neither_the_next_one_nor_the_end(long_pauses) -> None:
    async def main() -> None:
        breaker = HostBreaker((limits := {}).__setitem__)
        await fail(breaker, TRIPS)
        end_pause(breaker)
        async with breaker.opening(DEAD, "dead", inf):
            end_pause(breaker)
            assert limits == {"dead": 2}
            await fail(breaker, 1)
            end_pause(breaker)
            assert limits == {"dead": None}

    asyncio.run(main())


def test_breaker_that_no_run_needs_protects_the_runs_of_the_next_outage(monkeypatch) -> None:
    monkeypatch.setattr(host_breaker, "PAUSES", (0.01,) * 3)

    async def main() -> None:
        breaker = HostBreaker((limits := {}).__setitem__)
        await fail(breaker, TRIPS)
        await until(lambda: limits == {"dead": None})
        await fail(breaker, TRIPS)
        assert limits == {"dead": 0}

    asyncio.run(main())


def test_run_that_meets_an_open_breaker_is_returned_without_an_attempt(monkeypatch) -> None:
    monkeypatch.setattr(host_breaker, "PAUSES", (3600.0,))
    monkeypatch.setattr(host_breaker, "WAIT_SECONDS", 0.01)
    host, limits = f"127.0.0.1:{reserve_port()}", {}

    async def main() -> list:
        runner = HttpRunner(Settings(http_allow=LOOPBACK), on_limit=limits.__setitem__)
        attempts = [begun(attempt({"http": {"url": f"http://{host}/"}}, number=1)) for _ in range(TRIPS + 1)]
        try:
            return [conclude(each.claimed, await runner.run(each)) for each in attempts]
        finally:
            await runner.close()

    *tried, returned = asyncio.run(main())
    assert {result.reason for result in tried} == {"connection"}
    assert (returned.ending, returned.has_started, limits) == (Ending.PASS_ON, False, {host: 0})


def test_connections_that_hang_hold_up_no_more_than_the_allowance(monkeypatch, long_pauses) -> None:
    monkeypatch.setattr(host_breaker, "WAIT_SECONDS", 0.01)

    async def main() -> None:
        breaker = HostBreaker((limits := {}).__setitem__)

        async def hang() -> None:
            async with breaker.opening(DEAD, "dead", inf):
                await asyncio.Event().wait()

        tasks = [asyncio.create_task(hang()) for _ in range(FIRST + 10)]
        errors = await asyncio.gather(*tasks[FIRST:], return_exceptions=True)
        assert ({type(error) for error in errors}, limits) == ({HostUnavailableError}, {"dead": FIRST})
        end_pause(breaker)
        assert limits == {"dead": FIRST + 1}
        assert all(task.cancel() for task in tasks[:FIRST])
        await asyncio.gather(*tasks, return_exceptions=True)

    asyncio.run(main())


def test_success_lets_ever_more_connect() -> None:
    async def main() -> None:
        breaker, most, now = HostBreaker(lambda *_: None), 0, 0

        async def one() -> None:
            nonlocal most, now
            async with breaker.opening(LIVE, "live", inf):
                now += 1
                most = max(most, now)
                await asyncio.sleep(0)  # noqa: TID251  # yields to the loop
                now -= 1

        await asyncio.gather(*(one() for _ in range(20 * FIRST)))
        assert (now, most > 4 * FIRST) == (0, True)

    asyncio.run(main())
