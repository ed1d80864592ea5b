"""Measure a worker's runs per second with Flower, metrics and JSON logs, and without them.

    python ops/acceptance/watched.py [--runs 10000] [--rounds 3] [--kind http|noop]

With monitoring, Flower is attached, the worker's metrics are scraped every second, and its log is JSON. Each round
measures both setups with `ops/bench/execution.py`, in alternating order, each on its own virtual host. The exit
code is 0 if the median rate with monitoring is at least 0.9 of the median without.

Limitation: Flower, worker, database and broker share one machine, so Flower's CPU usage counts as well.
"""

from __future__ import annotations

import argparse
import os
import re
import subprocess
import sys
import tempfile
import threading
from contextlib import ExitStack, suppress
from pathlib import Path
from statistics import median

import httpx

ROOT = Path(__file__).resolve().parents[2]
sys.path.insert(0, str(ROOT / "tests"))

from support.ports import reserve_port  # noqa: E402
from support.processes import Process  # noqa: E402
from support.rabbitmq import RabbitNode  # noqa: E402

LEAST = 0.9


def watch(broker: str, directory: Path, stack: ExitStack) -> dict[str, str]:
    """Start Flower and a metrics scraper; return the environment of a monitored worker."""
    env = {**os.environ, "TOCSIN_BROKER_URL": broker, "FLOWER_BASIC_AUTH": "a:b"}
    command = [sys.executable, "-m", "celery", "-A", "tocsin_tasks", "flower", "--address=127.0.0.1"]
    command.append(f"--port={reserve_port()}")
    process = stack.enter_context(Process(command, env=env, cwd=directory, name="flower"))
    process.wait_for_line("Connected to amqp", timeout=60)
    address, ended = f"127.0.0.1:{reserve_port()}", threading.Event()

    def scrape() -> None:
        scrapes = 0
        while not ended.wait(1.0):
            with suppress(httpx.TransportError):  # the worker has not started yet, or has exited
                scrapes += httpx.get(f"http://{address}/metrics").is_success
        if not scrapes:
            print("nothing was scraped", file=sys.stderr)
            os._exit(2)

    thread = threading.Thread(target=scrape)
    thread.start()
    stack.callback(thread.join)
    stack.callback(ended.set)
    return {"TOCSIN_METRICS": address, "TOCSIN_LOG": "json"}


def rate(broker: str, options: argparse.Namespace, directory: Path, *, watched: bool) -> float:
    """Measure the runs per second of one worker."""
    with ExitStack() as stack:
        env = {**os.environ, **(watch(broker, directory, stack) if watched else {})}
        bench = [sys.executable, str(ROOT / "ops/bench/execution.py"), "--broker", broker]
        bench += ["--runs", str(options.runs), "--kind", options.kind]
        output = subprocess.run(bench, check=True, capture_output=True, text=True, env=env).stdout
    match = re.search(r"(\d+) runs/s", output)
    assert match is not None, output
    return float(match[1])


def main() -> int:
    """Measure and print each rate; return 1 if monitoring costs too much."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--runs", type=int, default=10_000)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--kind", choices=["noop", "http"], default="http")
    options = parser.parse_args()
    rates: dict[bool, list[float]] = {False: [], True: []}
    with tempfile.TemporaryDirectory() as directory, RabbitNode(Path(directory)) as node:
        for number in range(options.rounds):
            for watched in (False, True) if number % 2 == 0 else (True, False):
                vhost = f"round-{number}-{watched}".lower()
                node.add_vhost(vhost)
                rates[watched].append(rate(node.url_of(vhost), options, Path(directory), watched=watched))
                label = "watched" if watched else "alone"
                print(f"round {number + 1}, {label}: {rates[watched][-1]:.0f} runs/s", flush=True)
    ratio = median(rates[True]) / median(rates[False])
    print(f"watched {ratio:.2f} of the runs a second that it does alone; at least {LEAST} is asked for")
    return 0 if ratio >= LEAST else 1


if __name__ == "__main__":
    sys.exit(main())
