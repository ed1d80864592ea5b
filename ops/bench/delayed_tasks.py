"""Delayed Celery tasks: intake rate, lateness, and the memory of the app's worker while many tasks wait.

    python ops/bench/delayed_tasks.py [--waiting 1000000] [--rate 2000] [--seconds 30] [--broker rabbitmq|redis]

Every task is sent by `apply_async(countdown=…)` through the hook. First the waiting tasks are sent as fast as possible.
Then a stream of tasks is sent and falls due at the same rate; a consumer that only reads the messages measures their
lateness, since a Celery worker cannot execute that many on the same cores.
"""

from __future__ import annotations

import argparse
import os
import subprocess
import time
from contextlib import ExitStack
from datetime import datetime
from pathlib import Path
from statistics import quantiles
from typing import Any

import report
import stand
import usage
from celery import Celery
from report import Figure

import tocsin_tasks
from tocsin.embedded import EmbeddedBroker
from tocsin.store.shards import connect

_DAY = 86_400
_PREFETCH = 10_000
_STREAM_DELAY = 5  # seconds
_STOCK_TASKS = 5_000  # at most; enough to show the rate and the memory without the hook

app = Celery("bench", broker=os.environ.get("BENCH_BROKER"))
app.conf.task_ignore_result = True
if os.environ.get("BENCH_HOOK"):
    tocsin_tasks.delay(app, after=1)


@app.task(name="remind")  # type: ignore[untyped-decorator]
def remind(order: int, to: str) -> None:
    """Do nothing."""


def send(count: int, countdown: float, queue: str, rate: float = 0.0) -> None:
    """Send tasks, as fast as possible without a rate. Runs in a child process."""
    began = time.monotonic()
    with app.producer_or_acquire() as producer:
        for number in range(count):
            if rate and number % 20 == 0:
                time.sleep(max(0.0, began + number / rate - time.monotonic()))
            arguments = [number, f"customer-{number}@example.com"]
            remind.apply_async(
                arguments, countdown=countdown + number % 1000 / 1000, queue=queue, producer=producer
            )
    print(count / (time.monotonic() - began))


def _caller(stack: ExitStack, env: dict[str, str], *arguments: Any) -> subprocess.Popen[str]:
    return stand.child(
        stack, ["-c", f"import delayed_tasks; delayed_tasks.send{arguments!r}"], env, stdout=subprocess.PIPE
    )


def _worker(stack: ExitStack, env: dict[str, str], queue: str) -> int:
    command = f"-m celery -q -A delayed_tasks worker -P solo -Q {queue} -n {queue} --without-gossip --without-mingle"
    command += f" --prefetch-multiplier {_PREFETCH}"
    pid = stand.child(stack, command.split(), env).pid
    while not app.control.ping([f"celery@{queue}"], timeout=0.5):
        pass
    return pid


def _measure_stock(env: dict[str, str], count: int) -> tuple[float, float]:
    """Return the tasks a second that one caller sends without the hook, and the worker's bytes for each."""
    with ExitStack() as stack:
        worker = _worker(stack, env, "stock")
        before = usage.resident(worker)
        rate = float(_caller(stack, env, count, _DAY, "stock").communicate()[0])
        inspector = app.control.inspect(["celery@stock"], timeout=60)
        while (
            inspector.stats()["celery@stock"]["prefetch_count"] < _PREFETCH + count
        ):  # each held task adds one
            time.sleep(1)
        return rate, (usage.resident(worker) - before) * 2**20 / count


def _measure_stream(stack: ExitStack, env: dict[str, str], rate: int, seconds: int) -> list[Figure]:
    lateness: list[float] = []

    def note(message: Any) -> None:
        lateness.append(time.time() - datetime.fromisoformat(message.headers["eta"]).timestamp())

    caller = _caller(stack, env, rate * seconds, _STREAM_DELAY, "stream", rate)
    with app.connection_for_read() as connection:
        connection.Consumer([app.amqp.queues["stream"]], on_message=note, no_ack=True).consume()
        while len(lateness) < rate * seconds:
            connection.drain_events(timeout=120)
    percentiles = quantiles(lateness, n=100)
    conditions = f"{float(caller.communicate()[0]):,.0f} a second are taken in and fall due"
    values = {"least": min(lateness), "p50": percentiles[49], "p99": percentiles[98]}
    return [
        Figure(figure=f"lateness, {name}", value=value, unit="s", conditions=conditions)
        for name, value in values.items()
    ]


def main() -> None:
    """Measure and report."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    for name, default in (("--waiting", 1_000_000), ("--rate", 2000), ("--seconds", 30)):
        parser.add_argument(name, type=int, default=default)
    parser.add_argument("--broker", choices=("rabbitmq", "redis"), default="rabbitmq")
    options = parser.parse_args()
    count, conditions = options.waiting, f"{options.waiting:,} waiting, {options.broker}"
    with stand.servers() as servers, ExitStack() as stack:
        broker = servers.broker if options.broker == "rabbitmq" else stack.enter_context(EmbeddedBroker()).url
        app.conf.broker_url = broker
        env = servers.env(
            TOCSIN_BROKER_URL=broker,
            BENCH_BROKER=broker,
            PYTHONPATH=f"{Path(__file__).parent}:{os.environ.get('PYTHONPATH', '')}",
        )
        stock_rate, stock_bytes = _measure_stock(env, min(count, _STOCK_TASKS))
        env["BENCH_HOOK"] = "1"
        node = stand.child(stack, ["-m", "tocsin_cli", "beat"], env | {"TOCSIN_LOG_LEVEL": "WARNING"})
        worker, conn = _worker(stack, env, "waiting"), stack.enter_context(connect(servers.database))
        meter = usage.Meter({"node": node.pid, "postgres": servers.postgres_pid})
        meter.start()
        before, began = usage.resident(worker), time.monotonic()
        _caller(stack, env, count, _DAY, "waiting").wait()
        while conn.execute("SELECT count(*) FROM delayed_tasks").fetchall()[0][0] < count:
            time.sleep(0.5)
        rate, cpu = count / (time.monotonic() - began), sum(meter.seconds().values())
        size = conn.execute("SELECT pg_total_relation_size('delayed_tasks')").fetchall()[0][0]
        growth = (usage.resident(worker) - before) * 2**20 / count
        figures = [
            Figure(figure="stored, one caller", value=rate, unit="tasks/s", reference=stock_rate, conditions=f"{conditions}; reference: sent without the hook"),
            Figure(figure="CPU of node and PostgreSQL to store", value=cpu / count * 1e6, unit="µs/task"),
            Figure(figure="disk", value=size / count, unit="B/task"),
            Figure(figure="memory of the app's worker", value=growth, unit="B/task", reference=stock_bytes, conditions="reference: without the hook"),
        ]  # fmt: skip
        figures += _measure_stream(stack, env, options.rate, options.seconds)
    report.write(figures)


if __name__ == "__main__":
    main()
