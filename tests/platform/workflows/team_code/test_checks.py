"""Static checks: code that is not reproducible is reported before it runs, with its location and a fix."""

from __future__ import annotations

import asyncio
import datetime as dt
import inspect
import os
import random
import time
import uuid
from datetime import date, datetime
from time import time as clock

import pytest
from celery import Celery
from django.utils import timezone

from tocsin import activity, workflow
from tocsin.workflows.team_code.checks import check


@activity
def may_do_anything() -> float:
    return time.time() + random.random()


def helper() -> object:
    return uuid.uuid4()


@workflow
async def unsafe() -> None:
    time.time()
    clock()
    datetime.now()
    dt.datetime.utcnow()
    date.today()
    random.choice([1])
    uuid.uuid4()
    os.environ.get("HOME")
    open("/dev/null")  # noqa: ASYNC230, SIM115
    time.sleep(1)  # noqa: ASYNC251
    for _ in {1, 2}:
        pass
    _ = [n for n in set(range(2))]  # noqa: C416
    await asyncio.to_thread(print)
    helper()


@workflow
async def safe() -> None:
    seconds = time  # a module is no call
    assert seconds
    workflow.now()
    workflow.random().choice([1])
    random.Random(5).random()
    datetime.fromisoformat("2026-01-01")
    os.path.join("a", "b")
    for _ in sorted({1, 2}):
        pass
    await asyncio.sleep(1)
    await may_do_anything()
    workflow.side_effect(time.time)


@workflow(trusted=[__name__])
async def trusted() -> None:
    helper()


def test_unsafe_calls_are_reported_with_their_location() -> None:
    problems = check(unsafe)
    assert [problem.call for problem in problems] == [
        "time.time", "time.time", "datetime.datetime.now", "datetime.datetime.utcnow", "datetime.date.today",
        "random.choice", "uuid.uuid4", "os.environ", "builtins.open", "time.sleep", "a loop over a set",
        "a loop over a set", "asyncio.to_thread", "uuid.uuid4",
    ]  # fmt: skip
    first = unsafe.function.__code__.co_firstlineno + 2
    assert (
        str(problems[0]) == f"{__file__}:{first}: time.time in workflow {unsafe.name}: write workflow.now()"
    )


@pytest.mark.parametrize("name", ["safe", "trusted", "depends_on_its_history"])
def test_safe_code_has_no_findings(name: str) -> None:
    assert check(globals()[name]) == []


SEEN: dict[str, int] = {}
LOG: list[str] = []
CACHE: dict[str, str] = {}
COUNT = 0
client = None


@activity
async def price(sku: str) -> int:
    return len(sku)


def next_number() -> int:
    global COUNT
    COUNT += 1  # a change of the module's variable COUNT
    return COUNT


@workflow
async def depends_on_its_process(skus: list[str], chosen: set[str]) -> None:
    global COUNT
    await asyncio.gather(*{price(sku) for sku in skus})  # an unpacked set
    names = set(skus)
    for name in names:  # a loop over a set
        await price(name)
    all_names = names | {"tea"}
    await asyncio.gather(*map(price, all_names))  # an unpacked set
    _ = [name.upper() for name in names - {"tea"}]  # a loop over a set
    await asyncio.gather(*(price(sku) for sku in chosen))  # a loop over a set
    COUNT = len(skus)  # a change of the module's variable COUNT
    if skus[0] not in SEEN:
        SEEN[skus[0]] = await price(skus[0])  # a change of the module's variable SEEN
    if hash(skus[0]) % 2:  # builtins.hash
        await price("tea")
    next_number()
    sorted(skus, key=id)  # builtins.id


def cached(name: str) -> str:
    global client
    client = client or object()
    if name not in CACHE:
        CACHE[name] = name.upper()
    return CACHE[name]


@workflow
async def depends_on_its_history(skus: list[str], numbers: set[int]) -> list[str]:
    async with asyncio.TaskGroup() as group:
        tasks = {group.create_task(price(sku)) for sku in skus}
        started = set()
        started.add(group.create_task(price("tea")))
    await asyncio.gather(*tasks, *started)
    for task in tasks:
        await task
    done, waiting = await asyncio.wait(tasks)
    await asyncio.gather(*done, *waiting)
    for ended in asyncio.as_completed(tasks):
        await ended
    names = set(skus)
    total = 0
    for name in names:
        total += len(name)
    total += sum(len(name) for name in names) + max(len(name) for name in names)
    assert {*names, "tea"} >= {name for name in names}  # noqa: C416
    for name in sorted(names):
        await price(name)
    for number in numbers:
        await price(str(number))
    cached("tea")
    LOG.append("read by tests only")

    @workflow.signal
    def choose(id: str, hash: str) -> None:
        SEEN = {id: hash}
        SEEN[id] = hash

    return sorted({*names, *(name.upper() for name in names)})


def test_process_dependent_code_is_reported() -> None:
    reported = [
        (int(problem.place.rsplit(":")[-1]), problem.call) for problem in check(depends_on_its_process)
    ]
    expected = [
        (first + offset, line.split("  # ")[1].strip())
        for function in (depends_on_its_process.function, next_number)
        for lines, first in [inspect.getsourcelines(function)]
        for offset, line in enumerate(lines)
        if "  # " in line
    ]
    assert sorted(reported) == sorted(expected)


celery_app = Celery(set_as_current=False)


@celery_app.task(shared=False)
def invoice() -> None: ...


@workflow
async def uses_django_and_celery(parcel) -> None:
    timezone.now()
    timezone.localdate()
    invoice.delay()
    both = invoice.s() | invoice.si()
    both.apply_async()
    celery_app.send_task("invoice")
    timezone.localtime(workflow.now())
    parcel.delay()
    await workflow.task(celery=both)


def test_clock_of_django_and_sending_of_celery_tasks_are_reported() -> None:
    assert [finding.call for finding in check(uses_django_and_celery)] == [
        "django.utils.timezone.now", "django.utils.timezone.localdate", "Celery's delay", "Celery's apply_async",
        "Celery's send_task",
    ]  # fmt: skip
