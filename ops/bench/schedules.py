"""Speed of `next_after`, compared with croniter in the same run.

Prints one JSON object per line: figure, value, unit, reference, ratio, conditions. The two are timed in alternating
rounds and the best round of each counts, so that background load affects both equally. Every evaluation starts from a
different instant of a fixed list. The zone's rows and croniter's parsed expression are cached, as in a long-lived
process, so croniter only computes the next time.

    python ops/bench/schedules.py [--rounds 7] [--seconds 0.2]
"""

from __future__ import annotations

import argparse
import json
import platform
import random
import time
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from importlib.metadata import version
from zoneinfo import ZoneInfo

import croniter

from tocsin.schedules import next_after, parse

CASES = [
    ("0 * * * *", "Europe/Berlin"),
    ("*/15 * * * *", "America/New_York"),
    ("30 2 * * 1-5", "Europe/Berlin"),
    ("0 0 1 * *", "Asia/Tokyo"),
    ("0 0 29 2 *", "UTC"),
]
_INSTANTS = 200


def instants() -> list[datetime]:
    rng = random.Random(7)
    start = datetime(2025, 1, 1, tzinfo=UTC)
    return [start + timedelta(seconds=rng.randrange(2 * 365 * 86400)) for _ in range(_INSTANTS)]


def tocsin_workload(expression: str, zone: str) -> Callable[[], None]:
    schedule = parse({"cron": expression, "timeZone": zone})
    start_times = instants()

    def run() -> None:
        for start_time in start_times:
            next_after(schedule, start_time)

    return run


def croniter_workload(expression: str, zone: str) -> Callable[[], None]:
    zone_info = ZoneInfo(zone)
    start_times = [start_time.astimezone(zone_info) for start_time in instants()]
    cron = croniter.croniter(expression, start_times[0])

    def run() -> None:
        for start_time in start_times:
            cron.get_next(datetime, start_time=start_time)

    return run


def rate(run: Callable[[], None], seconds: float) -> float:
    """Return the evaluations per second, measured for at least `seconds`."""
    evaluations, started_at = 0, time.perf_counter()
    while (elapsed := time.perf_counter() - started_at) < seconds:
        run()
        evaluations += _INSTANTS
    return evaluations / elapsed


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else None)
    parser.add_argument("--rounds", type=int, default=7)
    parser.add_argument("--seconds", type=float, default=0.2)
    args = parser.parse_args()
    release = version("croniter")
    for expression, zone in CASES:
        run_tocsin, run_croniter = tocsin_workload(expression, zone), croniter_workload(expression, zone)
        run_tocsin(), run_croniter()
        best_tocsin = best_croniter = 0.0
        for _ in range(args.rounds):
            best_tocsin = max(best_tocsin, rate(run_tocsin, args.seconds))
            best_croniter = max(best_croniter, rate(run_croniter, args.seconds))
        line = {
            "figure": f"next_after {expression} {zone}",
            "value": round(best_tocsin),
            "unit": "evaluations/s",
            "reference": round(best_croniter),
            "ratio": round(best_tocsin / best_croniter, 1),
            "conditions": f"one thread, best of {args.rounds} interleaved rounds of {args.seconds} s, "
            f"croniter {release}, Python {platform.python_version()}",
        }
        print(json.dumps(line), flush=True)


if __name__ == "__main__":
    main()
