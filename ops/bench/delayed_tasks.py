"""Delayed Celery tasks: intake rate, lateness, and the memory of the app's worker while many tasks wait.

    python ops/bench/delayed_tasks.py [--waiting 1000000] [--rate 2000] [--seconds 30] [--broker rabbitmq|redis]

One Celery caller cannot send that many on the same cores, so a child process repeats a message that the hook has parked,
with new IDs and times. First the waiting tasks are sent as fast as possible. Then a stream is taken in at `--rate`, of
which every fourth task falls due; a consumer of the destination queue measures the lateness.
"""

from __future__ import annotations

import argparse
import base64
import json
import os
import subprocess
import time
from contextlib import ExitStack
from datetime import UTC, datetime
from pathlib import Path
from statistics import quantiles
from typing import Any
from uuid import uuid4

import report
import stand
import usage
from celery import Celery
from report import Figure

import tocsin_tasks
from tocsin.config import topology
from tocsin.config.queues import DELAYED
from tocsin.embedded import EmbeddedBroker
from tocsin.store.shards import connect

_DAY = 86_400
_DUE_EVERY = 4
_MAX_PARKED = 10_000
_PREFETCH = 10_000
_STREAM_DELAY = 5  # seconds
_STOCK_TASKS = 5_000  # at most; enough to show the memory without the hook

app = Celery("bench", broker=os.environ.get("BENCH_BROKER"))
app.conf.task_ignore_result = True


@app.task(name="remind")  # type: ignore[untyped-decorator]
def remind(order: int, to: str) -> None:
    """Do nothing."""


def call(count: int) -> None:
    """Send tasks through Celery. Runs in a child process."""
    for number in range(count):
        remind.apply_async([number, f"customer-{number}@example.com"], countdown=_DAY, queue="stock")


def repeat(count: int, rate: int) -> None:
    """Park copies of one task: at a rate, or with 0 as fast as they are stored. Runs in a child process."""
    message = base64.b64decode(os.environ["BENCH_MESSAGE"])
    line, _, body = message.partition(b"\n")
    envelope = json.loads(line)
    far, began = envelope["dueAt"], time.monotonic()
    with app.connection_for_write() as connection:
        producer = connection.Producer()
        for number in range(count):
            if rate and number % 20 == 0:
                time.sleep(max(0.0, began + number / rate - time.monotonic()))
            while number % 5000 == 4999 and (topology.depth(connection, DELAYED) or 0) > _MAX_PARKED:
                time.sleep(0.2)
            is_due = rate and number % _DUE_EVERY == 0
            due_at = datetime.fromtimestamp(time.time() + _STREAM_DELAY, UTC).isoformat() if is_due else far
            envelope["headers"] |= {"id": str(uuid4()), "eta": due_at}
            envelope |= {"dueAt": due_at, "routingKey": "stream" if is_due else "waiting"}
            parked = json.dumps(envelope).encode() + b"\n" + body
            producer.publish(parked, routing_key=DELAYED, content_type="application/x-tocsin-delayed")
    print(count / (time.monotonic() - began))


def _caller(stack: ExitStack, env: dict[str, str], call: str) -> subprocess.Popen[str]:
    return stand.child(
        stack, ["-c", f"import delayed_tasks; delayed_tasks.{call}"], env, stdout=subprocess.PIPE
    )


def _parked_message() -> str:
    """Return a message as the hook parks it, in base64."""
    tocsin_tasks.delay(app)
    remind.apply_async([1, "customer-1@example.com"], countdown=_DAY, queue="waiting")
    with app.connection_for_read() as connection:
        while (message := connection.default_channel.basic_get(DELAYED, no_ack=True)) is None:
            time.sleep(0.1)
    return base64.b64encode(message.body).decode()


def _worker(stack: ExitStack, env: dict[str, str], queue: str) -> int:
    command = f"-m celery -q -A delayed_tasks worker -P solo -Q {queue} -n {queue} --without-gossip --without-mingle"
    command += f" --prefetch-multiplier {_PREFETCH}"
    pid = stand.child(stack, command.split(), env).pid
    while not app.control.ping([f"celery@{queue}"], timeout=0.5):
        pass
    return pid


def _measure_stock(env: dict[str, str], count: int) -> float:
    """Return the bytes that a worker needs for each waiting task without the hook."""
    with ExitStack() as stack:
        worker = _worker(stack, env, "stock")
        before = usage.resident(worker)
        _caller(stack, env, f"call({count})").wait()
        inspector = app.control.inspect(["celery@stock"], timeout=60)
        while (
            inspector.stats()["celery@stock"]["prefetch_count"] < _PREFETCH + count
        ):  # each held task adds one
            time.sleep(1)
        return (usage.resident(worker) - before) * 2**20 / count


def _measure_stream(stack: ExitStack, env: dict[str, str], rate: int, seconds: int) -> list[Figure]:
    lateness: list[float] = []

    def note(message: Any) -> None:
        lateness.append(time.time() - datetime.fromisoformat(message.headers["eta"]).timestamp())

    with app.connection_for_read() as connection:
        connection.Consumer([app.amqp.queues["stream"]], on_message=note, no_ack=True).consume()
        caller = _caller(stack, env, f"repeat({rate * seconds}, {rate})")
        while len(lateness) < rate * seconds // _DUE_EVERY:
            connection.drain_events(timeout=120)
    percentiles = quantiles(lateness, n=100)
    conditions = f"{float(caller.communicate()[0]):,.0f} a second are taken in, a quarter falls due"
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
        stock_bytes = _measure_stock(env, min(count, _STOCK_TASKS))
        env["BENCH_MESSAGE"] = _parked_message()
        node = stand.child(stack, ["-m", "tocsin_cli", "beat"], env | {"TOCSIN_LOG_LEVEL": "WARNING"})
        worker, conn = _worker(stack, env, "waiting"), stack.enter_context(connect(servers.database))
        meter = usage.Meter({"node": node.pid, "postgres": servers.postgres_pid})
        meter.start()
        began = time.monotonic()
        _caller(stack, env, f"repeat({count}, 0)").wait()
        while conn.execute("SELECT count(*) FROM delayed_tasks").fetchall()[0][0] < count:
            time.sleep(0.5)
        rate, cpu = count / (time.monotonic() - began), sum(meter.seconds().values())
        size = conn.execute("SELECT pg_total_relation_size('delayed_tasks')").fetchall()[0][0]
        figures = [
            Figure(figure="taken in", value=rate, unit="tasks/s", conditions=conditions),
            Figure(figure="CPU of node and PostgreSQL to store", value=cpu / count * 1e6, unit="µs/task"),
            Figure(figure="disk", value=size / count, unit="B/task"),
            Figure(figure="memory of the app's worker", value=usage.resident(worker), unit="MiB"),
            Figure(figure="further memory without the hook", value=stock_bytes, unit="B/task"),
        ]
        figures += _measure_stream(stack, env, options.rate, options.seconds)
    report.write(figures)


if __name__ == "__main__":
    main()
