"""Lateness of Celery tasks whose entries are due in the same minute, with each scheduler of `celery beat`.

    python ops/bench/beats.py [--entries 2000] [--rounds 1] [--cases CASE …]

Only `celery beat` runs, with default settings. A task is late by the time at which the app's queue receives it. Each
measurement takes at least a minute.
"""

from __future__ import annotations

import argparse
import os
import subprocess
import sys
import time
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

import report
import stand
from kombu.connection import Connection
from report import Figure

from tocsin.config import topology
from tocsin.embedded import EmbeddedBroker

_HERE = Path(__file__).parent
_START, _START_PER_ENTRY = 15, 0.005  # seconds in which a scheduler stores its entries
_PATIENCE = 900  # seconds


class Case(NamedTuple):
    """Scheduler, the place of its entries, and the case that it is compared with."""

    scheduler: str
    broker: str = "Redis"
    has_rows: bool = False
    peer: str = ""


CASES = {
    "RedBeat": Case("redbeat.RedBeatScheduler"),
    "tocsin": Case("beatshard.Scheduler", peer="RedBeat"),
    "celery beat": Case("celery.beat.PersistentScheduler"),
    "RedBeat on RabbitMQ": Case("redbeat.RedBeatScheduler", "RabbitMQ"),
    "tocsin on RabbitMQ": Case("beatshard.Scheduler", "RabbitMQ", peer="RedBeat on RabbitMQ"),
    "django-celery-beat": Case("django_celery_beat.schedulers.DatabaseScheduler", has_rows=True),
    "tocsin with Django": Case("beatshard.DjangoScheduler", has_rows=True, peer="django-celery-beat"),
}


def _environment(broker: str, redis: str, entries: int, minute: int) -> dict[str, str]:
    variables = {"BROKER": broker, "REDIS": redis, "ENTRIES": entries, "MINUTE": minute}
    return {**os.environ, "PYTHONPATH": str(_HERE), **{f"BENCH_{k}": str(v) for k, v in variables.items()}}


def lateness(servers: stand.Stand, case: Case, entries: int) -> float:
    """Return the seconds after which the queue has 99 % of the tasks."""
    with ExitStack() as stack:
        redis = stack.enter_context(EmbeddedBroker()).url
        broker = redis if case.broker == "Redis" else servers.broker
        database = stand.new_database(stack, servers).database
        due = (time.time() + _START + _START_PER_ENTRY * entries * (1 + case.has_rows)) // 60 * 60 + 60
        env = _environment(broker, redis, entries, time.gmtime(due).tm_min) | {
            "TOCSIN_DATABASE_URL": database
        }
        if case.has_rows:
            env["BENCH_DJANGO_URL"] = stand.new_database(stack, servers).database
            subprocess.run([sys.executable, str(_HERE / "beat_app.py")], env=env, check=True)
        connection = stack.enter_context(Connection(broker))  # type: ignore[no-untyped-call]
        connection.default_channel.queue_delete("celery")
        command = ["-m", "celery", "-q", "-A", "beat_app", "beat", "-S", case.scheduler]
        beat = stand.child(stack, command, env, cwd=report.scratch())
        stack.callback(beat.kill)  # some schedulers take minutes to store their entries
        time.sleep(due - time.time())
        while (topology.depth(connection, "celery") or 0) < 0.99 * entries:
            if beat.poll() is not None or time.time() > due + _PATIENCE:
                raise SystemExit(f"{case.scheduler} has not sent its tasks")
            time.sleep(0.03)
        return time.time() - due


def bare_loop(entries: int) -> float:
    """Return the seconds in which a loop of `apply_async` sends the tasks to Redis."""
    with EmbeddedBroker() as redis:
        env = _environment(redis.url, redis.url, entries, 0)
        return float(subprocess.check_output([sys.executable, str(_HERE / "beat_app.py")], env=env))


def main() -> None:
    """Measure and report."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--entries", type=int, default=2000)
    parser.add_argument(
        "--rounds", type=int, default=1, help="of RedBeat and tocsin; the slow schedulers have one"
    )
    parser.add_argument("--cases", nargs="+", choices=CASES, default=list(CASES))
    options = parser.parse_args()
    repeated = [name for name in CASES if name in options.cases and name.startswith(("RedBeat", "tocsin"))]
    seconds: dict[str, float] = {}
    with stand.servers() as servers:
        report.write([Figure(figure="entries", value=options.entries, unit="")])
        for name in repeated * (options.rounds - 1) + [name for name in CASES if name in options.cases]:
            case = CASES[name]
            seconds[name] = lateness(servers, case, options.entries)
            reference = seconds.get(case.peer)
            conditions = f"reference: {case.peer}" if reference else ""
            figures = [Figure(figure=f"{name}, lateness p99", value=seconds[name], unit="s", reference=reference, conditions=conditions)]  # fmt: skip
            if name == "tocsin":
                loop = bare_loop(options.entries)
                figures.append(Figure(figure="a loop of `apply_async`, time", value=loop, unit="s"))
            report.write(figures)


if __name__ == "__main__":
    main()
