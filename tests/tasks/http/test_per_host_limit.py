"""Per-origin permits: bounded, granted in order, and always released."""

from __future__ import annotations

import asyncio

import pytest

from tests.support.attempt import attempt, begun
from tests.support.trap import Trap
from tests.tasks.http.wire import until
from tocsin.config.settings import Settings
from tocsin.security.egress import LOOPBACK
from tocsin_tasks.execution.outcome import (
    Failed,
    Outcome,
    Succeeded,
)
from tocsin_tasks.http.host_breaker import PerHostLimit
from tocsin_tasks.http.runner import HttpRunner


def test_permits_are_bounded_and_granted_in_order() -> None:
    async def main() -> None:
        per_host, inside, order = PerHostLimit(3), 0, []
        go = asyncio.Event()

        async def one(number: int) -> None:
            nonlocal inside
            async with per_host.turn("a"):
                inside += 1
                order.append(number)
                await go.wait()
                inside -= 1

        tasks = [asyncio.create_task(one(number)) for number in range(8)]
        await until(lambda: inside == 3)
        async with per_host.turn("b"):  # another key is not held up
            assert inside == 3
        tasks.pop(3).cancel()  # a waiting task
        go.set()
        await asyncio.gather(*tasks, return_exceptions=True)
        assert order == [0, 1, 2, 4, 5, 6, 7]
        assert len(per_host) == 0

    asyncio.run(main())


def test_turn_is_given_back_when_the_work_fails() -> None:
    async def main() -> None:
        per_host = PerHostLimit(1)
        for _ in range(3):
            with pytest.raises(ZeroDivisionError):
                async with per_host.turn("a"):
                    _ = 1 / 0
        assert len(per_host) == 0

    asyncio.run(main())


def test_worker_keeps_to_its_limit_per_origin() -> None:
    """While the first calls hang, the others have not even connected; and they wait within their timeout."""

    async def main() -> None:
        async with Trap("127.0.0.1", hold=True) as target, Trap("127.0.0.1") as other:
            runner = HttpRunner(Settings(http_allow=LOOPBACK, http_per_host=2))

            async def call(port: int, timeout: float) -> Outcome:
                what = attempt({"http": {"url": f"http://127.0.0.1:{port}/"}}, timeout=timeout)
                return await runner.run(begun(what))

            calls = [asyncio.create_task(call(target.port, 20)) for _ in range(4)]
            await until(lambda: target.connections == 2)
            assert isinstance(await call(other.port, 20), Succeeded)
            late = await call(target.port, 0.2)
            assert isinstance(late, Failed)
            assert (late.failure.reason, target.connections) == ("timeout", 2)
            target.release.set()
            assert [type(outcome) for outcome in await asyncio.gather(*calls)] == [Succeeded] * 4
            assert target.connections == 4
            await runner.close()

    asyncio.run(main())
