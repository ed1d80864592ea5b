"""Workflows that share a worker's process with other workflows, or with processes that they fork."""

import asyncio
import decimal
import gc
import multiprocessing
import os
import signal
import subprocess
import sys
import time
from contextvars import ContextVar

from tocsin import activity, workflow
from workflows.effects import Ledger

VISITS = ContextVar("visits", default=0)


@workflow
async def bill(tag: str) -> None:
    @activity
    def invoice() -> None:
        Ledger(tag).add("invoiced")

    await invoice()


def _visit(*containers) -> list[int]:
    """Change all state that is within reach, and return how much of it there is."""
    VISITS.set(VISITS.get() + 1)
    decimal.getcontext().prec += 1
    for container in containers:
        container[f"key{len(container)}"] = "changed"
    return [VISITS.get(), decimal.getcontext().prec, *map(len, containers)]


@activity
def visit(cart, typed: dict) -> list[int]:
    return _visit(cart["items"], typed["items"], activity.info().context)


@activity
async def visit_async(cart) -> list[int]:
    return _visit(cart["items"])


@workflow
async def untidy(cart, typed: dict, notes={}) -> list:  # noqa: B006
    own = _visit(cart["items"], typed["items"], notes, workflow.info().context)
    return [
        own,
        await visit(cart, typed),
        await visit_async(cart),
        await visit.with_options(wait_for_stop=True)(cart, typed),
    ]


@workflow
async def with_handler() -> None:
    own_id = workflow.info().workflow_id

    @workflow.update
    def whose(customer: str = own_id) -> str:
        return customer

    await asyncio.Event().wait()


@activity(max_attempts=1, timeout="3m")
def fork_children() -> list:
    context = multiprocessing.get_context("fork")
    with context.Pool(2) as pool:
        next(pool.imap_unordered(time.sleep, [0, 3600]))
    waiting, collecting = context.Process(target=signal.pause), context.Process(target=gc.collect)
    waiting.start()
    waiting.terminate()
    collecting.start()
    for process in (waiting, collecting):
        process.join()
    if (pid := os.fork()) == 0:
        sys.exit(7)
    program = subprocess.run(["sh", "-c", "kill -HUP $$"], check=False)
    return [
        waiting.exitcode,
        collecting.exitcode,
        os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]),
        program.returncode,
    ]


@workflow
async def forking() -> list:
    return await fork_children()


@activity(timeout="3m")
def render(tag: str, parts: int) -> int:
    Ledger(tag).add("began")
    while len(Ledger(tag).lines()) < parts:
        time.sleep(0.05)
    return os.getpid()


@workflow
async def film(tag: str, parts: int) -> list[int]:
    return await asyncio.gather(*(render(tag, parts) for _ in range(parts)))


@workflow
async def cart() -> str:
    closed = asyncio.Event()

    @workflow.signal
    def close() -> None:
        closed.set()

    await closed.wait()
    return "closed"


@workflow
async def checkout(cart_id: str, action: str) -> str:
    handle = workflow.handle(cart_id)
    await (handle.signal("close") if action == "signal" else handle.cancel())
    return "checked out"


@workflow
async def gated() -> int:
    return await render.with_options(pool="elsewhere")("gated", 1)
