"""Load for the cluster test, and comparison of the expected calls with the witness's log.

A wave is a set of jobs that run every second between two instants, both included. The expected calls are therefore
known without querying tocsin: one per (job, second). The witness's log contains the actual calls.
"""

from __future__ import annotations

import json
import urllib.error
import urllib.request
from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import Any

from cluster.engine import ClusterError


@dataclass(frozen=True, slots=True, kw_only=True)
class Wave:
    """Set of `jobs` jobs that run at every full second from `start`, for `seconds` seconds."""

    name: str
    jobs: int
    start: datetime
    seconds: int
    url: str = "http://witness:8080/ok"

    @property
    def end(self) -> datetime:
        """Return the last scheduled time."""
        return self.start + timedelta(seconds=self.seconds - 1)

    def expected(self) -> set[tuple[str, datetime]]:
        """Return every expected (job, scheduled time)."""
        return {
            (f"{self.name}-{job}", self.start + timedelta(seconds=second))
            for job in range(self.jobs)
            for second in range(self.seconds)
        }

    def create(self, api: str) -> None:
        """Create the jobs. Raises ClusterError if the API rejects one."""
        for job in range(self.jobs):
            schedule = {"cron": "0-59 * * * * *", "start": _text(self.start), "end": _text(self.end)}
            document = {
                "name": f"{self.name}-{job}",
                "schedule": schedule,
                "catchUp": {"mode": "all", "window": "1h"},
                "task": {"http": {"url": self.url, "method": "POST"}},
            }
            call_api(f"{api}/jobs", document)


@dataclass(frozen=True, slots=True, kw_only=True)
class Verdict:
    """Result of a wave according to the witness. Lateness is in seconds from the scheduled time to the call."""

    expected: int
    missed: int
    double_runs: int  # runs whose target was called more than once
    unasked: int  # calls of the wave's jobs for a time outside their schedule
    late_median: float
    late_worst: float

    @property
    def good(self) -> bool:
        """Return whether exactly the expected calls arrived, each once."""
        return self.expected > 0 and not (self.missed or self.double_runs or self.unasked)

    def __str__(self) -> str:
        return (
            f"{self.expected} runs: missed {self.missed}, double runs {self.double_runs}, unasked {self.unasked}, "
            f"late by {self.late_median:.2f} s (median), {self.late_worst:.2f} s (worst)"
        )


def judge(wave: Wave, log: Iterable[str]) -> Verdict:
    """Compare the witness's log with the wave's expected calls."""
    expected = wave.expected()
    calls: Counter[str] = Counter()
    arrivals: set[tuple[str, datetime]] = set()
    delays = []
    for line in log:
        call = json.loads(line)
        headers = call["headers"]
        job = headers.get("tocsin-job", "")
        if job.rsplit("-", 1)[0] != wave.name:
            continue
        scheduled_at = datetime.fromisoformat(headers["tocsin-nominal-time"])
        calls[headers["idempotency-key"]] += 1
        arrivals.add((job, scheduled_at))
        delays.append(call["received_at"] / 1e9 - scheduled_at.timestamp())
    delays.sort()
    return Verdict(
        expected=len(expected),
        missed=len(expected - arrivals),
        double_runs=sum(count > 1 for count in calls.values()),
        unasked=len(arrivals - expected),
        late_median=delays[len(delays) // 2] if delays else 0.0,
        late_worst=delays[-1] if delays else 0.0,
    )


def live(wave: Wave, api: str) -> bool:
    """Return whether the wave has an unfinished run, which may still call its target. Raises ClusterError."""
    url = f"{api}/jobs/name:{wave.name}-{{}}/runs?limit=1&status=scheduled,waiting,queued,running"
    return any(call_api(url.format(job))["items"] for job in range(wave.jobs))


def next_second(after: float) -> datetime:
    """Return the next full second that is at least `after` seconds from now."""
    return datetime.now(UTC).replace(microsecond=0) + timedelta(seconds=after + 1)


def call_api(url: str, document: object = None) -> Any:
    """Return the JSON of a GET, or of a POST of the document. Raises ClusterError."""
    body = None if document is None else json.dumps(document).encode()
    request = urllib.request.Request(url, body, {"Content-Type": "application/json"})
    try:
        with urllib.request.urlopen(request, timeout=30) as response:
            return json.load(response)
    except urllib.error.HTTPError as error:
        raise ClusterError(
            f"the API refuses a request: {error.read().decode(errors='replace')[:1000]}"
        ) from None


def _text(instant: datetime) -> str:
    return instant.isoformat().replace("+00:00", "Z")
