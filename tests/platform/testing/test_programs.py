"""Async tests, and programs with a worker of their own, in the test environment."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager
from contextvars import ContextVar

from starlette.applications import Starlette
from starlette.responses import JSONResponse
from starlette.routing import Route
from starlette.testclient import TestClient

from tocsin import AsyncClient, Client, Worker, activity, workflow
from tocsin.testing import Environment

tenant = ContextVar("tenant", default="none")


class Pool:
    def __init__(self):
        self.loop = asyncio.get_running_loop()
        self.begun, self.released = asyncio.Event(), asyncio.Event()

    @activity(max_attempts=1)
    async def read(self) -> tuple[bool, str]:
        await asyncio.to_thread(int)  # lets other tasks run
        return asyncio.get_running_loop() is self.loop, tenant.get()

    @activity(max_attempts=1)
    async def read_through_clients(self) -> list[tuple[bool, str]]:
        return await asyncio.gather(*(AsyncClient().execute_workflow(report) for _ in range(2)))

    @activity(max_attempts=1)
    async def hang(self) -> None:
        self.begun.set()
        await self.released.wait()

    @activity(max_attempts=1)
    def read_from_thread(self) -> bool:
        return asyncio.run_coroutine_threadsafe(self.read.function(), self.loop).result()[0]


@workflow
async def report() -> tuple[bool, str]:
    await asyncio.sleep(86_400)  # noqa: TID251
    return await Pool.read()


@workflow
async def nested() -> list[tuple[bool, str]]:
    return await Pool.read_through_clients()


@workflow
async def hanging() -> list[str]:
    notes = []

    @workflow.signal
    def note() -> None:
        notes.append("note")

    await Pool.hang()
    return notes


@workflow
async def bridged() -> bool:
    return await Pool.read_from_thread()


def test_activities_of_concurrent_and_nested_calls_run_on_the_loop_of_the_test():
    async def test():
        with Environment(activities=[Pool()]):
            client = AsyncClient()
            return await asyncio.gather(*map(client.execute_workflow, (report, nested, report)))

    assert asyncio.run(test()) == [(True, "none"), [(True, "none")] * 2, (True, "none")]


def test_sync_client_does_not_wait_for_the_loop_that_it_blocks():
    async def test():
        with Environment():
            async with Worker(workflows=[report], activities=[Pool()]):
                return Client().execute_workflow(report)

    assert asyncio.run(test()) == (False, "none")


def test_activity_continues_when_its_caller_is_cancelled_and_ends_with_its_worker():
    async def test():
        with Environment():
            async with Worker(workflows=[hanging], activities=[pool := Pool()]):
                run = await AsyncClient().start_workflow(hanging)
                call = asyncio.create_task(run.result())
                await pool.begun.wait()
                call.cancel()
                await asyncio.wait([call])
                pool.released.set()
                await run.result()
                pool.begun.clear()
                pool.released.clear()
                call = asyncio.create_task(AsyncClient().execute_workflow(hanging))
                await pool.begun.wait()
            await asyncio.wait([call])
            return call.cancelled()

    assert asyncio.run(test())


def test_signal_arrives_while_an_activity_runs():
    async def test():
        with Environment(activities=[pool := Pool()]):
            run = await AsyncClient().start_workflow(hanging)
            call = asyncio.create_task(run.result())
            await pool.begun.wait()
            await run.signal("note")
            pool.released.set()
            return await call

    assert asyncio.run(test()) == ["note"]


def test_sync_activity_can_use_the_loop_of_a_worker_that_a_task_starts():
    async def test():
        with Environment():
            worker = Worker(workflows=[bridged], activities=[Pool()])
            working = asyncio.create_task(worker.run())
            result = await AsyncClient().execute_workflow(bridged)
            worker.stop()
            await working
            return result

    assert asyncio.run(test()) is True


@asynccontextmanager
async def lifespan(_):
    tenant.set("shop")
    async with Worker(
        workflows=[report], activities=[Pool()], database_url="postgresql://db.invalid/x"
    ) as worker:
        assert worker.problems() == []
        yield


async def in_async_handler(_):
    return JSONResponse(await AsyncClient().execute_workflow(report))


def in_sync_handler(_):
    return JSONResponse(Client().execute_workflow(report))


app = Starlette(
    routes=[Route("/async", in_async_handler), Route("/sync", in_sync_handler)], lifespan=lifespan
)


def test_worker_of_a_lifespan_gives_its_objects_loop_and_context():
    with Environment() as environment:
        with TestClient(app) as web:
            with ThreadPoolExecutor(8) as threads:
                responses = threads.map(web.get, ["/async", "/sync"] * 20)
            assert [response.json() for response in responses] == [[True, "shop"]] * 40
            assert environment.client.execute_workflow(report) == (True, "shop")
        assert "pass its object" in environment.client.start_workflow(report).wait().error


def test_stand_in_replaces_the_method_of_a_worker():
    with Environment(activities={Pool.read: lambda: (False, "stand-in")}), TestClient(app) as web:
        assert web.get("/async").json() == [False, "stand-in"]
