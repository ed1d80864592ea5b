"""Workflows with a bug, which workers with SHOP_RELEASE=new no longer have. Payments call the receiver."""

from __future__ import annotations

import asyncio
import os
import urllib.request

from tocsin import ActivityError, activity, workflow

IS_FIXED = os.environ.get("SHOP_RELEASE") == "new"


def _call(path: str) -> str:
    headers = {"Idempotency-Key": activity.info().run_id}
    request = urllib.request.Request(f"{os.environ['SHOP_URL']}{path}", headers=headers)
    with urllib.request.urlopen(request, timeout=60):
        return path


pay = activity(name="repairs.pay", max_attempts=1)(_call)
notify = activity(name="repairs.notify")(_call)


def bug() -> None:
    if not IS_FIXED:
        raise KeyError("bug")


async def bug_on_signal() -> None:
    signals: list[None] = []

    @workflow.signal
    def proceed() -> None:
        signals.append(None)

    await workflow.until(lambda: signals)
    bug()


@workflow
async def transfer(is_repeatable: bool = False) -> str:
    await pay("/ok?debit")
    bug()
    return await (notify if is_repeatable else pay)("/ok?credit")


@workflow
async def parent(depth: int) -> str:
    return await (parent.child(depth - 1) if depth else transfer.child())


@workflow
async def holds() -> str:
    await pay("/ok?debit")
    return await notify("/hold")


@workflow
async def meanwhile(what: str, in_group: bool) -> str:
    """Meet the bug while an activity or a child is in progress."""
    work = {"pay": lambda: pay("/hold"), "notify": lambda: notify("/hold"), "child": holds.child}[what]

    async def outcome() -> str:
        try:
            return await work()
        except ActivityError as error:
            return error.error

    if not in_group:
        return (await asyncio.gather(outcome(), bug_on_signal()))[0]
    async with asyncio.TaskGroup() as group:
        task = group.create_task(outcome())
        group.create_task(bug_on_signal())
    return task.result()


@workflow
async def collects() -> list[int]:
    numbers: list[int] = []

    @workflow.signal
    def put(number: int) -> None:
        if number == 2:
            bug()
        numbers.append(number)

    await workflow.until(lambda: len(numbers) == 4)
    return numbers
