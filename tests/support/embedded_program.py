"""Program that does the work of `tocsin worker` in `tocsin.Worker`s: `python -m tests.support.embedded_program LAYOUT`.

Like an application, it imports its modules before it starts a worker, and lists their workflows and activities.
"""

from __future__ import annotations

import asyncio
import os
import signal
import sys

from tocsin import Worker
from tocsin.telemetry import logs
from tocsin.workflows import registry
from tocsin.workflows.team_code import loading
from tocsin_tasks.workflows import hash_seed


async def serve(is_split: bool) -> None:
    workflows = list(registry.workflows.values())
    activities = [activity for activity in registry.activities.values() if not activity.needs_object]
    if is_split:
        workers = [Worker(activities=activities), Worker(workflows=workflows)]
    else:
        workers = [Worker(workflows=workflows, activities=activities)]
    signals = 0

    def stop() -> None:
        nonlocal signals
        signals += 1
        for worker in workers:
            worker.stop(drain=signals == 1)

    for number in (signal.SIGTERM, signal.SIGINT):
        asyncio.get_running_loop().add_signal_handler(number, stop)
    await asyncio.gather(*(worker.run() for worker in workers))


if __name__ == "__main__":
    hash_seed.share()
    logs.configure()
    # Under another name than TOCSIN_WORKFLOWS, for which asyncio would be patched first.
    loading.import_modules(os.environ.pop("TOCSIN_WORKFLOWS").split(","), "modules")
    asyncio.run(serve(sys.argv[1] == "split"))
