"""anyio in workflows. The test environment replays each workflow several times."""

from __future__ import annotations

import asyncio
import gc
import threading
import weakref
from datetime import timedelta

import anyio
import pytest

from tocsin import activity, workflow
from tocsin.workflows.engine.execution import Execution
from tocsin.workflows.history.events import Event, Kind
from tocsin.workflows.simulator.flow import RUN_ID, START
from tocsin.workflows.team_code.checks import check
from tocsin.workflows.testing import Slow, run, start


@activity(timeout="24h")
def fetch(number: int) -> int:
    return number


@activity(timeout="24h")
def release() -> None: ...


@workflow
async def pipeline(count: int) -> list[int]:
    send, receive = anyio.create_memory_object_stream[int]()
    lock, limiter = anyio.Lock(), anyio.CapacityLimiter(3)

    async def produce(number: int) -> None:
        async with limiter:
            value = await fetch(number)
        async with lock:
            await anyio.sleep(60)
            await send.send(value)

    with send, receive:
        async with anyio.create_task_group() as group:
            for number in range(count):
                group.start_soon(produce, number)
            return [await receive.receive() for _ in range(count)]
    raise AssertionError


def test_task_groups_locks_and_streams_work() -> None:
    done = run(pipeline, 10)
    assert (done.result, done.took) == (list(range(10)), timedelta(minutes=10))


@workflow
async def impatient(count: int, seconds: float) -> bool:
    with anyio.move_on_after(seconds) as scope:
        async with anyio.create_task_group() as group:
            for number in range(count):
                group.start_soon(fetch, number)
    return scope.cancelled_caught


def test_tasks_are_cancelled_in_the_order_of_their_creation() -> None:
    done = run(impatient, 30, 5, activities={fetch: Slow("1h")})
    dropped = [event.seq for event in done.history if event.kind is Kind.DROPPED]
    assert done.result is True
    assert dropped == list(range(2, 32))


def test_deadline_between_two_microseconds_needs_one_timer() -> None:
    flow = start(impatient, 1, 1.0000003, activities={fetch: Slow("1h")})
    flow.advance("2s")
    assert [event.kind for event in flow.history].count(Kind.TIMER_WANTED) == 1
    assert flow.result is True


@workflow
async def cleans_up(is_shielded: bool) -> None:
    async def work() -> None:
        try:
            await fetch(1)
        finally:
            with anyio.CancelScope(shield=is_shielded):
                await release()

    with anyio.fail_after(60):
        # A group of asyncio ignores repeated cancellations while its tasks clean up.
        async with anyio.create_task_group() if is_shielded else asyncio.TaskGroup() as group:
            group.create_task(work())


@pytest.mark.parametrize("is_shielded", [True, False])
def test_cancelled_scope_waits_for_the_activities_of_a_cleanup(is_shielded: bool) -> None:
    done = run(cleans_up, is_shielded, activities={fetch: Slow("1h"), release: Slow("2m")})
    assert done.error.startswith("TimeoutError")
    assert done.took == timedelta(minutes=3)


def test_cancellation_of_the_workflow_passes_through_a_task_group() -> None:
    flow = start(cleans_up, True, activities={fetch: Slow("1h"), release: Slow("10s")})
    flow.cancel()
    done = flow.finish()
    assert (done.cancelled, done.took) == (True, timedelta(seconds=10))


@pytest.mark.slow
def test_discarded_workflow_is_not_kept_by_anyio() -> None:
    execution = Execution(pipeline, RUN_ID)
    execution.answer([Event(kind=Kind.STARTED, at=START, data={"args": [10], "kwargs": {}})])
    loop = weakref.ref(execution.loop)
    execution.close()
    del execution
    gc.collect()
    assert loop() is None


@workflow
async def threaded() -> None:
    await anyio.to_thread.run_sync(print)
    await anyio.run_process(["true"])


def test_lint_reports_threads_and_processes() -> None:
    assert [finding.call for finding in check(threaded)] == ["anyio.to_thread.run_sync", "anyio.run_process"]


def test_thread_in_a_library_is_refused() -> None:
    threads_before = set(threading.enumerate())
    assert "cannot run a function in a thread" in run(threaded.with_options(trusted=[__name__])).error
    assert set(threading.enumerate()) <= threads_before
    assert anyio.run(anyio.to_thread.run_sync, abs, -1) == 1
