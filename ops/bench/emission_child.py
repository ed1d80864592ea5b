"""Process under test of `emission.py`: a node, or the bare loop that is its reference.

    python ops/bench/emission_child.py node|bare COUNT

Prints `ready`, then one JSON line when COUNT runs are confirmed: the Unix times of the first and last confirm, and the
CPU seconds used. The bare loop only executes a node's SQL and publishing: it has no coordinator, wheel or watermarks,
and acquires its epochs only once.
"""

from __future__ import annotations

import json
import resource
import sys
import threading
import time
from datetime import UTC, datetime, timedelta
from typing import Any

from beatshard.node import Node, publisher_for
from beatshard.publishing.publisher import Batch, Confirmed, marks_of
from beatshard.publishing.rabbitmq import RabbitPublisher
from tocsin.config.settings import Settings, load
from tocsin.store.shards import connect
from tocsin.store.triggers import firing, partitions
from tocsin.store.triggers.plans import PlanCache


class Recorder:
    """Publisher hook that records when batches are confirmed."""

    def __init__(self, publisher: Any, count: int) -> None:
        self.publisher, self.count = publisher, count
        self.done = threading.Event()
        self.confirmed = 0
        self.first = self.last = 0.0
        self._publish = publisher.publish
        publisher.publish = self.publish

    def publish(self, batch: Batch, confirmed: Confirmed) -> None:
        def on_confirm(confirmed_batch: Batch) -> None:
            confirmed(confirmed_batch)
            self.last = time.time()
            self.first = self.first or self.last
            self.confirmed += len(confirmed_batch.runs)
            if self.confirmed >= self.count:
                self.done.set()

        self._publish(batch, on_confirm)

    def report(self) -> None:
        usage = resource.getrusage(resource.RUSAGE_SELF)
        figures = {"first": self.first, "last": self.last, "confirmed": self.confirmed}
        print(json.dumps({**figures, "cpu": usage.ru_utime + usage.ru_stime}), flush=True)


def node(settings: Settings, count: int) -> None:
    instance = Node(settings)
    recorder = Recorder(instance.publisher, count)
    thread = threading.Thread(target=instance.run_forever, daemon=True)
    thread.start()
    while not instance._ready:
        time.sleep(0.05)
    print("ready", flush=True)
    recorder.done.wait()
    recorder.report()
    instance.stop()
    thread.join(30)


def bare(settings: Settings, count: int) -> None:
    publisher = publisher_for(settings)
    assert isinstance(publisher, RabbitPublisher)
    recorder = Recorder(publisher, count)
    publisher.start()
    conn = connect(settings.shards.shards[0].url)
    conn.execute("SET enable_seqscan = off; SET enable_bitmapscan = off")
    owned = {
        ownership.partition: ownership.epoch for ownership in partitions.acquire(conn, range(1024), "bare")
    }
    plans = PlanCache(retention=timedelta(days=30))
    fire_at = conn.execute("SELECT min(fire_at) FROM triggers").fetchone()[0]  # type: ignore[index]
    print("ready", flush=True)
    time.sleep(max(0.0, (fire_at - datetime.now(UTC)).total_seconds()))
    firing.look_ahead(conn, plans, list(owned), 5.0)
    group_size = max(1, settings.fire_batch * 1024 // count)
    numbers = list(owned)
    for start in range(0, 1024, group_size):
        epochs = {number: owned[number] for number in numbers[start : start + group_size]}
        while publisher.backlog > 20_000:
            time.sleep(0.001)
        result = firing.fire(conn, plans, epochs, limit=1000, horizon=5.0)
        if result.runs and result.fired_at:
            batch = Batch(runs=result.runs, marks=marks_of(result.runs, result.fired_at, epochs))
            publisher.publish(batch, lambda _: None)
    recorder.done.wait()
    recorder.report()
    publisher.close()


if __name__ == "__main__":
    {"node": node, "bare": bare}[sys.argv[1]](load(), int(sys.argv[2]))
