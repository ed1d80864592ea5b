"""Workflows that outlast many failures, deployments or messages."""

import asyncio

from tocsin import ActivityError, activity, workflow


@activity(max_attempts=None, non_retryable=[LookupError], retry_policy={"initial": "0s"})
def fetch() -> None:
    attempt = activity.info().attempt
    raise (OSError if attempt < 105 else KeyError)(attempt)


@workflow
async def fetching() -> list[str] | None:
    try:
        return await fetch()
    except ActivityError as error:
        return [error.reason, error.error]


@activity(heartbeat="1h", timeout="1h")
async def copy() -> list[int]:
    position = (activity.info().details or 0) + 1
    activity.heartbeat(position)
    if position < 3:
        print("copying", flush=True)
        await asyncio.Event().wait()
    return [position, activity.info().attempt]


@workflow
async def copying(attempts: int) -> list[int] | str:
    try:
        return await copy.with_options(max_attempts=attempts)()
    except ActivityError as error:
        return error.reason


@activity
def read(count: int) -> str:
    return "я" * count


@workflow
async def reading(count: int) -> int:
    return len(await read(count))


@workflow
async def auction() -> int:
    bids = []

    @workflow.signal
    def bid() -> None:
        bids.append(True)

    for _ in range(3000):  # makes each replay long
        workflow.side_effect(int)
    await workflow.until(lambda: len(bids) >= 20)
    return len(bids)
