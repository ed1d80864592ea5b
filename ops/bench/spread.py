"""CPU and lateness of runs that become due one by one, as they do for most of the day.

    python ops/bench/spread.py [--rates 100 500 1000 1500 2000] [--seconds 20]

Jobs with the overlap policy `skip` run every ten seconds, evenly spread, and call the hosts of `witness.py`.
"""

from __future__ import annotations

import argparse
import time
from contextlib import ExitStack
from datetime import UTC, datetime, timedelta

import httpx
import report
import shapes
import stand
from report import Figure
from usage import Meter

from tocsin import Client

PERIOD = 10  # seconds
_BATCH = 1000  # jobs per request


def measure(
    servers: stand.Stand, target: shapes.Target, rate: int, seconds: float
) -> tuple[dict[str, float], list[float]]:
    """Return the CPU seconds of a run by role, and the sorted delays."""
    with ExitStack() as stack:
        url, pids = stand.tocsin(stack, servers if servers.is_in_use else stand.new_database(stack, servers))
        client = stack.enter_context(Client(url, timeout=300))
        witness = stack.enter_context(httpx.Client(base_url=target.http[0], trust_env=False))
        first, jobs = datetime.now(UTC), []
        for number in range(rate * PERIOD):
            job = shapes.job("plain", number, first + timedelta(seconds=number / rate), target)
            job["schedule"]["every"] = f"{PERIOD}s"
            jobs.append({"job": job | {"name": f"spread-{number}", "concurrency": "skip"}})
        for start in range(0, len(jobs), _BATCH):
            client.request("POST", "/jobs/apply", {"jobs": jobs[start : start + _BATCH]})
        time.sleep(min(seconds, PERIOD))  # for the node's first maintenance and its caches
        meter = Meter({role: pids[role] for role in shapes.ROLES})
        witness.get("/delays")
        meter.start()
        time.sleep(seconds)
        cpu, delays = meter.seconds(), sorted(witness.get("/delays").json())
        return {role: used / len(delays) for role, used in cpu.items()}, delays


def p99(delays: list[float]) -> float:
    """Return the 99th percentile of sorted delays."""
    return delays[int(len(delays) * 0.99)]


def main() -> None:
    """Measure and report."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument(
        "--rates", type=int, nargs="+", default=[100, 500, 1000, 1500, 2000], help="runs a second"
    )
    parser.add_argument("--seconds", type=float, default=20)
    options = parser.parse_args()
    with stand.servers() as servers, ExitStack() as stack:
        target = shapes.start_target(stack)
        for rate in options.rates:
            cpu, delays = measure(servers, target, rate, options.seconds)
            name = f"{rate} a second"
            report.write([
                Figure(figure=f"{name}, CPU of a run", value=sum(cpu.values()) * 1e6, unit="µs"),
                *(Figure(figure=f"{name}, CPU of {role}", value=used * 1e6, unit="µs") for role, used in cpu.items()),
                Figure(figure=f"{name}, lateness p99", value=p99(delays), unit="s"),
            ])  # fmt: skip


if __name__ == "__main__":
    main()
