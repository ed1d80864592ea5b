"""Program with workers of its own: `python -m workflows.guest SCENARIO`. A failed assertion ends it."""

import asyncio
import gc
import logging
import signal
import socket
import sys
import threading
from asyncio import as_completed
from contextvars import ContextVar

from celery import Celery, current_app, signals

from tocsin import ActivityError, AsyncClient, Client, Worker, WorkerError, activity, workflow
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


events: list[str] = []
tenant = ContextVar("tenant", default="none")


class Export:
    def __init__(self) -> None:
        self.begun = threading.Event()

    @activity(max_attempts=1)
    async def write(self) -> None:
        events.append("locked")
        self.begun.set()
        try:
            await asyncio.Event().wait()
        finally:
            # Longer than the way of a result to the workflow, and than the end of a worker.
            await asyncio.to_thread(threading.Event().wait, 1.5)
            events.append("unlocked")

    @activity(max_attempts=1)
    def write_in_thread(self) -> None:
        events.append("locked")
        try:
            while not threading.Event().wait(0.01):
                activity.heartbeat()
                self.begun.set()
        finally:
            threading.Event().wait(1.5)
            events.append("unlocked")

    @activity
    def undo(self) -> None:
        events.append("undone")
        self.begun.set()


@workflow
async def export(method: str, timeout: str) -> None:
    try:
        await getattr(Export, method).with_options(timeout=timeout)()
    except ActivityError:
        await Export.undo()


async def block_is_left_after_the_cleanup_of_activities(client):
    for method in ("write", "write_in_thread"):
        async with Worker(
            workflows=[export],
            activities=[exporter := Export()],
            pools=method.replace("_", "-"),
            drain_timeout=0.1,
        ):
            await client.start_workflow(export, method, "1h", pool=method.replace("_", "-"))
            await asyncio.to_thread(exporter.begun.wait)
        assert events == ["locked", "unlocked"], (method, events)
        events.clear()


async def nothing_runs_after_the_report_of_a_timeout(client):
    async with Worker(workflows=[export], activities=[exporter := Export()]):
        await client.execute_workflow(export, "write", "1s")
        assert events == ["locked", "unlocked", "undone"], events
        events.clear()
        exporter.begun.clear()
        run = Client().start_workflow(export, "write", "1s")
        exporter.begun.wait()  # blocks the loop
        assert (await client.wait(run.run_id)).status == "succeeded"
    assert events == ["undone"], events


class Reversed:
    def encode(self, data: bytes) -> bytes:
        return data[::-1]

    decode = encode


codec = Reversed()


@activity
async def read_state() -> list[str]:
    return [tenant.get(), AsyncClient().server]


@activity
def read_state_in_thread(card: str = "") -> list[str]:
    return [tenant.get(), Client().server]


@workflow
async def state() -> list[list[str]]:
    return [await read_state(), await read_state_in_thread()]


@workflow
async def wrong_type() -> None:
    await read_state_in_thread({"number": "4111"})


async def state_of_the_program_applies(client):
    tenant.set("shop")
    lists = {"workflows": [state, wrong_type], "activities": [read_state, read_state_in_thread]}
    async with Worker(**lists, pools=["a", "b"], api_url="http://api.invalid"):
        assert await client.execute_workflow(state, pool="b") == [["shop", "http://api.invalid"]] * 2
    async with Worker(**lists, workflow_codec="__main__:codec"):
        error = (await (await client.start_workflow(wrong_type)).wait()).error
        assert "<dict>" in error, error


class Bank:
    @activity
    def charge(self) -> bool:
        return self is eu_bank


eu_bank, us_bank = Bank(), Bank()


@workflow
async def charge(region: str) -> bool:
    return await (eu_bank if region == "eu" else us_bank).charge()


async def call_on_an_unlisted_object_fails(client):
    async with Worker(workflows=[charge], activities=[eu_bank]):
        assert await client.execute_workflow(charge, "eu")
        error = (await (await client.start_workflow(charge, "us")).wait()).error
        assert "on another object than the one in activities" in error, error


@workflow
async def crawl() -> list[int]:
    began = []

    async def visit_page(page: int) -> None:
        began.append(page)

    for ended in as_completed([visit_page(page) for page in range(20)]):
        await ended
    return began


async def names_that_were_imported_from_asyncio_keep_the_order(client):
    async with Worker(workflows=[crawl]):
        assert await client.execute_workflow(crawl) == list(range(20))


async def start(client):
    async with Worker(workflows=[visit]):
        pass


async def main() -> None:
    async with AsyncClient() as client:
        await globals()[sys.argv[1]](client)


if __name__ == "__main__":
    asyncio.run(main())
