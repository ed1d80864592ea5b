"""Temporal's worker for `clients.py`, with the same workflow as `bench_flows.steps`: `temporal_flows.py ADDRESS`."""

from __future__ import annotations

import asyncio
import sys
from datetime import timedelta

from temporalio import activity, workflow
from temporalio.client import Client
from temporalio.worker import UnsandboxedWorkflowRunner, Worker

_TIMEOUT = timedelta(seconds=60)


@activity.defn
async def nothing(number: int) -> int:
    """Increment a number, as a minimal activity."""
    return number + 1


@workflow.defn
class Steps:
    """Sequence of ordinary or local activities."""

    @workflow.run
    async def run(self, count: int, local: bool) -> int:
        number = 0
        for _ in range(count):
            if local:
                number = await workflow.execute_local_activity(
                    nothing, number, start_to_close_timeout=_TIMEOUT
                )
            else:
                number = await workflow.execute_activity(nothing, number, start_to_close_timeout=_TIMEOUT)
        return number


async def main() -> None:
    """Execute workflows until the process is terminated; without the sandbox, which would slow Temporal down."""
    client, runner = await Client.connect(sys.argv[1]), UnsandboxedWorkflowRunner()
    await Worker(
        client, task_queue="bench", workflows=[Steps], activities=[nothing], workflow_runner=runner
    ).run()


if __name__ == "__main__":
    asyncio.run(main())
