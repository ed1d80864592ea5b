"""Lateness of runs for healthy hosts, alone and next to a host that hangs.

    python ops/bench/neighbours.py [--rate 100] [--waiting 10000] [--seconds 30] [--brokers rabbitmq redis]

All jobs have the same team and tier. The runs for the hanging host are due in the same second.
"""

from __future__ import annotations

import argparse
import time
from contextlib import ExitStack
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import httpx
import report
import shapes
import stand
from report import Figure
from spread import PERIOD, p99

from tests.support.receiver import Receiver
from tocsin import Client
from tocsin.embedded import EmbeddedBroker

_QUIET = 3  # seconds before the runs are due, in which the node already reads them
_BATCH = 1000  # jobs per request
_CREATION_RATE = 1000  # jobs per second, at least
_ARRIVAL_RATE = 1000  # runs per second that the workers receive, at least


def _apply(client: Client, jobs: list[dict[str, Any]]) -> None:
    for start in range(0, len(jobs), _BATCH):
        client.request(
            "POST", "/jobs/apply", {"jobs": [{"job": job} for job in jobs[start : start + _BATCH]]}
        )


def _p99_during(target: shapes.Target, seconds: float) -> float:
    """Return the p99 of the calls that arrive from now on."""

    def read() -> list[float]:
        return sorted(httpx.get(f"{target.http[0]}/delays", trust_env=False).json())

    read()
    time.sleep(seconds)
    return p99(read())


def _count(client: Client, status: str) -> int:
    summary = client.request("GET", "/runs/summary", params={"label": "host=hanging", "status": status})
    return int(summary.body["count"])


def measure(servers: stand.Stand, name: str, options: argparse.Namespace) -> list[Figure]:
    """Return the figures of one broker."""
    with ExitStack() as stack:
        target = shapes.start_target(stack)
        hanging = stack.enter_context(Receiver(Path(target.directory, "hanging.jsonl")))
        url, _ = stand.tocsin(stack, stand.new_database(stack, servers))
        client = stack.enter_context(Client(url, timeout=300))
        first, jobs = datetime.now(UTC), []
        for number in range(options.rate * PERIOD):
            due = first + timedelta(seconds=number / options.rate)
            jobs.append(job := shapes.job("plain", number, due, target))
            job["schedule"]["every"] = f"{PERIOD}s"
        _apply(client, jobs)

        creation = 3 + options.waiting / _CREATION_RATE
        due = datetime.now(UTC) + timedelta(seconds=creation + _QUIET + options.seconds)
        job = {"task": {"http": {"url": f"{hanging.url}/hold"}}, "labels": {"host": "hanging"}}
        job["schedule"] = {"at": due.isoformat()}
        _apply(client, [job | {"name": f"hanging-{number}"} for number in range(options.waiting)])
        time.sleep(max(0.0, due.timestamp() - _QUIET - options.seconds - time.time()))
        alone = _p99_during(target, options.seconds)
        arrival = _p99_during(target, due.timestamp() - time.time() + 3 + options.waiting / _ARRIVAL_RATE)
        waiting = _p99_during(target, options.seconds)

        hanging.release()
        began = time.monotonic()
        while _count(client, "succeeded") < options.waiting:
            if _count(client, "failed") or time.monotonic() > began + 300:
                raise SystemExit("not all runs of the hanging host have succeeded")
            time.sleep(1)
        recovery = time.monotonic() - began
    conditions = "reference: alone"
    return [
        Figure(figure=f"{name}, alone, lateness p99", value=alone, unit="s"),
        Figure(figure=f"{name}, while the runs become due, lateness p99", value=arrival, unit="s", reference=alone, conditions=conditions),
        Figure(figure=f"{name}, while the runs wait, lateness p99", value=waiting, unit="s", reference=alone, conditions=conditions),
        Figure(figure=f"{name}, all runs succeed after the recovery", value=recovery, unit="s", conditions=f"{options.waiting:,} runs"),
    ]  # fmt: skip


def main() -> None:
    """Measure and report."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--rate", type=int, default=100, help="runs a second for the healthy hosts")
    parser.add_argument("--waiting", type=int, default=10_000, help="runs for the hanging host")
    parser.add_argument("--seconds", type=float, default=30)
    parser.add_argument("--brokers", nargs="+", choices=("rabbitmq", "redis"), default=["rabbitmq", "redis"])
    options = parser.parse_args()
    with stand.servers() as servers:
        if "rabbitmq" in options.brokers:
            report.write(measure(servers, "RabbitMQ", options))
        if "redis" in options.brokers:
            with EmbeddedBroker() as redis:
                report.write(measure(replace(servers, broker=redis.url), "Redis", options))


if __name__ == "__main__":
    main()
