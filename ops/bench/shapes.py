"""Start lateness and CPU of a run for bursts of plain and usual jobs, whose hosts take time (`witness.py`).

    python ops/bench/shapes.py [--jobs 4000] [--large-jobs 40000] [--rounds 1] [--large-rounds 1]

Jobs are created through the REST API and are all due in the same second; their target measures the lateness. Each
burst has a new database and new processes (one node, one worker), as after scaling up for the top of the hour.
"""

from __future__ import annotations

import argparse
import subprocess
import sys
import time
from collections.abc import Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import httpx
import report
import stand
from report import Figure
from usage import Meter, resident

from tocsin import Client

SHAPES = {
    "plain": "GET, one schedule for all",
    "usual": "HTTPS, a secret, a template, a signature, its own schedule, `skip`, a service level",
}
ROLES = ("node", "postgres", "rabbitmq", "worker")
_BATCH = 500  # jobs per request
_BEFORE = timedelta(seconds=4)  # in which the node plans the runs; its CPU time counts
_AFTER = 3  # seconds after the last call, in which hosts respond and the worker stores the outcomes
_PATIENCE = 900  # seconds
_SIZES = """
SELECT sum(pg_total_relation_size(oid)) FILTER (WHERE relname !~ '^(runs|attempts|run_outputs|audit|idempotency)')::float8,
       sum(pg_total_relation_size(oid)) FILTER (WHERE relname ~ '^(runs|attempts|run_outputs)')::float8,
       pg_wal_lsn_diff(pg_current_wal_lsn(), '0/0')::float8
FROM pg_class WHERE relkind = 'r' AND relnamespace = 'public'::regnamespace
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class Target:
    """Process of `witness.py`, and the directory with its certificate."""

    pid: int
    http: Sequence[str]  # URLs of its hosts
    https: Sequence[str]
    directory: Path


@dataclass(frozen=True, slots=True, kw_only=True)
class Burst:
    """Measurements of a burst."""

    delays: list[float]  # sorted
    cpu: dict[str, float]  # seconds per run, by role
    worker_mib: float  # at its peak
    creation_rate: float
    job_bytes: float
    history_bytes: float
    wal_bytes: float

    @property
    def total_cpu(self) -> float:
        return sum(self.cpu[role] for role in ROLES)

    def lateness(self, share: float) -> float:
        return self.delays[int(len(self.delays) * share)]


def job(shape: str, number: int, due: datetime, target: Target) -> dict[str, Any]:
    """Return the document of a job."""
    host = number % len(target.http)
    document: dict[str, Any] = {
        "name": f"job-{number}",
        "schedule": {"every": "1h", "anchor": due.isoformat()},
        "task": {"http": {"url": f"{target.http[host]}/tenants/{number}", "method": "GET"}},
    }
    if shape == "usual":
        document["task"]["http"] = {
            "url": f"{target.https[host]}/tenants/{number}",
            "auth": {"bearer": "${secret:token}"},
            "json": {"tenant": number, "day": "{{ nominalDate }}"},
        }
        document["schedule"]["every"] = f"{3600 + number}s"
        document |= {"concurrency": "skip", "serviceLevel": {"succeedWithin": "5m"}, "notify": "alerts"}
    return document


def settings_of(shape: str, target: Target) -> dict[str, str]:
    """Return the settings that the jobs need."""
    settings = {"TOCSIN_SECRET_KEY": "k" * 40, "SSL_CERT_FILE": str(target.directory / "certificate.pem")}
    if shape == "usual":
        settings["TOCSIN_SIGNING_KEY"] = "s" * 32
    return settings


def start_target(stack: ExitStack) -> Target:
    """Start the server that the jobs call."""
    directory = Path(stack.enter_context(TemporaryDirectory(prefix="tocsin-bench-")))
    certificate, key = str(directory / "certificate.pem"), str(directory / "key.pem")
    options = "-x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=bench -addext subjectAltName=IP:127.0.0.1"
    subprocess.run(
        ["openssl", "req", *options.split(), "-keyout", key, "-out", certificate],
        check=True,
        capture_output=True,
    )
    process = stand.child(
        stack, [str(Path(__file__).with_name("witness.py")), certificate, key], {}, stdout=subprocess.PIPE
    )
    assert process.stdout is not None
    http, https = (
        [f"{scheme}://127.0.0.1:{port}" for port in process.stdout.readline().split()]
        for scheme in ("http", "https")
    )
    return Target(pid=process.pid, http=http, https=https, directory=directory)


def measure(servers: stand.Stand, target: Target, shape: str, count: int, rate: float | None = None) -> Burst:
    """Measure one burst, in a new database unless that of `servers` is in use.

    `rate`: jobs created per second, from which the due time follows; by default a sample's.
    """
    settings = settings_of(shape, target)
    with ExitStack() as stack:
        installation = servers if servers.is_in_use else stand.new_database(stack, servers)
        url, pids = stand.tocsin(stack, installation, **settings)
        client = stack.enter_context(Client(url, timeout=_PATIENCE))
        witness = stack.enter_context(
            httpx.Client(base_url=target.http[0], timeout=_PATIENCE, trust_env=False)
        )
        conn = stack.enter_context(stand.connect(installation.database))
        client.request("PUT", "/secrets/token", {"value": "t" * 32})
        if not servers.is_in_use:
            client.create_job({"name": "alerts", "task": {"notice": {"webhook": f"{target.http[0]}/alerts"}}})
        offset = int(time.monotonic()) * 10**6 if servers.is_in_use else 0  # earlier loads have taken names

        def create(numbers: Sequence[int], due: datetime) -> float | None:
            """Return the jobs created per second; None if they are not ready well before they are due."""
            began = time.monotonic()
            for first in range(0, len(numbers), _BATCH):
                jobs = [
                    {"job": job(shape, offset + number, due, target)}
                    for number in numbers[first : first + _BATCH]
                ]
                client.request("POST", "/jobs/apply", {"jobs": jobs})
                if datetime.now(UTC) > due - _BEFORE:
                    return None
            return len(numbers) / (time.monotonic() - began)

        def sizes() -> Any:
            return conn.execute(_SIZES).fetchone()

        if rate is None:  # these jobs do not become due; the first request is slower than the others
            later, sample = (
                datetime.now(UTC) + timedelta(minutes=55),
                range(count, count + min(count, _BATCH) + 1),
            )
            create(sample[:1], later)
            rate = create(sample[1:], later)
            assert rate is not None
        seconds = count / rate * 1.15 + 2
        due = (datetime.now(UTC) + _BEFORE + timedelta(seconds=seconds)).replace(microsecond=0)
        empty = sizes()
        creation_rate = create(range(count), due)
        if creation_rate is None:
            stack.close()
            print(f"{shape}: the jobs were not created in time; starting again", file=sys.stderr)
            return measure(servers, target, shape, count, rate / 1.5)
        stand.wait_until(conn, due - _BEFORE)
        before, meter = sizes(), Meter(pids | {"target": target.pid})
        meter.start()
        stand.wait_until(conn, due)
        while int(witness.get("/count").text) < count:
            if datetime.now(UTC) > due + timedelta(seconds=_PATIENCE):
                raise SystemExit(f"the burst of {shape} jobs has not ended within {_PATIENCE} s")
            time.sleep(0.5)
            meter.sample()
        time.sleep(_AFTER)
        cpu, after = meter.seconds(), sizes()
        return Burst(
            delays=sorted(witness.get("/delays").json()), cpu={role: used / count for role, used in cpu.items()},
            worker_mib=resident(pids["worker"], "VmHWM"),
            creation_rate=creation_rate, job_bytes=(before[0] - empty[0]) / count,
            history_bytes=(after[1] - before[1]) / count, wal_bytes=(after[2] - before[2]) / count,
        )  # fmt: skip


def figures_of(
    shape: str, size: str, burst: Burst, reference: Burst | None, reference_name: str
) -> list[Figure]:
    """Return the figures of a burst."""
    name, count = f"{shape}, {size}", len(burst.delays)
    conditions = f"{count:,} jobs" + (f"; reference: {reference_name}" if reference else "")
    figures = [
        Figure(figure=f"{name}, CPU of a run", value=burst.total_cpu * 1e6, unit="µs", reference=reference.total_cpu * 1e6 if reference else None, conditions=f"{SHAPES[shape]}; {conditions}"),
        Figure(figure=f"{name}, lateness p99", value=burst.lateness(0.99), unit="s", reference=reference.lateness(0.99) if reference else None, conditions=conditions),
    ]  # fmt: skip
    details = [
        ("jobs", count, ""),
        ("lateness p50", burst.lateness(0.5), "s"),
        ("runs started", count / burst.delays[-1], "/s"),
    ]
    details += [(f"CPU of {role}", burst.cpu[role] * 1e6, "µs") for role in (*ROLES, "target")]
    details.append(("memory of the worker", burst.worker_mib, "MiB"))
    if size == "large burst":
        details += [("jobs created", burst.creation_rate, "/s"), ("a job", burst.job_bytes, "bytes")]
        details += [
            ("a run in the history", burst.history_bytes, "bytes"),
            ("WAL of a run", burst.wal_bytes, "bytes"),
        ]
    return figures + [
        Figure(figure=f"{name}, {detail}", value=value, unit=unit) for detail, value, unit in details
    ]


def main() -> None:
    """Measure and report."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--jobs", type=int, default=4000)
    parser.add_argument("--large-jobs", type=int, default=40_000)
    parser.add_argument("--rounds", type=int, default=1)
    parser.add_argument("--large-rounds", type=int, default=1, help="of usual jobs; plain jobs have one")
    options = parser.parse_args()
    bursts: dict[str, list[Burst]] = {}
    with stand.servers() as servers, ExitStack() as stack:
        target = start_target(stack)
        for shape in list(SHAPES) * options.rounds:
            bursts.setdefault(shape, []).append(burst := measure(servers, target, shape, options.jobs))
            reference = None if shape == "plain" else bursts["plain"][-1]
            report.write(figures_of(shape, "burst", burst, reference, "`plain`"))
        for shape in ["plain", *["usual"] * options.large_rounds]:
            median = sorted(bursts[shape], key=lambda burst: burst.lateness(0.99))[len(bursts[shape]) // 2]
            burst = measure(servers, target, shape, options.large_jobs, median.creation_rate)
            report.write(figures_of(shape, "large burst", burst, median, f"{options.jobs:,} jobs"))


if __name__ == "__main__":
    main()
