"""From the cancel request to the end of a running attempt: p50, p99 and the longest.

    python ops/acceptance/cancel_latency.py [--runs 200] [--at-once 20]

Starts PostgreSQL (fsync on), RabbitMQ, the API, a node and one worker. The target holds every request open. Runs
are cancelled one at a time, while `--at-once` requests are kept open. Latency is measured from before the POST to
the run's `finishedAt`, both by this machine's clock. Leases and heartbeats have their production values, 30 s and
10 s, so a heartbeat cannot explain a low latency.
"""

from __future__ import annotations

import argparse
import json
import sys
import tempfile
from collections import deque
from contextlib import ExitStack
from datetime import datetime
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
sys.path.insert(0, str(ROOT / "tests"))

from platform_e2e.platform import Platform  # noqa: E402
from support.rabbitmq import RabbitNode  # noqa: E402
from support.receiver import Receiver  # noqa: E402
from tocsin import clock  # noqa: E402
from tocsin.embedded import EmbeddedPostgres  # noqa: E402
from tocsin.store.schema.migrate import upgrade  # noqa: E402

LEASES = {"TOCSIN_RUN_LEASE": "30", "TOCSIN_HEARTBEAT_INTERVAL": "10"}


def measure(platform: Platform, receiver: Receiver, runs: int, concurrency: int) -> list[float]:
    """Return the sorted cancellation latencies in seconds."""
    job = platform.create("held", f"{receiver.url}/hold", retryPolicy={"maxAttempts": 1})
    hanging: deque[str] = deque()
    started, latencies = 0, []
    while len(latencies) < runs:
        while len(hanging) < min(concurrency, runs - len(latencies)):
            hanging.append(platform.trigger(job))
            started += 1
        receiver.wait_for(count=started)
        run_id = hanging.popleft()
        platform.wait(lambda run_id=run_id: platform.run(run_id)["status"] == "running")
        requested_at = clock.now()
        platform.client.post(f"/runs/{run_id}/cancel").raise_for_status()
        run = platform.wait_for_end(run_id)
        assert run["status"] == "cancelled", run
        latencies.append((datetime.fromisoformat(run["finishedAt"]) - requested_at).total_seconds())
    for run_id in hanging:
        platform.client.post(f"/runs/{run_id}/cancel")
    return sorted(latencies)


def main() -> int:
    """Measure the latency; return 1 if the 99th percentile is 2 s or more."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--runs", type=int, default=200)
    parser.add_argument("--at-once", type=int, default=20)
    options = parser.parse_args()
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="tocsin-acceptance-")))
        database = stack.enter_context(EmbeddedPostgres())
        upgrade(database.url)
        broker = stack.enter_context(RabbitNode(directory / "rabbitmq"))
        receiver = stack.enter_context(Receiver(directory / "receiver.jsonl"))
        platform = stack.enter_context(Platform(database.url, broker.url, **LEASES))
        platform.node()
        platform.worker()
        latencies = measure(platform, receiver, options.runs, options.at_once)
    figures = {
        "cancels": len(latencies), "p50 s": round(latencies[len(latencies) // 2], 3),
        "p99 s": round(latencies[int(len(latencies) * 0.99)], 3), "longest s": round(latencies[-1], 3),
    }  # fmt: skip
    print(json.dumps(figures))
    return 0 if figures["p99 s"] < 2 else 1


if __name__ == "__main__":
    sys.exit(main())
