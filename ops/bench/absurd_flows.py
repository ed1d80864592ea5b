"""Absurd's worker for `backlog.py`, with the same workflow as `bench_flows.steps`: `absurd_flows.py DATABASE`."""

from __future__ import annotations

import sys
from functools import partial

from absurd_sdk import Absurd, TaskContext


def nothing(number: int) -> int:
    """Increment a number, as a minimal step."""
    return number + 1


def steps(count: int, context: TaskContext) -> int:
    """Run `count` steps sequentially."""
    number = 0
    for step in range(count):
        number = context.step(f"nothing-{step}", partial(nothing, number))
    return number


def main() -> None:
    """Execute workflows until the process is terminated; the defaults would claim one at a time and poll slowly."""
    app = Absurd(sys.argv[1])
    app.register_task(name="steps")(steps)
    print("ready", flush=True)
    app.start_worker(batch_size=16, poll_interval=0.05)


if __name__ == "__main__":
    main()
