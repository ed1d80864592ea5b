"""Start lateness and CPU of a run for bursts of jobs as people write them, compared with the plainest job.

    python ops/bench/shapes.py [--jobs 4000] [--large-jobs 40000] [--rounds 1] [--shapes SHAPE …] [--large SHAPE …]

Jobs are created through the REST API and are all due in the same second; their target measures the lateness. Each
burst has a new database and new processes (one node, one worker), as after scaling up for the top of the hour. Bursts
of `plain` and `usual` jobs are repeated `--rounds` times. Celery beat and RedBeat then send as many entries.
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
from usage import Meter

from tocsin import Client
from tocsin.embedded import EmbeddedBroker

SHAPES = {
    "plain": "GET, one schedule for all",
    "usual": "`secure`, `own-schedule`, `skip` and `monitored` together",
    "secure": "HTTPS, a secret, a JSON body with a template, a signature",
    "own-schedule": "no two jobs share a schedule",
    "one-off": "each job has its own instant",
    "skip": "overlap policy `skip`",
    "monitored": "a service level and a channel",
    "shared-limit": "a concurrency limit of 500",
    "quota": "a quota of 500 concurrent runs",
}
ROLES = ("node", "postgres", "rabbitmq", "worker")
_BATCH = 500  # jobs per request
_BEFORE, _BEFORE_PER_JOB = 6, 0.001  # seconds in which nodes and workers prepare; their CPU time counts
_SAMPLE = timedelta(seconds=0.1)  # before the due time, so that reading the CPU time delays no run
_AFTER = 1.5  # seconds after the last call, in which workers store the outcomes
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
    http: str
    https: str
    directory: Path


@dataclass(frozen=True, slots=True, kw_only=True)
class Burst:
    """Measurements of a burst."""

    delays: list[float]  # sorted
    cpu: dict[str, float]  # seconds per run, by role
    cpu_ahead: dict[str, float]  # the part of it before the due time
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
    document: dict[str, Any] = {
        "name": f"job-{number}",
        "schedule": {"every": "1h", "anchor": due.isoformat()},
        "task": {"http": {"url": f"{target.http}/tenants/{number}", "method": "GET"}},
    }
    if shape in ("secure", "usual"):
        body = {"tenant": number, "day": "{{ nominalDate }}"}
        document["task"]["http"] = {
            "url": f"{target.https}/tenants/{number}",
            "auth": {"bearer": "${secret:token}"},
            "json": body,
        }
    if shape in ("own-schedule", "usual"):
        document["schedule"]["every"] = f"{3600 + number}s"
    if shape == "one-off":
        document["schedule"] = {"at": (due + timedelta(microseconds=number)).isoformat()}
    if shape in ("skip", "usual"):
        document["concurrency"] = "skip"
    if shape in ("monitored", "usual"):
        document |= {"serviceLevel": {"succeedWithin": "5m"}, "notify": "alerts"}
    if shape == "shared-limit":
        document["concurrency"] = {"key": "partner", "max": 500}
    return document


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
    http, https = process.stdout.readline().split()
    return Target(
        pid=process.pid,
        http=f"http://127.0.0.1:{http}",
        https=f"https://127.0.0.1:{https}",
        directory=directory,
    )


def measure(servers: stand.Stand, target: Target, shape: str, count: int, rate: float | None = None) -> Burst:
    """Measure one burst, in a new database unless that of `servers` is in use.

    `rate`: jobs created per second, from which the due time follows; by default a sample's.
    """
    settings = {"TOCSIN_SECRET_KEY": "k" * 40, "SSL_CERT_FILE": str(target.directory / "certificate.pem")}
    if shape in ("secure", "usual"):
        settings["TOCSIN_SIGNING_KEY"] = "s" * 32
    if shape == "quota":
        (target.directory / "policy.yaml").write_text("quotas:\n  default: {runsAtOnce: 500}\n")
        settings["TOCSIN_POLICY_FILE"] = str(target.directory / "policy.yaml")
    lead = timedelta(seconds=_BEFORE + _BEFORE_PER_JOB * count)
    with ExitStack() as stack:
        installation = servers if servers.is_in_use else stand.new_database(stack, servers)
        url, pids = stand.tocsin(stack, installation, **settings)
        client = stack.enter_context(Client(url, timeout=_PATIENCE))
        witness = stack.enter_context(httpx.Client(base_url=target.http, timeout=_PATIENCE, trust_env=False))
        conn = stack.enter_context(stand.connect(installation.database))
        client.request("PUT", "/secrets/token", {"value": "t" * 32})
        if not servers.is_in_use:
            client.create_job({"name": "alerts", "task": {"notice": {"webhook": f"{target.http}/alerts"}}})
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
                if datetime.now(UTC) > due - lead:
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
        seconds = count / rate * 1.3 + 2
        due = (datetime.now(UTC) + lead + timedelta(seconds=seconds)).replace(microsecond=0)
        empty = sizes()
        creation_rate = create(range(count), due)
        if creation_rate is None:
            stack.close()
            print(f"{shape}: the jobs were not created in time; starting again", file=sys.stderr)
            return measure(servers, target, shape, count, rate / 1.5)
        stand.wait_until(conn, due - lead)
        before, meter = sizes(), Meter(pids | {"target": target.pid})
        meter.start()
        stand.wait_until(conn, due - _SAMPLE)
        ahead = meter.seconds()
        while int(witness.get("/count").text) < count:
            if datetime.now(UTC) > due + timedelta(seconds=_PATIENCE):
                raise SystemExit(f"the burst of {shape} jobs has not ended within {_PATIENCE} s")
            time.sleep(0.5)
            meter.sample()
        time.sleep(_AFTER)
        cpu, after = meter.seconds(), sizes()
        return Burst(
            delays=sorted(witness.get("/delays").json()), cpu={role: used / count for role, used in cpu.items()},
            cpu_ahead={role: used / count for role, used in ahead.items()},
            creation_rate=creation_rate, job_bytes=(before[0] - empty[0]) / count,
            history_bytes=(after[1] - before[1]) / count, wal_bytes=(after[2] - before[2]) / count,
        )  # fmt: skip


def bare_lateness(target: Target, count: int) -> float:
    """Return the p99 lateness of `bare_sender.py`, in seconds."""
    script, certificate = Path(__file__).with_name("bare_sender.py"), target.directory / "certificate.pem"
    subprocess.run([sys.executable, str(script), target.https, str(certificate), str(count)], check=True)
    delays: list[float] = sorted(httpx.get(f"{target.http}/delays", trust_env=False).json())
    return delays[int(count * 0.99)]


def figures_of(
    shape: str, size: str, burst: Burst, reference: Burst | None, reference_name: str
) -> list[Figure]:
    """Return the figures of a burst; all details only for `plain` and `usual`."""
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
    details += [(f"CPU of {role} ahead", burst.cpu_ahead[role] * 1e6, "µs") for role in (*ROLES, "target")]
    if size == "large burst":
        details += [("jobs created", burst.creation_rate, "/s"), ("a job", burst.job_bytes, "bytes")]
        details += [
            ("a run in the history", burst.history_bytes, "bytes"),
            ("WAL of a run", burst.wal_bytes, "bytes"),
        ]
    if shape in ("plain", "usual"):
        figures += [
            Figure(figure=f"{name}, {detail}", value=value, unit=unit) for detail, value, unit in details
        ]
    return figures


def main() -> None:
    """Measure and report."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--jobs", type=int, default=4000)
    parser.add_argument("--large-jobs", type=int, default=40_000)
    parser.add_argument("--rounds", type=int, default=1)
    parser.add_argument("--shapes", nargs="*", choices=SHAPES, default=list(SHAPES), help="besides `plain`")
    parser.add_argument(
        "--large", nargs="*", choices=SHAPES, default=list(SHAPES), help="shapes of large bursts"
    )
    options = parser.parse_args()
    once = [
        shape for shape in dict.fromkeys([*options.shapes, *options.large]) if shape not in ("plain", "usual")
    ]
    repeated = ["plain", *(["usual"] if "usual" in options.shapes + options.large else [])]
    bursts: dict[str, list[Burst]] = {}
    with stand.servers() as servers, ExitStack() as stack:
        target = start_target(stack)
        for shape in repeated * options.rounds + once:
            bursts.setdefault(shape, []).append(burst := measure(servers, target, shape, options.jobs))
            reference = None if shape == "plain" else bursts["plain"][-1]
            report.write(figures_of(shape, "burst", burst, reference, "`plain`"))
            if shape == "usual":
                figure = Figure(
                    figure="usual, burst, lateness p99 compared",
                    value=burst.lateness(0.99),
                    unit="s",
                    reference=bare_lateness(target, options.jobs),
                    conditions="reference: a bare sender with open connections",
                )
                report.write([figure])
        large: dict[str, Burst] = {}
        for shape in options.large:
            median = sorted(bursts[shape], key=lambda burst: burst.total_cpu)[len(bursts[shape]) // 2]
            large[shape] = burst = measure(servers, target, shape, options.large_jobs, median.creation_rate)
            report.write(figures_of(shape, "large burst", burst, median, f"{options.jobs:,} jobs"))
        if large.keys() >= {
            "plain",
            "usual",
        }:  # small bursts include a larger share of the idle processes' CPU time
            usual, plain = (large[shape].total_cpu * 1e6 for shape in ("usual", "plain"))
            report.write(
                [
                    Figure(
                        figure="usual, large burst, CPU compared",
                        value=usual,
                        unit="µs",
                        reference=plain,
                        conditions="reference: `plain`, large burst",
                    )
                ]
            )
        redis = stack.enter_context(EmbeddedBroker())
        for name, place in (("beat", "memory"), ("redbeat", "Redis")):
            script = Path(__file__).with_name("beats.py")
            command = [sys.executable, str(script), name, str(options.jobs), servers.broker, redis.url]
            rate = float(subprocess.check_output(command, timeout=_PATIENCE).splitlines()[-1])
            conditions = f"{options.jobs:,} entries in {place}, no confirms"
            report.write(
                [Figure(figure=f"{name}, entries sent", value=rate, unit="/s", conditions=conditions)]
            )


if __name__ == "__main__":
    main()
