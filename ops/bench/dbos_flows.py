"""DBOS side of `workflows.py`: `dbos_flows.py COUNT STEPS RATE SECONDS DATABASE` prints one JSON line.

A client first queues COUNT workflows, then DBOS is launched and executes the backlog. After that, RATE workflows are
started per second, and the duration of each is recorded.
"""

from __future__ import annotations

import json
import logging
import sys
import threading
import time

from dbos import DBOS, DBOSClient, DBOSConfig

logging.disable(logging.ERROR)
count, steps, rate, seconds = int(sys.argv[1]), int(sys.argv[2]), float(sys.argv[3]), float(sys.argv[4])
config: DBOSConfig = {"name": "peer", "system_database_url": sys.argv[5]}
DBOS(config=config)
start_times: list[float] = []
end_times: list[float] = []
durations: list[float] = []


@DBOS.step()
def nothing(number: int) -> int:
    """Increment a number, as a minimal step."""
    return number + 1


@DBOS.workflow(name="steps")
def flow(since: float) -> int:
    """Run the steps sequentially."""
    start_times.append(time.time())
    number = 0
    for _ in range(steps):
        number = nothing(number)
    end_times.append(time.time())
    return number


@DBOS.workflow(name="none")
def none() -> None:
    """Do nothing; called once to ensure that the schema exists."""


DBOS.launch()
none()
DBOS.destroy()
client = DBOSClient(system_database_url=sys.argv[5])
handles = [client.enqueue({"queue_name": "peer", "workflow_name": "steps"}, 0.0) for _ in range(count)]
DBOS(config=config)
DBOS.launch()
DBOS.register_queue("peer", polling_interval_sec=0.1)
while len(end_times) < count:
    time.sleep(0.05)
for handle in handles[-50:]:
    handle.get_result()
throughput = count / (time.time() - min(start_times))


def time_workflow() -> None:
    """Start a workflow, wait for its result and record the duration."""
    started_at = time.perf_counter()
    DBOS.start_workflow(flow, started_at).get_result(polling_interval_sec=0.002)
    durations.append(time.perf_counter() - started_at)


threads = []
for _ in range(int(rate * seconds)):
    threads.append(threading.Thread(target=time_workflow))
    threads[-1].start()
    time.sleep(1 / rate)
for thread in threads:
    thread.join()
durations.sort()
print(
    json.dumps(
        {
            "rate": throughput,
            "p50": durations[len(durations) // 2],
            "p99": durations[int(len(durations) * 0.99)],
        }
    )
)
DBOS.destroy()
