"""100 containers at once on one worker process, and a worker killed with 20 of them.

    python ops/acceptance/docker_100.py [--containers 100] [--killed 20]

Starts its own PostgreSQL, RabbitMQ and Docker engine (as root). Prints one JSON line per part:

1. `containers` containers run concurrently and must all succeed. Reports the worker's threads and peak memory.
2. A worker with `killed` containers gets SIGKILL and another worker starts. Reports how many containers were
   adopted, recreated and left over, and whether two containers of one run ever ran concurrently (according to
   the engine's list, which is polled continuously).
"""

from __future__ import annotations

import argparse
import json
import os
import signal
import sys
import tempfile
import threading
import time
from collections import Counter
from contextlib import ExitStack
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[2]
sys.path.insert(0, str(ROOT / "tests"))

from platform_e2e.platform import Platform  # noqa: E402
from support.docker import IMAGE, DockerEngine  # noqa: E402
from support.rabbitmq import RabbitNode  # noqa: E402
from tocsin.embedded import EmbeddedPostgres  # noqa: E402
from tocsin.store.schema.migrate import upgrade  # noqa: E402


class Census:
    """Monitor that continuously polls the engine for runs with a running container."""

    def __init__(self, engine: DockerEngine) -> None:
        self._engine, self._end = engine, threading.Event()
        self.most, self.doubled = 0, 0
        self.made: set[str] = set()
        self._thread = threading.Thread(target=self._ask, daemon=True)

    def __enter__(self) -> Census:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._end.set()
        self._thread.join()

    def _ask(self) -> None:
        while not self._end.is_set():
            containers = self._engine.containers(label="tocsin.run", status="running")
            self.made |= {item["Id"] for item in containers}
            self.most = max(self.most, len(containers))
            count = Counter(item["Labels"]["tocsin.run"] for item in containers)
            self.doubled += sum(number > 1 for number in count.values())


def job(platform: Platform, name: str, seconds: int) -> str:
    """Create a job whose container sleeps and prints; return its ID."""
    command = ["/bin/sh", "-c", f"sleep {seconds}; echo done"]
    task = {"docker": {"image": IMAGE, "command": command, "memory": "8Mi", "stopGrace": "1s"}}
    response = platform.client.post("/jobs", json={"name": name, "task": task})
    response.raise_for_status()
    return str(response.json()["jobId"])


def many(platform: Platform, engine: DockerEngine, count: int) -> dict[str, Any]:
    """Run part 1: many concurrent containers on one worker."""
    worker = platform.worker()
    threads = 0
    with Census(engine) as census:
        job_id = job(platform, "many", 60)
        begin = time.monotonic()
        runs = [platform.trigger(job_id) for _ in range(count)]
        while census.most < count and time.monotonic() - begin < 120:
            threads = max(threads, len(os.listdir(f"/proc/{worker.pid}/task")))
            time.sleep(0.2)
        startup_seconds = time.monotonic() - begin
        finished_runs = [platform.wait_for_end(run) for run in runs]
        threads = max(threads, len(os.listdir(f"/proc/{worker.pid}/task")))
    status = Path(f"/proc/{worker.pid}/status").read_text().splitlines()
    peak = next(int(line.split()[1]) / 1024 for line in status if line.startswith("VmHWM:"))
    worker.terminate()
    return {
        "part": "many", "asked": count, "at once": census.most, "all up after s": round(startup_seconds, 1), "threads": threads,
        "peak MiB": round(peak), "succeeded": sum(run["status"] == "succeeded" for run in finished_runs),
        "doubled": census.doubled, "left": len(engine.containers(label="tocsin.run")),
    }  # fmt: skip


def killed(platform: Platform, engine: DockerEngine, count: int) -> dict[str, Any]:
    """Run part 2: kill a worker that has running containers."""
    first = platform.worker()
    with Census(engine) as census:
        job_id = job(platform, "killed", 20)
        runs = [platform.trigger(job_id) for _ in range(count)]
        platform.wait(lambda: len(engine.containers(label="tocsin.run", status="running")) == count)
        original_ids = {item["Id"] for item in engine.containers(label="tocsin.run")}
        os.kill(first.pid, signal.SIGKILL)
        second = platform.worker()
        finished_runs = [platform.wait_for_end(run) for run in runs]
        platform.wait(lambda: not engine.containers(label="tocsin.run"))
    second.terminate()
    return {
        "part": "killed", "asked": count, "adopted": second.text().count("container_adopted"),
        "made anew": len(census.made - original_ids), "succeeded": sum(run["status"] == "succeeded" for run in finished_runs),
        "doubled": census.doubled, "left": len(engine.containers(label="tocsin.run")),
    }  # fmt: skip


def main() -> int:
    """Run both parts; return 1 if a check fails."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--containers", type=int, default=100)
    parser.add_argument("--killed", type=int, default=20)
    options = parser.parse_args()
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="tocsin-acceptance-")))
        database = stack.enter_context(EmbeddedPostgres())
        upgrade(database.url)
        broker = stack.enter_context(RabbitNode(directory / "rabbitmq"))
        engine = stack.enter_context(DockerEngine(Path(tempfile.mkdtemp(prefix="dk-"))))
        env = {"TOCSIN_DOCKER_URL": engine.url, "TOCSIN_DOCKER_CLEAN": "1"}
        platform = stack.enter_context(Platform(database.url, broker.url, **env))
        platform.node()
        parts = [many(platform, engine, options.containers), killed(platform, engine, options.killed)]
    for part in parts:
        print(json.dumps(part), flush=True)
    passed = all(
        part["succeeded"] == part["asked"] and not part["doubled"] and not part["left"] for part in parts
    )
    is_complete = parts[0]["at once"] == options.containers and parts[1]["adopted"] > 0
    return 0 if passed and is_complete and parts[0]["threads"] < 40 else 1


if __name__ == "__main__":
    sys.exit(main())
