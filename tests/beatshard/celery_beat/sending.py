"""A runner as it is inside beat, and the runs that it sends."""

from __future__ import annotations

import asyncio
import threading
from contextvars import copy_context
from datetime import timedelta
from functools import partial
from typing import Any
from uuid import uuid4

from celery import Celery
from msgspec.structs import replace

from beatshard.celery_beat.entries import SENDING
from tests.support.patience import PATIENCE
from tocsin import clock
from tocsin.clock import to_micros
from tocsin.config.settings import Settings
from tocsin.ids import RunKey
from tocsin.store.attempts.records import Claimed, Lease, Result
from tocsin_tasks.celery_tasks.runner import BeatProcess, CeleryRunner
from tocsin_tasks.execution.attempts import Attempt
from tocsin_tasks.execution.outcome import conclude

JOB = uuid4()


NOW = clock.now().replace(microsecond=0)


RULE = {
    "schedule": {"everySec": 1, "anchor": "2026-01-01T00:00:00Z"},
    "catchUp": {"mode": "latest", "windowSec": 60},
}


def claimed(age: float, task: dict[str, Any] | None = None, **rule: Any) -> Claimed:
    """Return a run that was scheduled `age` seconds ago."""
    key = RunKey(JOB, to_micros(NOW - timedelta(seconds=age)))
    return Claimed(
        lease=Lease(key=key, attempt=1, token=uuid4()),
        job_name="beat.tick",
        task={"celery": task or {"name": "team.tick"}},
        retry_policy={},
        timeout=30,
        blocks_others=False,
        cancel_requested=False,
        lateness=age,
        job={**RULE, **rule, "labels": {"source": "beat", "app": "team"}},
        is_scheduled=True,
    )


def result_of(runner: CeleryRunner, run: Claimed) -> Result:
    """Execute one attempt under the retry policy of beat's jobs."""
    run = replace(run, retry_policy=SENDING["retryPolicy"])
    deadline = clock.monotonic() + PATIENCE
    return conclude(run, asyncio.run(runner.run(Attempt(claimed=run, deadline=deadline, lease_end=deadline))))


def due_run(entry: str) -> Claimed:
    """Return a run of this entry that is due now, and has a job of its own."""
    run = claimed(0)
    lease = replace(run.lease, key=RunKey(uuid4(), to_micros(clock.now())))
    return replace(run, lease=lease, job_name=f"beat.{entry}", retry_policy=SENDING["retryPolicy"])


def results_of(runner: CeleryRunner, runs: list[Claimed], on_end: Any = lambda _: None) -> list[Result]:
    """Execute attempts that all wait for the sending thread before it begins."""

    async def execute(run: Claimed) -> Result:
        deadline = clock.monotonic() + PATIENCE
        outcome = await runner.run(Attempt(claimed=run, deadline=deadline, lease_end=deadline))
        on_end(run)
        return conclude(run, outcome)

    async def main() -> list[Result]:
        all_waiting = threading.Event()
        runner._submit(all_waiting.wait)
        results = asyncio.gather(*map(execute, runs))
        asyncio.get_running_loop().call_soon(all_waiting.set)
        return await results

    return asyncio.run(main())


def send(runner: CeleryRunner, task: Any, run: Claimed) -> None:
    """Send this task for the run, whatever task the run has."""
    asyncio.run(runner._batches.send(run.job_name, partial(runner._send, task, run, b"")))


def runner_of(app: Celery, **settings: Any) -> CeleryRunner:
    return CeleryRunner(Settings(**settings), BeatProcess(name="team", app=app, context=copy_context()))


def received(app: Celery) -> list[dict[str, Any]]:
    """Take the messages of the app's queue, and return their headers."""
    with app.connection() as connection:
        queue = app.amqp.queues[app.conf.task_default_queue](connection.default_channel)
        queue.declare()
        return [message.headers for message in iter(lambda: queue.get(no_ack=True), None)]
