"""Program with workers of its own: `python -m workflows.guest SCENARIO`. A failed assertion ends it."""

import asyncio
import gc
import logging
import signal
import socket
import sys
import threading

from celery import Celery, current_app, signals

from tocsin import AsyncClient, Worker, WorkerError, activity, workflow
from tocsin_tasks.execution.executor import Executor


class Desk:
    def __init__(self, name: str) -> None:
        self.name, self.begun, self.go = name, asyncio.Event(), asyncio.Event()
        self.loop, self.outcomes = asyncio.get_running_loop(), asyncio.Queue()

    @activity(max_attempts=1)
    async def ask(self, number: int) -> str:
        assert asyncio.get_running_loop() is self.loop
        self.begun.set()
        try:
            await self.go.wait()
        finally:
            self.outcomes.put_nowait("ended" if self.go.is_set() else "interrupted")
        return f"{self.name} {number} {activity.info().attempt}"

    @activity
    def stamp(self, text: str) -> str:
        assert threading.current_thread() is not threading.main_thread()
        return f"{text} by {self.name}"


@workflow
async def visit(pool: str = "default") -> str:
    return await Desk.stamp.with_options(pool=pool)(await Desk.ask(7))


def process_state():
    handlers = [signal.getsignal(number) for number in (signal.SIGTERM, signal.SIGINT)]
    logs = list(logging.root.handlers), logging.root.level
    celery = current_app.main, [name for name in Celery(set_as_current=False).tasks if "tocsin" in name]
    return handlers, logs, celery, gc.get_threshold(), gc.get_freeze_count(), socket.getdefaulttimeout()


async def host_is_left_alone(client):
    Celery("shop").set_current()
    received = []
    for name in ("worker_init", "worker_process_init", "worker_ready", "worker_shutdown", "import_modules"):
        getattr(signals, name).connect(lambda signal, **_: received.append(signal.name), weak=False)
    before, desk = process_state(), Desk("first")
    async with Worker(workflows=[visit], activities=[desk]) as worker:
        run = await client.start_workflow(visit)
        await desk.begun.wait()
        assert worker.problems() == []
        worker.stop()
        while not worker.problems():
            await client.run(run.run_id)
        assert process_state() == before
        desk.go.set()
    assert desk.outcomes.get_nowait() == "ended"
    async with Worker(workflows=[visit], activities=[Desk("second")]):
        assert await run.result() == "first 7 1 by second"
    assert (process_state(), received) == (before, [])


async def workers_have_their_own_objects_and_stop_alone(client):
    desk = Desk("near")
    desk.go.set()
    async with Worker(workflows=[visit], activities=[desk]):
        async with Worker(activities=[Desk("far").stamp], pools="far"):
            assert await client.execute_workflow(visit, "far") == "near 7 1 by far"
        assert await client.execute_workflow(visit) == "near 7 1 by near"


async def cancelled_run_interrupts_activities_after_the_drain(client):
    desk = Desk("slow")
    working = asyncio.create_task(Worker(workflows=[visit], activities=[desk], drain_timeout=0.1).run())
    await client.start_workflow(visit)
    await desk.begun.wait()
    working.cancel()
    await asyncio.wait([working])
    assert (working.cancelled(), await desk.outcomes.get()) == (True, "interrupted")


async def failure_is_raised_and_ends_no_process(client):
    async def fail(_):
        raise RuntimeError("a defect")

    Executor._keep_dead_forever = fail
    (error,) = await asyncio.gather(Worker(workflows=[visit]).run(), return_exceptions=True)
    assert isinstance(error, WorkerError), error


async def block_loop(client):
    desk, released = Desk("blocked"), threading.Event()
    signal.signal(signal.SIGUSR1, lambda *_: released.set())
    async with Worker(workflows=[visit], activities=[desk], heartbeat_interval=0.2):
        run = await client.start_workflow(visit)
        await desk.begun.wait()
        print("loop_blocked", flush=True)
        while not released.wait(0.1):
            pass
        desk.go.set()
        assert await run.result() == "blocked 7 1 by blocked"


async def start(client):
    async with Worker(workflows=[visit]):
        pass


async def main() -> None:
    async with AsyncClient() as client:
        await globals()[sys.argv[1]](client)


if __name__ == "__main__":
    asyncio.run(main())
