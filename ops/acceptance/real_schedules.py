"""Run real schedules on a platform, and check them with an independent receiver.

Starts `tocsin dev` and creates a job for every valid expression in tests/data/expressions.csv, in its own time zone
and in `--zones` more. Each job calls a receiver with its own log. After a window of `--minutes` that includes a
quarter-hour mark, the log is compared with the tests' slow oracle, which steps through every minute: every
scheduled time must arrive exactly once and not early, and no other request may arrive.

    python ops/acceptance/real_schedules.py --minutes 11 --zones 6

Limitations: receiver and platform share one machine, so their clocks agree; lateness includes the HTTP request.
"""

from __future__ import annotations

import argparse
import contextlib
import csv
import json
import signal
import sys
import tempfile
import time
from collections import Counter
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from pathlib import Path

import httpx

ROOT = Path(__file__).resolve().parents[2]
sys.path.insert(0, str(ROOT / "tests"))

from schedules.oracle import fires  # noqa: E402
from support.processes import Process  # noqa: E402
from support.receiver import Received, Receiver  # noqa: E402

# The zones cover whole-hour offsets west and east, half and quarter hours, and both hemispheres.
ZONES = (
    "America/New_York", "Asia/Kolkata", "Australia/Lord_Howe", "Asia/Kathmandu", "Pacific/Auckland", "Asia/Tokyo",
    "America/St_Johns", "America/Los_Angeles", "Europe/Berlin", "Pacific/Chatham", "America/Sao_Paulo", "Asia/Dubai",
    "Europe/London", "Asia/Yangon", "Pacific/Honolulu", "Africa/Johannesburg", "Asia/Shanghai", "America/Denver",
    "Pacific/Apia", "Australia/Eucla", "Europe/Moscow", "America/Halifax", "Asia/Karachi", "Pacific/Kiritimati",
)  # fmt: skip


@dataclass(frozen=True)
class Entry:
    name: str
    expression: str
    zone: str


def entries(zones: int) -> list[Entry]:
    """Return the distinct valid expressions, in their own zones and in the first `zones` of ZONES."""
    with (ROOT / "tests/data/expressions.csv").open(newline="", encoding="utf-8") as file:
        rows = [row for row in csv.DictReader(file) if row["valid"] == "yes"]
    pairs = [(row["expression"], row["timezone_or_empty"] or "UTC") for row in rows]
    pairs += [(row["expression"], zone) for row in rows for zone in ZONES[:zones]]
    return [Entry(f"real-{n:05}", *pair) for n, pair in enumerate(dict.fromkeys(pairs))]


def window(minutes: float) -> tuple[datetime, datetime]:
    """Return a window of `minutes` from a whole minute, postponed until a quarter-hour mark is well inside it."""
    start = datetime.now(UTC).replace(second=0, microsecond=0) + timedelta(minutes=2)
    end = start + timedelta(minutes=minutes)
    quarter = start + timedelta(minutes=1)
    while quarter.minute % 15:
        quarter += timedelta(minutes=1)
    if quarter > end - timedelta(minutes=1):
        start = quarter - timedelta(minutes=1)
    return start, start + timedelta(minutes=minutes)


def apply(client: httpx.Client, items: list[Entry], target: str) -> None:
    for item in items:
        body = {
            "name": item.name,
            "schedule": {"cron": item.expression, "timeZone": item.zone},
            "task": {"http": {"url": f"{target}/ok"}},
        }
        response = client.post("/jobs", json=body)
        if response.status_code != 201:
            raise SystemExit(f"{item.expression!r} was refused: {response.text}")


def expected_of(items: list[Entry], start: datetime, end: datetime) -> set[tuple[str, datetime]]:
    """Return every (job, scheduled time) in (start, end], according to the oracle."""
    return {
        (item.name, scheduled_at)
        for item in items
        for scheduled_at in fires(item.expression, item.zone, start, end)
    }


