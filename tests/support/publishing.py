"""Helpers for publishing tests: sample runs, a publisher for given brokers, and queue inspection."""

from __future__ import annotations

import json
import logging
import threading
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager

from kombu.connection import Connection

from beatshard.publishing.publisher import Batch
from beatshard.publishing.rabbitmq import RabbitPublisher
from tests.support.patience import PATIENCE
from tocsin.clock import now, to_micros
from tocsin.config.queues import QUEUES
from tocsin.ids import new_job_id, partition_of
from tocsin.model.status import Tier
from tocsin.store.triggers.partitions import QueuedRun


def some_runs(count: int, *, pool: str = "default") -> list[QueuedRun]:
    scheduled_at = now()
    jobs = [new_job_id("default", f"job-{n}", scheduled_at) for n in range(count)]
    return [
        QueuedRun(
            partition=partition_of(job), job_id=job, scheduled_us=to_micros(scheduled_at), attempt=1, tier=Tier.DEFAULT,
            task_kind="http", job_name=f"job-{n}", pool=pool,
        )
        for n, job in enumerate(jobs)
    ]  # fmt: skip


def hand_in(publisher: RabbitPublisher, runs: list[QueuedRun]) -> threading.Event:
    """Publish a batch and return an event that is set when the batch is confirmed."""
    confirmed = threading.Event()
    publisher.publish(Batch(runs=runs, marks={}), lambda _: confirmed.set())
    return confirmed


def arrived(url: str, *queues: str) -> Counter[str]:
    """Drain the queues (by default that of the tier `default`) and count the messages per run ID."""
    counts: Counter[str] = Counter()
    with Connection(url) as connection:  # type: ignore[no-untyped-call]
        channel = connection.channel()
        for queue in queues or (QUEUES[Tier.DEFAULT],):
            while (message := channel.basic_get(queue, no_ack=True)) is not None:
                first, keywords, _ = json.loads(message.body)
                counts.update(run_id for run_id, _ in (first, *keywords.get("more", ())))
    return counts


@contextmanager
def publishing(
    *urls: str, confirm_timeout: float = 10, window: int = 50, spread: int = 1
) -> Iterator[RabbitPublisher]:
    """Yield a running publisher."""
    publisher = RabbitPublisher(urls, window=window, confirm_timeout=confirm_timeout, spread=spread)
    publisher.start()
    try:
        yield publisher
    finally:
        publisher.close()


class LogLines(logging.Handler):
    """Log lines of the publisher."""

    def __init__(self) -> None:
        super().__init__(logging.INFO)
        self._lines: list[str] = []
        self._changed = threading.Condition()

    def emit(self, record: logging.LogRecord) -> None:
        with self._changed:
            self._lines.append(record.getMessage())
            self._changed.notify_all()

    def count(self, text: str) -> int:
        with self._changed:
            return sum(text in line for line in self._lines)

    def wait_for(self, text: str, *, count: int = 1, timeout: float = PATIENCE) -> str:
        """Return the line with this text, or the `count`th one."""
        with self._changed:
            self._changed.wait_for(lambda: len(self._found(text)) >= count, timeout)
            matches = self._found(text)
            assert len(matches) >= count, (
                f"{len(matches)} lines with {text!r} in {timeout} s: {self._lines[-20:]}"
            )
            return matches[count - 1]

    def _found(self, text: str) -> list[str]:
        return [line for line in self._lines if text in line]


@contextmanager
def listening() -> Iterator[LogLines]:
    """Record the log lines of the publisher in this block."""
    log_lines, logger = LogLines(), logging.getLogger("beatshard")
    previous_level = logger.level
    logger.setLevel(logging.INFO)
    logger.addHandler(log_lines)
    try:
        yield log_lines
    finally:
        logger.removeHandler(log_lines)
        logger.setLevel(previous_level)
