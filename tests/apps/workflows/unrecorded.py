"""Workflows whose activities do not record their arguments. The first argument of each is the tag of its ledger."""

from __future__ import annotations

import asyncio
import os
import time
from uuid import uuid4

from tocsin import PermanentError, activity, workflow
from workflows.effects import Ledger

durable = workflow(trusted=["workflows.effects", __name__])


@activity(record_args=False)
def ask(tag: str, text: str, stamp: str = "") -> str:
    if "fails" in text and not Ledger(tag).is_fixed:
        raise PermanentError("the model is down")
    Ledger(tag).add(text)
    if "kills" in text and activity.info().attempt == 1:
        os._exit(5)
    while "waits" in text and not Ledger(tag).is_fixed:
        activity.heartbeat()
        time.sleep(0.05)
    return text.upper()


@durable
async def in_turn(tag: str, texts: list[str], as_runs: bool = False) -> list[str]:
    call = ask.with_options(concurrency={"max": 5}) if as_runs else ask
    # The keys are not in the order of jsonb, so the run also stores the exact text.
    return [await call(text=f"private {text}", tag=tag) for text in texts]


@durable
async def together(tag: str, texts: list[str], slots: int, has_stamps: bool) -> list[str]:
    """Ask concurrently, and raise a failure only after all calls have ended."""
    semaphore = asyncio.Semaphore(slots)

    async def limited(text: str) -> str:
        async with semaphore:
            return await ask(tag, text, str(uuid4()) if has_stamps else "")

    tasks = [asyncio.create_task(limited(text)) for text in texts]
    await asyncio.wait(tasks)
    return [task.result() for task in tasks]