def await_arrivals(receiver: Receiver, expected: set[tuple[str, datetime]], grace: float) -> None:
    """Wait until all expected requests have arrived, for at most `grace` seconds."""
    with contextlib.suppress(AssertionError):  # the verdict reports missing requests
        receiver.wait_for(lambda request: key_of(request) in expected, count=len(expected), timeout=grace)


def key_of(request: Received) -> tuple[str, datetime]:
    """Return the job name and the scheduled time of a request."""
    headers = {name.lower(): value for name, value in request.headers.items()}
    name = headers.get("tocsin-job", "")
    return name, datetime.fromisoformat(headers.get("tocsin-nominal-time", "1970-01-01T00:00Z"))


def judge(
    jobs: int, expected: set[tuple[str, datetime]], receiver: Receiver, start: datetime, end: datetime
) -> dict[str, object]:
    """Return the verdict. Call only after the platform has stopped, so that no request is in flight."""
    arrived: Counter[tuple[str, datetime]] = Counter()
    lateness: list[float] = []
    early = 0
    for request in receiver.requests():
        name, scheduled_at = key_of(request)
        if not name.startswith("real-") or not start < scheduled_at <= end:
            continue
        arrived[name, scheduled_at] += 1
        delay = request.received_at / 1e9 - scheduled_at.timestamp()
        early += delay < 0
        lateness.append(delay)
    lateness.sort()
    return {
        "jobs": jobs,
        "window": [start.isoformat(), end.isoformat()],
        "expected": len(expected),
        "arrived": len(arrived),
        "missed": len(expected - set(arrived)),
        "phantom": len(set(arrived) - expected),
        "double": sum(1 for count in arrived.values() if count > 1),
        "early": early,
        "lateness_p50_ms": round(1000 * lateness[len(lateness) // 2], 1) if lateness else None,
        "lateness_p99_ms": round(1000 * lateness[int(len(lateness) * 0.99)], 1) if lateness else None,
        "lateness_max_ms": round(1000 * lateness[-1], 1) if lateness else None,
        "examples_missed": sorted(map(str, expected - set(arrived)))[:5],
    }


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--minutes", type=float, default=11.0)
    parser.add_argument("--zones", type=int, default=6, help="more zones for every expression, 0 to 24")
    parser.add_argument("--grace", type=float, default=120.0, help="seconds to wait for late arrivals")
    args = parser.parse_args()
    items = entries(args.zones)
    command = [sys.executable, "-m", "tocsin_cli", "dev", "--no-sample", "--port", "7520"]
    with tempfile.TemporaryDirectory() as temp, Receiver(Path(temp) / "received.jsonl") as receiver:
        with Process(command, env={"NO_COLOR": "1"}) as dev:
            address = dev.wait_for_line(r"API\s+(http://\S+)", timeout=180)[1]
            with httpx.Client(base_url=address, timeout=30) as client:
                began = time.monotonic()
                apply(client, items, receiver.url)
                print(f"{len(items)} jobs applied in {time.monotonic() - began:.1f} s", file=sys.stderr)
                start, end = window(args.minutes)
                print(f"judging {start:%H:%M:%S} to {end:%H:%M:%S} UTC", file=sys.stderr, flush=True)
                expected = expected_of(items, start, end)
                time.sleep(max(0.0, end.timestamp() - time.time()))
                await_arrivals(receiver, expected, args.grace)
            dev.send_signal(signal.SIGINT)
            code = dev.wait(60)
        verdict = judge(len(items), expected, receiver, start, end) | {"dev_exit_code": code}
    print(json.dumps(verdict, indent=2))
    failed = (
        verdict["missed"]
        or verdict["phantom"]
        or verdict["double"]
        or verdict["early"]
        or not verdict["arrived"]
    )
    return 1 if failed or code else 0


if __name__ == "__main__":
    raise SystemExit(main())
