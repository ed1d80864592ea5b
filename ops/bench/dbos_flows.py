"""DBOS application for `backlog.py`, with the same workflow as `bench_flows.steps`: `dbos_flows.py DATABASE THREADS`.

Each line of its input has the steps of a workflow and the number of workflows to execute.
"""

from __future__ import annotations

import sys
from concurrent.futures import ThreadPoolExecutor

from dbos import DBOS


@DBOS.step()
def nothing(number: int) -> int:
    """Increment a number, as a minimal step."""
    return number + 1


@DBOS.workflow()
def steps(count: int) -> int:
    """Run `count` steps sequentially."""
    number = 0
    for _ in range(count):
        number = nothing(number)
    return number


def main() -> None:
    """Execute workflows until the process is terminated."""
    DBOS(config={"name": "peer", "system_database_url": sys.argv[1], "log_level": "ERROR"})
    DBOS.launch()
    print("ready", flush=True)
    with ThreadPoolExecutor(int(sys.argv[2])) as threads:
        for line in sys.stdin:
            step_count, workflows = map(int, line.split())
            list(threads.map(steps, [step_count] * workflows))


if __name__ == "__main__":
    main()
